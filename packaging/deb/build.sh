#!/usr/bin/env bash
# Builds dist/kvraft_VERSION_ARCH.deb and dist/kvraft-coreos-names_VERSION_all.deb for Debian 12.
#
#   packaging/deb/build.sh PYTHON WHEEL
#
# PYTHON is a Python 3.11, WHEEL the compiled wheel for it. Everything is installed in a virtual environment
# at /usr/lib/kvraft that runs on Debian's own Python. The build is reproducible.
set -euo pipefail
python=$1 wheel=$(realpath "$2")
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
deb=packaging/deb

place=$(mktemp -d)
trap 'rm -rf "$place"' EXIT
umask 022
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct 2>/dev/null || stat -c %Y setup.cfg)}
export SOURCE_DATE_EPOCH PYTHONHASHSEED=0 PIP_DISABLE_PIP_VERSION_CHECK=1
# Append the commit time, because apt does not replace a package with the same version.
version=$(basename "$wheel" | cut -d- -f2)-$(date --utc --date "@$SOURCE_DATE_EPOCH" +%Y%m%d.%H%M%S)
arch=$(dpkg --print-architecture)

root=$place/kvraft
home=$root/usr/lib/kvraft
site=$home/lib/python3.11/site-packages

# --- the programs and all that they import ------------------------------------------------------
"$python" -m venv "$place/pip"
"$place/pip/bin/pip" install --quiet --no-compile --only-binary :all: --constraint constraints.txt \
    --target "$site" "kvraft[cloudinit,confd,flannel,fleet] @ file://$wheel"
# Remove unused files: the dependencies' commands, tests, C sources and type stubs, pip's metadata,
# and the libraries with which rich renders source code and Markdown.
rm -r "$site"/{bin,pygments,markdown_it,mdurl}*
find "$site" \( -name tests -o -name testing -path '*/site-packages/[!k]*' -o -name __pycache__ \) \
    -type d -prune -exec rm -r {} +
find "$site" -type f \( -name '*.pyi' -o -name '*.pyx' -o -name '*.pxd' -o -name '*.pxi' \
    -o -name '*.c' -o -name '*.h' -o -name '*.hash' -o -name py.typed \) -delete
find "$site" -path '*.dist-info/*' -type f \
    ! \( -name METADATA -o -name entry_points.txt -o -ipath '*licen[cs]e*' -o -iname 'copying*' \
    -o -iname 'notice*' -o -path '*/sboms/*' \) -delete
find "$site" -type d -empty -delete
find "$site" -name '*.so*' -type f -exec strip --strip-unneeded {} +
"$place/pip/bin/python" -m compileall -q --invalidation-mode unchecked-hash \
    -s "$root" -p / "$site"

mkdir -p "$home/bin" "$root/usr/bin"
ln -s /usr/bin/python3 "$home/bin/python3"
printf 'home = /usr/bin\ninclude-system-site-packages = false\n' >"$home/pyvenv.cfg"

# run COMMAND...: runs a command of the package before it is installed.
run() { PYTHONPATH=$site PYTHONDONTWRITEBYTECODE=1 "$place/pip/bin/python" "$root/usr/bin/$1" "${@:2}"; }

# manual NAME SUMMARY: prints a man page generated from --help.
manual() {
    printf '.TH %s 1\n.SH NAME\n%s \\- %s\n.SH DESCRIPTION\n.nf\n' "${1^^}" "$1" "$2"
    run "$1" --help 2>&1 | sed -e 's/\\/\\e/g' -e "s/^[.']/\\\\\&&/" -e 's/-/\\-/g'
}

mkdir -p "$root"/usr/share/man/man1
while read -r name what; do
    module=$(sed -n "s/^ *$name = \(.*\):main$/\1/p" setup.cfg)
    # -I: neither environment variables nor files in /usr/bin change what is imported.
    printf '#!/usr/lib/kvraft/bin/python3 -I\nimport sys\n\nfrom %s import main\n\nsys.exit(main())\n' \
        "$module" >"$root/usr/bin/$name"
    chmod 755 "$root/usr/bin/$name"
    manual "$name" "$what" | gzip -n9 >"$root/usr/share/man/man1/$name.1.gz"
done <$deb/commands

for name in kvraftctl kvraft-fleetctl; do
    mkdir -p "$root"/usr/share/{bash-completion/completions,zsh/vendor-completions,fish/vendor_completions.d}
    run "$name" completion bash >"$root/usr/share/bash-completion/completions/$name"
    run "$name" completion zsh >"$root/usr/share/zsh/vendor-completions/_$name"
    run "$name" completion fish >"$root/usr/share/fish/vendor_completions.d/$name.fish"
