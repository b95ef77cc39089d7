"""Bounds of a lab, each with the reason for its number."""

from __future__ import annotations

from typing import Final

MAX_HOSTS: Final = 50  # each takes some 150 MB, and the network has enough addresses
MAX_SHARED_LABS: Final = 100  # without namespaces, where each needs addresses of its own
BOOT_S: Final = 180.0  # until all services of a host answer: seconds, on a busy machine minutes
SETTLE_S: Final = 20.0  # for units of the user, once those of CoreOS answer
UNIT_START_S: Final = 90.0  # for `systemctl start`, as systemd
POLL_S: Final = 0.2  # how late a change is noticed that is not announced
LOG_LINES: Final = 10  # of a failed unit: they usually have the reason
SSH_S: Final = 10.0  # for a connection, and for its request: each takes no time between neighbours
MAX_COMMAND_BYTES: Final = 64 << 10  # for another host; arrives in one piece
PIPE_BYTES: Final = 64 << 10  # copied at once between a client outside and a host
