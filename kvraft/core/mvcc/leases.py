"""Leases, and the clock by which they expire.

The lease clock is log time (see `replica.log_time`) without the periods that had no leader: it
advances only between two stamps of the same term. So no lease expires early or without a leader.

A change of leader also restarts a lease at its full TTL, since its client may have to reconnect.
Unlike in etcd, only changes before the original deadline count. So elections add at most one TTL
and the grace period, and keep no lease alive. For a lease of 10 s:

    log time   lease clock   entry                  deadline
    100        0             stamp, grant           10
    104        4             stamp                  10
    130        4             new leader, stamp      4 + 10 + 1 = 15; the lease still stores 10
    136        10            stamp, expire          15, now stored; the lease is `_RESTARTED`
    138        10            new leader, stamp      15
    143        15            stamp, expire          the lease is revoked
"""

from __future__ import annotations

from bisect import bisect_left, insort
from typing import Final, NamedTuple

from kvraft.lib.protobuf import new_message

MAX_TTL_S: Final = 9_000_000_000  # as etcd
RECONNECT_GRACE_NS: Final = 1_000_000_000  # added to a restarted TTL: the default election timeout

_NS: Final = 1_000_000_000
_ID_OFFSET: Final = 1 << 63  # ids are signed
_RESTARTED: Final = -1  # as a lease's epoch: leader changes have extended it since its renewal


class Lease(NamedTuple):
    """One lease; its keys are in `KeySpace.lease_keys`."""

    deadline_ns: int  # on the lease clock
    id: int
    ttl_s: int
    epoch: int  # `LeaseClock.epoch` at the last renewal, or _RESTARTED


def _rank(lease: Lease) -> int:
    """Order by deadline, then by id. Numbers compare several times faster than tuples."""
    return (lease.deadline_ns << 64) + _ID_OFFSET + lease.id


class LeaseClock(NamedTuple):
    """The lease clock as of the last applied entry."""

    now_ns: int = 0
    stamp_ns: int = 0  # the log time of the last stamp; 0 if this term has had none
    epoch: int = 0  # the number of leader changes
    epoch_start_ns: int = 0  # `now_ns` at the last of them


class Leases:
    """All leases, by id and by deadline."""

    def __init__(self, clock: LeaseClock) -> None:
        self.clock = clock
        self.by_id: dict[int, Lease] = {}
        self._by_deadline: list[int] = []  # the `_rank` of each lease
        self.grants = self.renewals = self.revocations = 0  # applied here; only for metrics

    def advance(self, log_ns: int) -> None:
        """Apply a stamp of log time."""
        clock = self.clock
        self.clock = LeaseClock(
            now_ns=self._now_ns(log_ns),
            stamp_ns=log_ns,
            epoch=clock.epoch,
            epoch_start_ns=clock.epoch_start_ns,
        )

    def leader_changed(self) -> None:
        """Apply the first entry of a term: the clock is paused until that term's first stamp."""
        clock = self.clock
        self.clock = LeaseClock(
            now_ns=clock.now_ns, stamp_ns=0, epoch=clock.epoch + 1, epoch_start_ns=clock.now_ns
        )

    def _now_ns(self, log_ns: int) -> int:
        clock = self.clock
        return clock.now_ns + (max(0, log_ns - clock.stamp_ns) if clock.stamp_ns else 0)

    def renew(self, lease_id: int, ttl_s: int) -> None:
        """Create a lease, or restart its TTL."""
        if lease_id in self.by_id:
            self.renewals += 1
        else:
            self.grants += 1
        deadline_ns, epoch = self.clock.now_ns + ttl_s * _NS, self.clock.epoch
        self.put(new_message(Lease, (deadline_ns, lease_id, ttl_s, epoch)))

    def put(self, lease: Lease) -> None:
        """Add a lease, or replace the one with its id."""
        old, ordered = self.by_id.get(lease.id), self._by_deadline
        if old is not None:
            del ordered[bisect_left(ordered, _rank(old))]
        self.by_id[lease.id] = lease
        insort(ordered, _rank(lease))

    def remove(self, lease_id: int) -> None:
        """Remove a lease, which must exist; the caller deletes its keys."""
        self.revocations += 1
        del self._by_deadline[bisect_left(self._by_deadline, _rank(self.by_id.pop(lease_id)))]

    def remaining_s(self, lease: Lease, log_ns: int) -> int:
        """Return the whole seconds until a lease expires, at this estimate of log time."""
        return max(0, self._deadline_ns(lease) - self._now_ns(log_ns)) // _NS

    def due(self, log_ns: int, count: int) -> list[int]:
        """Return up to `count` ids for which `check_expiry` has work at this log time."""
        end = bisect_left(self._by_deadline, (self._now_ns(log_ns) + 1) << 64)
        return [rank % (1 << 64) - _ID_OFFSET for rank in self._by_deadline[: min(end, count)]]

    def check_expiry(self, lease_id: int) -> bool:
        """True if the lease has expired. If only a leader change has saved it, it is restarted."""
        lease = self.by_id.get(lease_id)
        if lease is None or lease.deadline_ns > self.clock.now_ns:
            return False
        deadline_ns = self._deadline_ns(lease)
        if deadline_ns <= self.clock.now_ns:
            return True
        self.put(Lease(deadline_ns, lease.id, lease.ttl_s, _RESTARTED))
        return False

    def _deadline_ns(self, lease: Lease) -> int:
        """Return a lease's deadline, extended if the leader has changed since its renewal."""
        if lease.epoch in (self.clock.epoch, _RESTARTED):
            return lease.deadline_ns
        return self.clock.epoch_start_ns + lease.ttl_s * _NS + RECONNECT_GRACE_NS
