"""The bounds of the API, each with the reason for its number."""

from __future__ import annotations

from typing import Final

MAX_BODY_BYTES: Final = 1 << 20  # unit files have some kilobytes, and the store takes no more
MAX_TOKEN_NUMBER: Final = 0xFFFF  # a page token holds two numbers of 16 bits
REACH_S: Final = 2.0  # for the own picture to show a change; fleetctl waits 3 s for an answer
MAX_FOLLOWERS: Final = 64  # of journals: each holds a connection and, with systemd, a process
MAX_JOURNAL_LINES: Final = 10_000  # a megabyte or so; the machine itself has them all
SHUTDOWN_S: Final = 1.0  # that open requests have when the daemon ends
MAX_CONNECTIONS: Final = 256  # to the API: the rest of the descriptors is for the machine's units
