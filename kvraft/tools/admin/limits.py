"""Bounds of the tools of operators, each with the reason for its number."""

from __future__ import annotations

from typing import Final

BACKUP_READ_TIMEOUT_S: Final = 60  # a member that sends nothing for so long will not go on
DISK_TOO_FULL_BYTES: Final = 128 << 20  # two segments of the log: the present one and the next
DISK_NEARLY_FULL_BYTES: Final = 2 << 30  # two snapshots of a million keys, and the log between
CLOCK_BACKWARD_S: Final = 60  # a file may be that much younger than now: file servers' clocks
