"""Decides whether a leader with a slow or hung disk should resign.

Followers commit without the leader's copy, but the leader applies only what is durable on its own
disk. So a sick disk stops its clients and all expiries, while its heartbeats prevent an election.

The disk is judged only against the *quorum index*: the last entry that a majority has stored
without the leader. If all disks are slow, or the others are no majority, a transfer would not help.
It also stops all writes for several of the followers' syncs, so the slower those are, the longer
the leader waits for its own disk.

A follower that waits for a snapshot or for evicted entries cannot overtake a hung disk, but could
get them from a successor. So a hang is judged against the *presumed index*, which counts such a
follower as level with the best one. Slowness is not: serving that follower may be its cause.
"""

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from kvraft.core.raft.log import RaftLog

# The quorum index has this value if the active voters other than the leader are not a majority.
NO_QUORUM: Final = -1

# A transfer takes this many sequential syncs: two until the successor has the log, then one each
# for its own vote, a voter's vote, and its first entry.
SYNCS_PER_TRANSFER: Final = 5
# A disk counts as hung only if it has been stuck for over this many times as long as a leadership
# transfer would stop all writes.
HUNG_FACTOR: Final = 2
# A disk is slow if its latency exceeds the majority's by this factor. Equal disks differ by up to a
# factor of 2, since a write waits for the previous one.
SLOW_FACTOR: Final = 4
# A disk counts as slow only if its mean latency exceeds this. A busy CPU can cause smaller delays.
SLOW_MIN_TICKS: Final = 0.3
# Each resignation doubles the member's backoff factor. HUNG_AFTER is multiplied by that factor, but
# by at most this, which keeps the product below 10 election timeouts.
MAX_HUNG_BACKOFF: Final = 4

# The remaining constants are in election timeouts.
# By default, this is the longest wait that yields a successor in 3 s if only TTLs cause writes.
HUNG_AFTER: Final = 2.3
# The cap on the estimated time for which a transfer stops all writes. With HUNG_FACTOR, the cap
# limits the threshold for a hung disk to 30 s by default.
MAX_COST: Final = 15
# A leader with a slow disk resigns only if the transfer would stop writes for at most this long.
# Mere slowness does not justify a longer outage.
SLOW_MAX_COST: Final = 1
# A disk must be slow in this many measuring periods in a row, times the backoff factor. A period
# lasts at least one election timeout, and a single slow sync affects at most two periods.
SLOW_PERIODS: Final = 5
# The backoff factor returns to 1 this long after the last resignation. By default, that is an hour.
BACKOFF_RESET_AFTER: Final = 3600


class DiskLag:
    """Compares the leader's writes with those of its followers, once per tick."""

    def __init__(self, election_ticks: int) -> None:
        self._election_ticks = election_ticks
        # Doubles with each transfer, in case the load of leading is what slows any disk down.
        self._backoff = 1
        self._transfer_tick = 0  # the tick of the last transfer
        self.restart(0, 0)

    def restart(self, durable: int, now_tick: int) -> None:
        """Forget all measurements, at the start of a leadership."""
        # The estimated time for which a leadership transfer would stop all writes.
        self.transfer_cost_ticks = 0
        self._now_tick = now_tick
        # `_timed_ticks` measures how long the entry at `_timed_index` takes to reach the majority.
        self._timed_index = 0
        self._timed_ticks = 0  # since it was appended
        self._quorum_index = 0  # at the previous tick
        self._durable = durable  # at the previous tick
        # The ticks for which the majority has been ahead while this disk completed no write.
        self._ticks_behind = 0
        self._slow_periods = 0
        self._begin_period(durable)

    def _begin_period(self, durable: int) -> None:
        self._period_durable = durable
        self._period_ticks = 0
        self._own_wait = self._quorum_wait = 0  # ticks, summed over the entries

    def tick(self, log: RaftLog, quorum_index: int, presumed_index: int) -> bool:
        """Return True if another member should lead."""
        self._now_tick += 1
        if self._now_tick - self._transfer_tick > BACKOFF_RESET_AFTER * self._election_ticks:
            self._backoff = 1
        self._estimate_cost(log, presumed_index)
        if not self._is_hung(log, presumed_index) and not self._is_slow(log, quorum_index):
            return False
        self._backoff *= 2
        self._transfer_tick = self._now_tick
        self._ticks_behind = self._slow_periods = 0
        return True

    def _estimate_cost(self, log: RaftLog, quorum_index: int) -> None:
        """Time one entry after the other on its way to the majority.

        The estimate rises at once, but falls by at most half per entry: one quick sync says little
        about an erratic disk.
        """
        cost = self.transfer_cost_ticks
        if quorum_index == NO_QUORUM:  # unreachable followers say nothing about their disks
            cost = self._timed_index = self._timed_ticks = 0
        elif quorum_index >= self._timed_index:
            if quorum_index > self._quorum_index:
                cost = max(cost // 2, SYNCS_PER_TRANSFER * self._timed_ticks)
            self._timed_index, self._timed_ticks = log.last, 0
        if NO_QUORUM < quorum_index < self._timed_index:
            self._timed_ticks += 1
        self._quorum_index = quorum_index
        cost = max(cost, SYNCS_PER_TRANSFER * self._timed_ticks)
        self.transfer_cost_ticks = min(cost, MAX_COST * self._election_ticks)

    def _is_hung(self, log: RaftLog, quorum_index: int) -> bool:
        if log.durable != self._durable:
            self._durable = log.durable
            self._ticks_behind = 0
        if quorum_index <= log.durable:
            return False
        self._ticks_behind += 1
        least = HUNG_AFTER * self._election_ticks * min(self._backoff, MAX_HUNG_BACKOFF)
        behind = self._ticks_behind
        return behind >= least and behind > HUNG_FACTOR * self.transfer_cost_ticks

    def _is_slow(self, log: RaftLog, quorum_index: int) -> bool:
        """Compare mean latencies. Sampling the queue lengths resolves fractions of a tick."""
        self._own_wait += log.last - log.durable
        self._quorum_wait += log.last - quorum_index
        self._period_ticks += 1
        written = log.durable - self._period_durable
        if self._period_ticks < self._election_ticks or written <= 0:
            return False
        is_slow = self._own_wait > SLOW_FACTOR * self._quorum_wait
        is_slow &= self._own_wait > SLOW_MIN_TICKS * written
        self._slow_periods = self._slow_periods + 1 if is_slow else 0
        self._begin_period(log.durable)
        is_cheap = self.transfer_cost_ticks <= SLOW_MAX_COST * self._election_ticks
        return is_cheap and self._slow_periods >= SLOW_PERIODS * self._backoff
