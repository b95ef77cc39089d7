#!/usr/bin/env bash
# installed.sh PYTHON: runs tests against the installed wheels from dist.
set -euo pipefail
python=${1:?usage: $0 PYTHON}
cd "$(dirname "${BASH_SOURCE[0]}")/.."

both=(tests/core/raft tests/core/replica tests/core/store)
# These tests monkeypatch modules, which requires the plain build.
plain=(tests/server/http tests/server/api tests/client tests/embedded tests/server/transport)
tools=(gevent hypothesis pytest pytest-asyncio pytest-timeout pytest-xdist setuptools trustme)
place=$(mktemp -d)
trap 'rm -rf "$place"' EXIT

for wheel in dist/kvraft-*-py3-none-any.whl dist/kvraft-*-cp3*.whl; do
    echo "--- pytest on $(basename "$wheel")"
    "$python" -m venv --clear "$place"
    "$place/bin/pip" install --quiet --disable-pip-version-check -c constraints.txt \
        "${wheel}[confd]" "${tools[@]}"
    tests=("${both[@]}")
    [[ $wheel != *-py3-none-any.whl ]] || tests+=("${plain[@]}")
    # Import the installed package instead of the source tree.
    PYTHONSAFEPATH=1 "$place/bin/python" -m pytest -q -n 2 --dist worksteal \
        -m 'not (slow or realetcd or etcd35)' "${tests[@]}"
done
