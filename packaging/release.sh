#!/usr/bin/env bash
# release.sh PYTHON: builds all release artifacts into dist.
#
# Each wheel is installed into an empty environment, where a member must accept a write and an
# observer must return it. The archive gets the same smoke test.
set -Eeuo pipefail
python=${1:?usage: $0 PYTHON}
cd "$(dirname "${BASH_SOURCE[0]}")/.."

place=$(mktemp -d)
trap 'jobs -p | xargs -r kill; rm -rf "$place"' EXIT
trap 'echo "$0: line $LINENO failed with status $?: $BASH_COMMAND" >&2' ERR
export PIP_DISABLE_PIP_VERSION_CHECK=1 PIP_QUIET=1
# The paths are relative, because pip splits these variables at blanks.
export PIP_CONSTRAINT=constraints.txt PIP_BUILD_CONSTRAINT=constraints.txt

say() { printf -- '--- %s\n' "$*"; }

# quietly COMMAND...: its output is shown if it fails.
quietly() { "$@" >"$place/log" 2>&1 || { cat "$place/log" >&2; exit 1; }; }

# try DIRECTORY BUILD: check that the commands there are this build, and work.
try() {
    local folder=$1 build=$2 member url
    "$folder/kvraft" --version | grep "($build build)"
    : >"$place/dev.log" # the background job may truncate the previous log too late
    "$folder/kvraft" dev --nodes 1 --observers 1 --client-port 0 >"$place/dev.log" 2>&1 &
    member=$!
    until grep -q 'curl http' "$place/dev.log"; do
        kill -0 "$member" 2>/dev/null || { cat "$place/dev.log" >&2; exit 1; }
        sleep 0.1
    done
    url=$(grep ' observer ' "$place/dev.log" | grep -o 'http://127.0.0.1:[0-9]*')
    [[ $("$folder/kvraftctl" --endpoints "$url" set /tried yes) == yes ]]
    [[ $("$folder/kvraftctl" --endpoints "$url" get /tried) == yes ]]
    kill -TERM "$member" && wait "$member" || true
}

# try_wheel WHEEL BUILD: install it alone.
try_wheel() {
    local home=$place/home
    "$python" -m venv "$home"
    quietly "$home/bin/pip" install "$1"
    try "$home/bin" "$2"
    rm -r "$home"
}

rm -rf dist
"$python" -m venv "$place/tools"
quietly "$place/tools/bin/pip" install auditwheel patchelf
PATH=$place/tools/bin:$PATH

say "building the source archive and the plain wheel"
quietly packaging/wheel.sh "$python" plain
say "building the compiled wheel (a few minutes)"
quietly packaging/wheel.sh "$python" compiled "$place/built"
quietly auditwheel repair --wheel-dir dist "$place"/built/*.whl # tags it with its platforms
say "testing both wheels"
try_wheel dist/kvraft-*-py3-none-any.whl plain
try_wheel dist/kvraft-*-cp3*.whl compiled
"$python" packaging/archive/build.py
try build/archive/kvraft/bin compiled
if command -v dpkg-deb >/dev/null; then
    say "building the Debian packages"
    packaging/deb/build.sh build/archive/kvraft
else
    say "skipped the Debian packages; not run: dpkg-deb is not installed"
fi
(cd dist && sha256sum -- * >SHA256SUMS && cat SHA256SUMS)
