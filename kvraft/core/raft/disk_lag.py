"""Detects that a leader's disk holds up a majority that could do without it.

Followers commit without the leader's copy, but the leader applies only what is durable on its own
disk. So a sick disk stops its clients and all expiries, while its heartbeats prevent an election.

The disk is judged only against the *quorum index*: the last entry that a majority has stored
without the leader. If all disks are slow, or the others are no majority, a transfer would not help.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from kvraft.core.raft.log import RaftLog

# All durations are in election timeouts.
# By default, the longest wait that still yields a successor in 3 s if only TTLs cause writes.
HUNG_AFTER: Final = 2.3
HUNG_AFTER_MAX: Final = 30  # however long the majority took: no cluster works on such disks
SLOW_FACTOR: Final = 4  # equal disks differ by up to 2, since a write waits for the previous one
SLOW_MIN_TICKS: Final = 0.3  # of mean latency; a busy CPU also causes a smaller one
SLOW_PERIODS: Final = 5  # in a row; one slow sync touches at most two
BACKOFF_RESET_AFTER: Final = 3600  # as leader without a slow disk; an hour by default


class DiskLag:
    """Compares the leader's writes with those of its followers, once per tick."""

    def __init__(self, election_ticks: int) -> None:
        self._election_ticks = election_ticks
        # Doubles with each transfer, in case the load of leading is what slows any disk down.
        self._slow_periods_needed = SLOW_PERIODS
        self._ticks_since_slow = 0
        self.restart(0)

    def restart(self, durable: int) -> None:
        """Forget all measurements."""
        self._durable = durable  # at the previous tick
        self._ticks_behind = 0  # for which the majority has had the batch that is being written
        self._quorum_ticks = 0  # that the majority took for that batch
        self._next_quorum_ticks = 0  # and has taken for the batch that waits behind it
        self._slow_periods = 0
        self._begin_period(durable)

    def _begin_period(self, durable: int) -> None:
        self._period_durable = durable
        self._period_ticks = 0
        self._own_wait = self._quorum_wait = 0  # ticks, summed over the entries

    def tick(self, log: RaftLog, quorum_index: int) -> bool:
        """Return True if another member should lead."""
        if self._is_hung(log, quorum_index) or self._is_slow(log, quorum_index):
            self.restart(log.durable)
            return True
        return False

    def _is_hung(self, log: RaftLog, quorum_index: int) -> bool:
        if log.durable != self._durable:
            self._durable = log.durable
            self._quorum_ticks = self._next_quorum_ticks
            self._ticks_behind = self._next_quorum_ticks = 0
        if quorum_index > log.durable:
            self._ticks_behind += 1
        elif log.last > log.durable:
            self._quorum_ticks += 1
        if quorum_index <= log.persisting_index < log.last:
            self._next_quorum_ticks += 1
        timeout = self._election_ticks
        limit = min(SLOW_FACTOR * self._quorum_ticks, HUNG_AFTER_MAX * timeout)
        return self._ticks_behind > limit and self._ticks_behind >= HUNG_AFTER * timeout

    def _is_slow(self, log: RaftLog, quorum_index: int) -> bool:
        """Compare mean latencies. Sampling the queue lengths resolves fractions of a tick."""
        self._own_wait += log.last - log.durable
        self._quorum_wait += log.last - quorum_index
        self._period_ticks += 1
        self._ticks_since_slow += 1
        written = log.durable - self._period_durable
        if self._period_ticks < self._election_ticks or written <= 0:
            return False
        is_slow = self._own_wait > SLOW_FACTOR * self._quorum_wait
        is_slow &= self._own_wait > SLOW_MIN_TICKS * written
        self._slow_periods = self._slow_periods + 1 if is_slow else 0
        self._begin_period(log.durable)
        if self._ticks_since_slow > BACKOFF_RESET_AFTER * self._election_ticks:
            self._slow_periods_needed = SLOW_PERIODS
        if self._slow_periods < self._slow_periods_needed:
            return False
        self._slow_periods_needed *= 2
        self._ticks_since_slow = 0
        return True
