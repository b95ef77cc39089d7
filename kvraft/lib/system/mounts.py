"""Reads Linux's table of mounts; see proc_pid_mountinfo(5)."""

import os
import re
from typing import Final, NamedTuple

MOUNTINFO: Final = "/proc/self/mountinfo"
_OCTAL_ESCAPE: Final = re.compile(rb"\\([0-7]{3})")


class MountEntry(NamedTuple):
    point: str
    options: list[str]
    file_system: str


def read_mounts() -> list[MountEntry]:
    """Return the mounts that this process sees, in the kernel's order. Raises OSError."""
    with open(MOUNTINFO, "rb") as file:
        return parse_mounts(file.read())


def parse_mounts(table: bytes) -> list[MountEntry]:
    """Parse lines such as `36 35 98:0 /root /mount/point rw master:1 - ext4 /dev/sda1 rw`."""
    mounts = []
    # The kernel escapes only spaces, tabs, newlines and backslashes. A name may contain any other
    # whitespace, and need not be UTF-8.
    for line in filter(None, table.split(b"\n")):
        fields = line.split(b" ")
        point = _OCTAL_ESCAPE.sub(lambda found: bytes([int(found[1], 8)]), fields[4])
        options = os.fsdecode(fields[5]).split(",")
        file_system = fields[fields.index(b"-", 6) + 1]
        mounts.append(MountEntry(os.fsdecode(point), options, os.fsdecode(file_system)))
    return mounts
