#!/usr/bin/env bash
# Runs tests on the wheels in dist as they are installed: each on the Pythons that are handed over.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

both=(tests/core/raft tests/core/replica tests/core/store)
# These put objects of their own into modules, which takes no compiled one.
plain=(tests/server/http tests/server/api tests/server/http tests/client tests/embedded tests/server/transport)
tools=(cryptography hypothesis pytest pytest-asyncio pytest-timeout pytest-xdist trustme)
place=$(mktemp -d)
trap 'rm -rf "$place"' EXIT

for python in "$@"; do
    version=$("$python" -c 'import sys; print("%d%d" % sys.version_info[:2])')
    for wheel in dist/kvraft-*-py3-none-any.whl dist/kvraft-*-cp"$version"-*.whl; do
        echo "--- pytest on $(basename "$wheel"), Python ${version/3/3.}"
        "$python" -m venv --clear "$place"
        "$place/bin/pip" install --quiet --disable-pip-version-check -c constraints.txt \
            "kvraft[confd] @ file://$PWD/$wheel" "${tools[@]}"
        tests=("${both[@]}")
        [[ $wheel != *-py3-none-any.whl ]] || tests+=("${plain[@]}")
        # Keeps the sources that lie here out of the way of what is installed.
        PYTHONSAFEPATH=1 "$place/bin/python" -m pytest -q -n 2 --dist worksteal "${tests[@]}" |
            tail -n 1
    done
done