done

# --- units and settings -------------------------------------------------------------------------
mkdir -p "$root"/{lib/systemd/system,etc/kvraft,etc/confd/conf.d,etc/confd/templates}
for unit in packaging/systemd/*.service; do
    # The lines above [Unit] describe manual installation.
    sed -e '1,/^$/d' -e 's,/opt/kvraft/bin/,/usr/bin/,' "$unit" \
        >"$root/lib/systemd/system/$(basename "$unit")"
done
install -m 640 $deb/kvraft/*.env "$root/etc/kvraft"
sed -e '1,/^$/d' -e 's/^ETCD_/#&/' packaging/systemd/kvraft.env >>"$root/etc/kvraft/kvraft.env"

# --- the names of CoreOS guides -----------------------------------------------------------------
names=$place/kvraft-coreos-names
mkdir -p "$names"/{usr/bin,lib/systemd/system}
while read -r name program; do
    ln -s "$program" "$names/usr/bin/$name"
done <$deb/names/commands
# Settings come from where guides put them: drop-ins, /run/flannel/options.env, /etc/fleet/fleet.conf.
# They may name other places for data.
while read -r name unit program; do
    sed -e "s,^ExecStart=/usr/bin/[a-z-]*,ExecStart=/usr/bin/$program," \
        -e 's,^EnvironmentFile=-/etc/kvraft/flanneld.env,EnvironmentFile=-/run/flannel/options.env,' \
        -e '/^EnvironmentFile=-\/etc\/kvraft/d' -e 's/^Documentation=.*/Documentation=man:kvraft(1)/' \
        -e 's,^Environment=ETCD_DATA_DIR=.*,Environment=ETCD_DATA_DIR=/var/lib/etcd2 ETCD_NAME=%m,' \
        -e 's/^StateDirectory=.*/StateDirectory=etcd2/' \
        -e 's/^ProtectSystem=strict/ProtectSystem=full/' \
        "$root/lib/systemd/system/$unit.service" >"$names/lib/systemd/system/$name.service"
done <$deb/names/services

# --- the packages -------------------------------------------------------------------------------
# needed: the oldest C library that has every symbol that the extensions require.
needed=$(find "$site" -name '*.so*' -type f -exec objdump -T {} + |
    grep -o 'GLIBC_[0-9.]*' | sort -uV | tail -n 1)
# pack ROOT FILES ARCHITECTURE: FILES is the directory with the control files and scripts.
pack() {
    local name=${1##*/} size
    mkdir -p "$1/DEBIAN" "$1/usr/share/doc/$name"
    install -m 644 $deb/copyright "$1/usr/share/doc/$name/copyright"
    [[ ! -d $1/etc ]] || (cd "$1" && find etc -type f -printf '/%p\n' | sort >DEBIAN/conffiles)
    size=$(du -sk --apparent-size --exclude DEBIAN "$1" | cut -f1)
    sed -e "s/@VERSION@/$version/" -e "s/@ARCH@/$3/" -e "s/@SIZE@/$size/" \
        -e "s/@LIBC@/${needed#GLIBC_}/" "$2/control" >"$1/DEBIAN/control"
    for script in preinst postinst prerm postrm; do
        [[ -e $2/$script ]] || continue
        sed -e "s,@FILES@,$files," -e "s,@SERVICES@,$services," "$2/$script" >"$1/DEBIAN/$script"
        chmod 755 "$1/DEBIAN/$script"
    done
    for file in templates triggers; do
        [[ ! -e $2/$file ]] || install -m 644 "$2/$file" "$1/DEBIAN"
    done
    (cd "$1" && find . -path ./DEBIAN -prune -o -type f -printf '%P\0' | sort -z |
        xargs -0 md5sum >DEBIAN/md5sums)
    find "$1" -exec touch --no-dereference --date "@$SOURCE_DATE_EPOCH" {} +
    dpkg-deb --root-owner-group -Zxz --build "$1" "dist/${name}_${version}_$3.deb" >/dev/null
}
mkdir -p dist
rm -f dist/kvraft*.deb
files=$(cd "$names" && find usr lib ! -type d -printf '/%p\n' | sort | xargs)
services=$(cd "$names/lib/systemd/system" && echo *)
pack "$root" $deb/kvraft "$arch"
pack "$names" $deb/names all
