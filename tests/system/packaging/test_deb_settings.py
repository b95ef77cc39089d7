"""The settings files of the Debian packages, under the real dpkg on a throwaway root.

Each release's own script builds its packages, with stubs for the programs. dpkg has no input here,
so a prompt fails the command.
"""

import shutil
import subprocess

import pytest

import kvraft
from jepsen_like.cluster import released
from tests.tools.lab.throwaway import throwaway_root

pytestmark = [
    pytest.mark.released,
    pytest.mark.skipif(not shutil.which("dpkg"), reason="this is not a Debian system"),
]

NAMES = ["confd.env", "discovery.env", "flanneld.env", "fleetd.env", "kvraft.env"]
STUB_TREE = """
mkdir -p tree/bin tree/licenses tree/python/bin tree/share
cp -R packaging/systemd tree
touch tree/bin/kvraft
printf '#!/bin/sh\\necho %s\\n' "$1" >tree/python/bin/python3
chmod +x tree/python/bin/python3
SOURCE_DATE_EPOCH=1 packaging/deb/build.sh tree
"""
# A database with only the dependencies makes dpkg fast, and independent of this machine's packages.
BARE_SYSTEM = """
rm -rf /etc/kvraft /etc/dpkg/dpkg.cfg.d /var/lib/kvraft*
mount -t tmpfs none /var/lib/dpkg
mkdir /var/lib/dpkg/info /var/lib/dpkg/updates
touch /var/lib/dpkg/info/base.list /var/lib/dpkg/info/base.md5sums
cat >/var/lib/dpkg/status <<END
Package: base
Status: install ok installed
Version: 1
Architecture: all
Maintainer: none
Description: none
Provides: adduser, debconf-2.0, libc6 (= 99), libgcc-s1, libstdc++6
END
"""
# flanneld.env keeps the template's content.
EDIT = """
mkdir -p /etc/kvraft
cd /etc/kvraft
echo ETCD_NAME=edited >>kvraft.env
chown daemon:daemon kvraft.env
chmod 600 kvraft.env
echo FLEET_METADATA=role=web >/etc/own.env
ln -sf /etc/own.env fleetd.env
ln -sf /run/not-yet.env discovery.env
rm -f confd.env
"""


@pytest.fixture(scope="module")
def packages(tmp_path_factory):
    """The previous release, this one, and a next one in which every template has changed."""
    place = tmp_path_factory.mktemp("packages")
    released.unpack(place / "previous", paths=("packaging",))
    for name in ("current", "next"):
        shutil.copytree(released.ROOT / "packaging", place / name / "packaging")
    for template in (place / "next").rglob("*.env"):
        template.write_text(f"{template.read_text()}# of the next release\n")
    versions = {"previous": released.PREVIOUS, "current": kvraft.__version__, "next": "99"}
    for name, version in versions.items():
        subprocess.run(("sh", "-ec", STUB_TREE, "-", version), cwd=place / name, check=True)
    return place


@pytest.fixture
def root(tmp_path, packages):
    with throwaway_root(tmp_path) as root:
        # The overlay lacks the directory if it is on another file system.
        for file in packages.glob("*/dist/*.deb"):
            target = f"/run/{file.parents[1].name}/{file.name}"
            copy = root.argv("install", "-D", "/dev/stdin", target)
            subprocess.run(copy, input=file.read_bytes(), check=True)
        root.sh(BARE_SYSTEM)
        yield root


def dpkg(root, step):
    """Run a step such as `install previous` or `purge` for both packages."""
    action, _, release = step.partition(" ")
    targets = f"/run/{release}/*.deb" if release else "kvraft-coreos-names kvraft"
    return root.sh(f"DEBIAN_FRONTEND=noninteractive dpkg --{action} {targets}")


def settings(root):
    """The name, type, mode, owner and content of each file."""
    listing = "find /etc/kvraft -mindepth 1 -printf '%P %M %u:%g %l\\n' | sort"
    return root.sh(f"{listing}; cat /etc/kvraft/* 2>&1 || true")


def test_no_package_has_a_file_in_etc(packages):
    """dpkg would prompt about a conffile, and overwrite any other file."""
    files = list(packages.glob("current/dist/*.deb"))
    assert len(files) == 2
    for file in files:
        lines = subprocess.check_output(("dpkg-deb", "--contents", file), text=True).splitlines()
        assert not [line for line in lines if " ./etc/" in line and not line.startswith("d")]


def test_the_first_installation_copies_the_templates_for_root_only(root):
    dpkg(root, "install current")
    root.sh("diff -r /usr/share/kvraft /etc/kvraft")
    modes = root.sh("cd /etc/kvraft; stat -c '%n %a %U:%G' *").splitlines()
    assert modes == [f"{name} 640 root:root" for name in NAMES]


def test_the_first_installation_keeps_existing_files_and_adds_the_others(root):
    root.sh(EDIT)
    before = settings(root)
    dpkg(root, "install current")
    root.sh("rm /etc/kvraft/confd.env /etc/kvraft/flanneld.env")
    assert settings(root) == before


def test_a_first_installation_on_a_full_disk_leaves_no_partial_settings(root):
    root.sh("mkdir /etc/kvraft; mount -t tmpfs -o size=4k none /etc/kvraft")
    with pytest.raises(AssertionError, match="No space left"):
        dpkg(root, "install current")
    root.sh("mount -o remount,size=1m /etc/kvraft")
    dpkg(root, "configure")
    root.sh("diff -r /usr/share/kvraft /etc/kvraft")


HISTORIES = {
    "upgrade-and-rollback": "install current, install previous, install current",
    "changed-templates": "install next, install previous, install next",
    "removal": "install current, remove, install current, remove, install next",
    "interrupted-upgrade": "unpack next, unpack next, configure",
    "abandoned-upgrade": "unpack next, install previous, install next",
    "interrupted-rollback": "install next, unpack previous, configure, install next",
    "abandoned-rollback": "install next, unpack previous, install next",
}


@pytest.mark.parametrize("first", ["previous", "current"])
@pytest.mark.parametrize("history", HISTORIES)
def test_only_a_purge_changes_the_settings(root, first, history):
    dpkg(root, f"install {first}")
    root.sh(EDIT)
    before = settings(root)
    for step in HISTORIES[history].split(", "):
        dpkg(root, step)
        assert settings(root) == before, step
    assert root.sh("dpkg --audit") == ""
    assert "/etc/kvraft" not in dpkg(root, "purge")
    root.sh("test ! -e /etc/kvraft")


def test_a_purge_keeps_the_files_that_the_operator_has_added(root):
    dpkg(root, "install current")
    root.sh("touch /etc/kvraft/own.env /etc/kvraft/server.key")
    assert "Delete any private keys" in dpkg(root, "purge")
    assert root.sh("ls /etc/kvraft").split() == ["own.env", "server.key"]
