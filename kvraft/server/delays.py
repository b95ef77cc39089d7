"""The causes of recent delays, which explain why a request was slow.

Requests are not timed on their way. Instead a member notes the few things that delay all requests
while they last: no leader, a slow sync, a busy event loop, entries that are committed but not
applied yet, the catching up after a start. The one that covers most of a slow request's time
explains it. If none does, a write or a linearizable read was waiting for other members.

Times are seconds of one monotonic clock. Invariant: at most DELAYS_KEPT intervals are kept, the
newest.
"""

from __future__ import annotations

from collections import deque
from enum import Enum
from typing import Final, NamedTuple

DELAYS_KEPT: Final = 256  # intervals that explain slow requests: some minutes of a bad disk
MIN_DELAY_S: Final = 0.02  # a shorter delay does not explain a slow request


_MIN_SHARE: Final = 0.3  # of a request's time, to be called its reason


class DelayCause(Enum):
    """A reason for delays; the value continues the line "slow request: ... took 1s: "."""

    START = "held at the start, until everything committed before was applied"
    LEADER = "waited for a leader"
    DISK = "waited for the disk"
    DISK_FULL = "the disk is full"
    APPLY = "waited until earlier entries were applied"
    LOOP = "the process was busy"


_LOCAL: Final = frozenset((DelayCause.START, DelayCause.LOOP))
"""Causes that delay even a read of the local store."""


class _Interval(NamedTuple):
    cause: DelayCause
    began_s: float
    ended_s: float


class Delays:
    def __init__(self) -> None:
        self._past: deque[_Interval] = deque(maxlen=DELAYS_KEPT)
        self._open: dict[DelayCause, float] = {}

    def record(self, cause: DelayCause, began_s: float, ended_s: float) -> None:
        """Note a delay between these moments, unless it is short."""
        if ended_s - began_s >= MIN_DELAY_S:
            self._past.append(_Interval(cause, began_s, ended_s))

    def set(self, cause: DelayCause, active: bool, now_s: float) -> None:
        """Note whether a cause lasts at this moment."""
        if active:
            self._open.setdefault(cause, now_s)
            return
        began_s = self._open.pop(cause, None)
        if began_s is not None:
            self.record(cause, began_s, now_s)

    def longest(
        self, began_s: float, ended_s: float, local: bool
    ) -> tuple[DelayCause, float] | None:
        """The cause that covers most of this time, and how much; None if none covers enough."""
        covered: dict[DelayCause, float] = {}
        running = [_Interval(cause, since_s, ended_s) for cause, since_s in self._open.items()]
        for cause, first_s, last_s in (*self._past, *running):
            shared_s = min(last_s, ended_s) - max(first_s, began_s)
            if shared_s > 0 and (not local or cause in _LOCAL):
                covered[cause] = covered.get(cause, 0.0) + shared_s
        if not covered:
            return None
        cause = max(covered, key=covered.__getitem__)
        share_s = covered[cause]
        return (cause, share_s) if share_s >= _MIN_SHARE * (ended_s - began_s) else None
