#!/usr/bin/env bash
# Runs tests against the installed wheels from dist, on each Python given as an argument.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

both=(tests/core/raft tests/core/replica tests/core/store)
# These tests monkeypatch modules, which requires the plain build.
plain=(tests/server/http tests/server/api tests/client tests/embedded tests/server/transport)
tools=(gevent hypothesis pytest pytest-asyncio pytest-timeout pytest-xdist setuptools trustme)
place=$(mktemp -d)
trap 'rm -rf "$place"' EXIT

for python in "$@"; do
    version=$("$python" -c 'import sys; print("%d%d" % sys.version_info[:2])')
    for wheel in dist/kvraft-*-py3-none-any.whl dist/kvraft-*-cp"$version"-*.whl; do
        echo "--- pytest on $(basename "$wheel"), Python ${version/3/3.}"
        "$python" -m venv --clear "$place"
        "$place/bin/pip" install --quiet --disable-pip-version-check -c constraints.txt \
            "${wheel}[confd]" "${tools[@]}"
        tests=("${both[@]}")
        [[ $wheel != *-py3-none-any.whl ]] || tests+=("${plain[@]}")
        # Import the installed package instead of the source tree.
        PYTHONSAFEPATH=1 "$place/bin/python" -m pytest -q -n 2 --dist worksteal \
            -m 'not (slow or realetcd or etcd35)' "${tests[@]}"
    done
done
