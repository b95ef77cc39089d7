"""Bounds that all HTTP servers share, each with the reason for its number."""

from __future__ import annotations

from typing import Final

MAX_KNOWN_HOSTS: Final = 1024  # Host headers already checked; servers have a few names
MAX_KNOWN_HOST_BYTES: Final = 300  # each of them: a name of 255 bytes and a port
LISTEN_BACKLOG: Final = 1024  # connections the kernel completes while the loop is busy
HEAD_TIMEOUT_S: Final = 30  # from the first byte to a complete head: defeats slow senders
REQUEST_TIMEOUT_S: Final = 300  # from the first byte to a complete request; etcd's 5 minutes
IDLE_TIMEOUT_S: Final = 300  # a kept connection without a request; etcd's 5 minutes
STALL_TIMEOUT_S: Final = 300  # a client that does not take what it was sent
PRESSURE_HEAD_TIMEOUT_S: Final = 5  # the same four while there is hardly room for others:
PRESSURE_REQUEST_TIMEOUT_S: Final = 30  # no client may hold for minutes what others need,
PRESSURE_IDLE_TIMEOUT_S: Final = 5  # and kept connections are opened again
PRESSURE_STALL_TIMEOUT_S: Final = 10  # at no cost but a millisecond
PRESSURE_THRESHOLD: Final = (
    0.8  # of connections or bytes in use; where etcd 2.3 warns of descriptors
)
SWEEP_SLICE: Final = 2000  # connections looked at in one turn of the loop: about 0.5 ms
