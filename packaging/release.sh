#!/usr/bin/env bash
# Builds all release artifacts into dist. `make packages` passes the Pythons to build for.
#
# Each wheel is installed into an empty environment, where a member must accept a write and an
# observer must return it. The archive gets the same smoke test.
set -Eeuo pipefail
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

# build PYTHON: a compiled wheel for it, tagged with the platforms it supports.
build() {
    quietly packaging/wheel.sh "$1" compiled "$place/built"
    quietly auditwheel repair --wheel-dir dist "$place"/built/*.whl
    rm -r "$place/built"
}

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

# try_wheel PYTHON WHEEL BUILD: install it alone.
try_wheel() {
    local home=$place/home
    "$1" -m venv "$home"
    quietly "$home/bin/pip" install "$2"
    try "$home/bin" "$3"
    rm -r "$home"
}

rm -rf dist
python3 -m venv "$place/tools"
quietly "$place/tools/bin/pip" install auditwheel patchelf
PATH=$place/tools/bin:$PATH

say "building the source archive and the plain wheel"
quietly packaging/wheel.sh python3 plain
for python in "$@"; do
    version=$("$python" -c 'import sys; print("%d.%d" % sys.version_info[:2])')
    say "building the compiled wheel for Python $version (a few minutes)"
    build "$python"
    say "testing both wheels on Python $version"
    try_wheel "$python" dist/kvraft-*-py3-none-any.whl plain
    try_wheel "$python" dist/kvraft-*-cp"${version/./}"-*.whl compiled
done
python3 packaging/archive/build.py
try build/archive/kvraft/bin compiled
if command -v dpkg-deb >/dev/null; then
    say "building the Debian packages"
    packaging/deb/build.sh build/archive/kvraft
else
    say "skipped the Debian packages; not run: dpkg-deb is not installed"
fi
(cd dist && sha256sum -- * >SHA256SUMS && cat SHA256SUMS)
