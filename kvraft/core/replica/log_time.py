"""Log time: the clock by which keys expire, agreed on through the log.

The leader stamps time into the log. Every member expires keys when it applies a stamp, so all
expire the same keys at the same index. Between stamps a member estimates log time by its monotonic
clock, so a wall clock that is set forward expires nothing early.

The leader's estimate is authoritative, and its heartbeats carry it. Voters send theirs to a
candidate, so that a new leader continues where the last one stopped. If none of them knew the time,
the new leader may start too early, and TTLs count from there; jumping to the later time that
another member still has would expire them early. So that member goes back to the leader's time. The
leader only compensates for a slow clock, by running at most 2% faster.

Only a member that has received no time since its start (the whole cluster was down) uses the wall
clock, so that downtime counts against a TTL. If that clock was wrong and is corrected, log time is
ahead. It cannot go back, so every member that sees this runs it 2% slower until the two agree. On
slow links log time may fall behind instead. Each stamp records that lag, and a restart subtracts it
from the wall clock: jumping to the present would expire keys early.

Invariant: `now_ns` never falls below a stamp that this member has applied.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from kvraft.core.raft.entry import Entry, EntryKind
from kvraft.core.replica import limits
from kvraft.core.store.request import Op, Request, decode_request, op_of

if TYPE_CHECKING:
    from kvraft.core.raft.core import RaftCore
    from kvraft.core.store.store import Store
    from kvraft.lib.clock import Clock

_MAX_AHEAD_NS = int(limits.CLOCK_DIFFERENCE_S * 1_000_000_000)
_SKEW_NS = int(limits.CLOCK_SKEW_S * 1_000_000_000)
_MIN_LAG_NS = int(limits.LOG_TIME_MIN_LAG_S * 1_000_000_000)
_MAX_LAG_NS = int(limits.LOG_TIME_LAG_S * 1_000_000_000)
# A correction runs log time at most 1/50 (2%) slower or faster, so that TTLs change little.
_SLEW_DIVISOR = 50


class LogTime:
    """One member's estimate of log time, in nanoseconds since 1970."""

    def __init__(self, clock: Clock, last_stamp_ns: int, lag_ns: int = 0) -> None:
        """`lag_ns`: how far the wall clock was ahead at the last stamp (see `lag_ns()`)."""
        self._clock = clock
        self._monotonic_ns = clock.monotonic_ns()
        self._stamp_ns = last_stamp_ns
        known_lag_ns = lag_ns if _MIN_LAG_NS < lag_ns <= _MAX_LAG_NS else 0
        self._log_ns = max(last_stamp_ns, clock.wall_ns() - known_lag_ns)
        # The estimate comes from the leader of `_term`. If `_term` is 0, it comes from the wall
        # clock and the applied stamps.
        self._term = 0
        self._slow = False
        # What log time has gained on the monotonic clock under this leader; at most _SKEW_NS.
        self.gained_ns = 0
        # On a leader, this is the most that a follower's time was ahead since the last tick. The
        # next tick advances log time to reduce that gap.
        self._behind_ns = 0
        self._last_tick_ns = self._monotonic_ns
        self._wall_offset_ns = clock.wall_ns() - self._monotonic_ns
        # This is the sum of the wall clock's jumps since the start. `lag_ns` uses it to compute the
        # lag as if the clock had not jumped.
        self._wall_jumps_ns = 0

    def now_ns(self) -> int:
        """Return the time to stamp into the log, and to compute remaining TTLs with."""
        elapsed_ns = self._clock.monotonic_ns() - self._monotonic_ns
        if self._slow:
            elapsed_ns -= elapsed_ns // _SLEW_DIVISOR
        return self._log_ns + elapsed_ns

    def tick(self) -> None:
        """Compensate for a slow clock, and choose the rate until the next tick."""
        ticked_ns, self._last_tick_ns = self._last_tick_ns, self._clock.monotonic_ns()
        gain_ns = min(self._behind_ns, (self._last_tick_ns - ticked_ns) // _SLEW_DIVISOR)
        self._set(self.now_ns() + gain_ns)
        self.gained_ns = min(self.gained_ns + gain_ns, _SKEW_NS)
        self._behind_ns = 0
        self._detect_wall_clock_jump()
        self._slow = self.ahead_ns() > _MAX_AHEAD_NS

    def ahead_ns(self) -> int:
        """Log time minus wall clock; 0 until a leader has sent its time."""
        return self.now_ns() - self._clock.wall_ns() if self._term else 0

    def lag_ns(self) -> int:
        """Return how far log time is behind the wall clock; 0 if it is not.

        If the wall clock has jumped, either its old or its new reading may be right. The longer of
        the two lags expires no TTL early. A lag of hours means a wrong clock.
        """
        self._detect_wall_clock_jump()
        lag_ns = self._clock.wall_ns() - self.now_ns()
        either_ns = lag_ns, lag_ns - self._wall_jumps_ns
        return max((each for each in either_ns if 0 < each <= _MAX_LAG_NS), default=0)

    def leader_time_ns(self, term: int = 0) -> int:
        """Return `now_ns` if it stems from a leader of `term` or later; else 0."""
        return self.now_ns() if self._term and self._term >= term else 0

    def lead(self, term: int) -> int:
        """Make this member's time authoritative as the leader of `term`, and return it."""
        if term != self._term:
            self._term, self.gained_ns = term, 0
        return self.now_ns()

    def observe(self, stamp_ns: int) -> None:
        """Note a stamp that was applied now. It may be any age, so it moves time forward only."""
        self._stamp_ns = max(stamp_ns, self._stamp_ns)
        if stamp_ns > self.now_ns():
            self._set(stamp_ns)

    def follow(self, reported_ns: int, term: int) -> None:
        """Adopt the time under the leader of `term`, reported by it or by a follower.

        Every message is delayed by the network, so normally only a time ahead of the local estimate
        moves it. The first report of a term also replaces an estimate from an earlier leader or the
        wall clock that is further ahead than a slow network explains. Replacing it always would
        make log time lag by that message's delay from then on.
        """
        if term < self._term:
            return
        ahead_ns = self.now_ns() - reported_ns
        if ahead_ns < 0 or (term > self._term and ahead_ns > _SKEW_NS):
            self._set(max(reported_ns, self._stamp_ns))
        self._term = term

    def adopt_lag(self, stamp_ns: int, lag_ns: int) -> None:
        """Go back to where a restart after this stamp would continue, if that is earlier.

        For a candidate that has received a leader's entries, but none of its heartbeats.
        """
        if _MIN_LAG_NS < lag_ns <= _MAX_LAG_NS:
            restart_ns = max(self._clock.wall_ns() - lag_ns, stamp_ns, self._stamp_ns)
            self._set(min(self.now_ns(), restart_ns))

    def note_follower_time(self, reported_ns: int) -> None:
        """Note a follower's time: if it is ahead, this leader's clock is slow."""
        self._behind_ns = max(self._behind_ns, reported_ns - self.now_ns())

    def _detect_wall_clock_jump(self) -> None:
        """Record jumps of the wall clock; mere drift is too slow to count as one."""
        offset_ns = self._clock.wall_ns() - self._clock.monotonic_ns()
        if abs(offset_ns - self._wall_offset_ns) > _SKEW_NS:
            self._wall_jumps_ns += offset_ns - self._wall_offset_ns
        self._wall_offset_ns = offset_ns

    def _set(self, log_ns: int) -> None:
        self._monotonic_ns = self._clock.monotonic_ns()
        self._log_ns = log_ns


def lag_at_last_stamp(core: RaftCore, store: Store, wall_ns: int) -> int:
    """Return how far log time was behind the wall clock.

    The lag is unknown once compaction has dropped the last stamp. If any key has a TTL, all the
    time since that stamp counts as lag, so that no key expires early. `LogTime` ignores a lag that
    is implausibly long.
    """
    stamp = last_stamp(core.log.entries)
    if stamp is not None:
        return stamp.lag_ns
    return wall_ns - store.now_ns if store.has_ttls() else 0


def last_stamp(entries: list[Entry]) -> Request | None:
    for entry in reversed(entries):
        if entry.kind == EntryKind.NORMAL and entry.data and op_of(entry.data) == Op.SYNC:
            stamp = decode_request(entry.data)[1]
            if stamp.time_ns:
                return stamp
    return None
