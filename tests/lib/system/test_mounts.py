"""The table of mounts, whose names may contain any byte."""

import os

import pytest

from kvraft.lib.system.mounts import parse_mounts, read_mounts

pytestmark = pytest.mark.linux

ESCAPED = {rb"a\040-\040b": b"a - b", rb"\011": b"\t", rb"\012": b"\n", rb"\134040": rb"\040"}
LITERAL = [b"a\xffb", *(f"a{each}b".encode() for each in "\r\v\f\x1c\x85\xa0\u2028\u3000")]


@pytest.mark.parametrize("name", [*ESCAPED, *LITERAL])
@pytest.mark.parametrize("optional", [b"", b" shared:1 master:2"])
def test_odd_names_are_read(name, optional):
    line = b"36 35 98:0 /%s /mnt/%s rw,nosuid%s - ext4 /dev/sda1 rw\n" % (name, name, optional)
    point = os.fsdecode(b"/mnt/" + ESCAPED.get(name, name))
    assert parse_mounts(line * 2) == [(point, ["rw", "nosuid"], "ext4")] * 2


def test_own_mounts_include_proc():
    assert ("/proc", "proc") in [(each.point, each.file_system) for each in read_mounts()]
