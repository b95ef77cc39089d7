"""A confirmed purge of the Debian package, on a throwaway root."""

from pathlib import Path

import pytest

from tests.tools.lab.throwaway import throwaway_root

pytestmark = pytest.mark.ci

POSTRM = Path(__file__).parents[3] / "packaging/deb/kvraft/postrm"
CONFIRM = """
rm -rf /var/lib/kvraft /var/lib/kvraft-discovery
mkdir -p /usr/share/debconf /var/lib/kvraft-discovery/member
for verb in subst input go purge get; do echo "db_$verb() { RET=true; }"; done \\
    >/usr/share/debconf/confmodule
"""


@pytest.fixture
def root(tmp_path):
    with throwaway_root(tmp_path) as root:
        root.sh(CONFIRM)
        yield root


def purge(root):
    return root.run("sh", "-c", POSTRM.read_text(), "postrm", "purge")


@pytest.mark.parametrize("point", ["/var/lib/kvraft", "/var/lib/kvraft/wal"])
def test_a_mount_point_is_emptied(root, point):
    root.sh(f"mkdir -p {point}; mount -t tmpfs none {point}; cd {point}; mkdir a; touch a/b .c")
    assert "/var/lib" not in purge(root)
    assert set(root.sh("find /var/lib/kvraft*").split()) == {"/var/lib/kvraft", point}


def test_the_files_behind_a_link_are_kept_and_named(root):
    root.sh("mkdir /run/disk; touch /run/disk/table; ln -s /run/disk /var/lib/kvraft")
    assert "kvraft's data was kept in /run/disk" in purge(root)
    assert root.sh("ls /run/disk; find /var/lib -maxdepth 1 -name 'kvraft*'") == "table\n"
