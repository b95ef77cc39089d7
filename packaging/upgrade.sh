#!/usr/bin/env bash
# Usage: upgrade.sh PYTHON. Renews constraints.txt, and then the archive's CPython and OpenSSL.
#
# uv resolves the pins, because pip evaluates environment markers only for the running interpreter.
# uv ignores pip's configuration: to use a mirror, also set UV_DEFAULT_INDEX.
set -Eeuo pipefail
python=${1:?usage: $0 PYTHON}
[[ $python != */* || $python == /* ]] || python=$PWD/$python
cd "$(dirname "${BASH_SOURCE[0]}")/.."

place=$(mktemp -d)
trap 'rm -rf "$place"' EXIT

# The first release, such as 3.15.0: some packages need a later one than a distribution has.
version=$(<.python-version).0
# The systems that the archive supports.
platforms=(x86_64-manylinux_2_28 aarch64-manylinux_2_28)
# The tools after kvraft build the packages.
printf '%s\n' '.[dev]' auditwheel build patchelf py-rattler >"$place/requirements.in"

"$python" -m venv "$place/tools"
"$place/tools/bin/pip" install --quiet --disable-pip-version-check uv

# The first run chooses the versions. The second fails if a pin does not install on its system,
# and adds the packages that only this system needs. Wheels are required, so that no installation
# needs a compiler; python-etcd has no wheel, but is pure Python.
touch "$place/pins"
for platform in "${platforms[@]}"; do
    echo "--- resolving for Python $version on $platform"
    "$place/tools/bin/uv" pip compile --quiet --no-header --no-annotate \
        --python "$place/tools/bin/python" --python-version "$version" \
        --python-platform "$platform" --constraints "$place/pins" \
        --only-binary :all: --no-binary kvraft --no-binary python-etcd \
        --no-emit-package kvraft "$place/requirements.in" >"$place/resolved"
    LC_ALL=C sort -u -t = -k 1,1 -o "$place/pins" "$place/pins" "$place/resolved"
done

# Intel Macs need an older cryptography; see setup.cfg.
{
    grep '^#' constraints.txt
    sed '/^cryptography==/s/$/; platform_system != "Darwin" or platform_machine != "x86_64"/' \
        "$place/pins"
} >"$place/constraints.txt"
cp "$place/constraints.txt" constraints.txt

"$python" packaging/archive/build.py --upgrade
