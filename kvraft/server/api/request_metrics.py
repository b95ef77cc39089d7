"""Counts the requests of the client port: plain numbers.

A request costs a few additions and no look-up of names. As in etcd 2.3, only requests on keys
count, those refused before they reached the key space do not, and watches are not timed.
(etcd-2.3.8.md, section 18.)

Must not know: how metrics are shown, what a request is.
"""

from __future__ import annotations

from typing import Final

from kvraft.core.histogram import Histogram, doubling

# The kinds of request.
GET: Final = 0
QGET: Final = 1  # with quorum=true
PUT: Final = 2
POST: Final = 3
DELETE: Final = 4
HEAD: Final = 5
OTHER: Final = 6  # everything that is not about keys
WATCH: Final = 7

COUNTED: Final = ("GET", "QGET", "PUT", "POST", "DELETE", "HEAD")
KINDS: Final = {name.encode(): kind for kind, name in enumerate(COUNTED)}
BOUNDS_S: Final = doubling(0.0005, 13)
QUICK_S: Final = BOUNDS_S[0]


class HttpMetrics:
    """The counters of one client port."""

    __slots__ = ("connections", "durations", "failed", "received", "recursive_reads", "slow")

    def __init__(self) -> None:
        self.received = [0] * (WATCH + 1)
        # Also of kinds that are not shown: that saves a check for each request.
        self.durations = [Histogram(BOUNDS_S) for _ in self.received]
        self.failed: dict[tuple[int, int], int] = {}  # by kind and status
        self.slow = 0  # requests beyond the limit, whether they were logged or not
        # Brought up to date by `/metrics`.
        self.connections = 0
        self.recursive_reads = 0

    @property
    def watch_requests(self) -> int:
        return self.received[WATCH]

    def fail(self, kind: int, status: int) -> None:
        """Count a request on keys that was answered with an error."""
        self.failed[kind, status] = self.failed.get((kind, status), 0) + 1
