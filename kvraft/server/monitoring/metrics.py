"""The counters of a member, and the causes of recent delays.

Nothing here has a name or a label: `metric_families.py` adds both for a scrape. The driver and the
Ready loop report their events through the methods of `Metrics`, so that counters, explanations of
slow requests and log lines all come from the same events.

Times are seconds of one monotonic clock, `now_s`.
"""

from collections import deque
from enum import StrEnum
from typing import TYPE_CHECKING, Final, NamedTuple

from kvraft.core.histogram import Histogram, exponential_buckets
from kvraft.errors import DiskFull
from kvraft.lib.program.logs import logger

if TYPE_CHECKING:
    from kvraft.core.raft.entry import SnapshotMeta
    from kvraft.core.raft.ready import Persist
    from kvraft.core.replica.ready_loop import SnapshotError
    from kvraft.core.replica.retention import SlowReceiver
    from kvraft.lib.clock import Clock

# This many delays are kept to explain slow requests. That covers 4 minutes of 1-second syncs.
DELAYS_KEPT: Final = 256
# A delay shorter than this is not recorded, because it adds little to a slow request.
MIN_DELAY_S: Final = 0.02
# A sync that takes at least this long is logged as a warning, as in etcd 3.
SLOW_SYNC_S: Final = 1.0
# While a sync hangs, the warning about it is repeated at this interval.
PENDING_SYNC_WARNING_S: Final = 10.0
# A cause explains a slow request only if it covers at least this share of the request's duration.
_MIN_SHARE: Final = 0.3


class DelayCause(StrEnum):
    """A reason for delays; the value continues the line "slow request: ... took 1s: "."""

    START = "waited for the member to catch up after startup"
    LEADER = "waited for a leader"
    DISK = "waited for the disk"
    DISK_FULL = "the disk is full"
    APPLY = "waited for earlier entries to be applied"
    LOOP = "the process was busy"


_LOCAL_CAUSES: Final = frozenset((DelayCause.START, DelayCause.LOOP))
"""Causes that delay even a read of the local store."""


class _Interval(NamedTuple):
    cause: DelayCause
    began_s: float
    ended_s: float


class Delays:
    """The causes of recent delays, which explain why a request was slow.

    Requests are not traced. Instead a member records the few conditions that delay all requests: no
    leader, a slow sync, a busy event loop, unapplied entries, catching up after a start. The one
    that covers most of a slow request's duration explains it. If none does, a write or a
    linearizable read was waiting for other members. Only the newest DELAYS_KEPT intervals are kept.
    """

    def __init__(self) -> None:
        self._ended_intervals: deque[_Interval] = deque(maxlen=DELAYS_KEPT)
        self._active_since_s: dict[DelayCause, float] = {}

    def record(self, cause: DelayCause, began_s: float, ended_s: float) -> None:
        """Record a delay between these times, unless it is short."""
        if ended_s - began_s >= MIN_DELAY_S:
            self._ended_intervals.append(_Interval(cause, began_s, ended_s))

    def set(self, cause: DelayCause, active: bool, now_s: float) -> None:
        """Record whether a cause is active at this time."""
        if active:
            self._active_since_s.setdefault(cause, now_s)
            return
        began_s = self._active_since_s.pop(cause, None)
        if began_s is not None:
            self.record(cause, began_s, now_s)

    def active_s(self, cause: DelayCause, now_s: float) -> float:
        """Return for how long a cause has been active; 0 if it is not."""
        return now_s - self._active_since_s.get(cause, now_s)

    def main_cause(
        self, began_s: float, ended_s: float, local: bool
    ) -> tuple[DelayCause, float] | None:
        """Return the cause that covers most of this interval, and its seconds.

        Returns None if no cause covers enough. `local`: the request only read the local store.
        """
        covered: dict[DelayCause, float] = {}
        running = [
            _Interval(cause, since_s, ended_s) for cause, since_s in self._active_since_s.items()
        ]
        for cause, first_s, last_s in (*self._ended_intervals, *running):
            shared_s = min(last_s, ended_s) - max(first_s, began_s)
            if shared_s > 0 and (not local or cause in _LOCAL_CAUSES):
                covered[cause] = covered.get(cause, 0.0) + shared_s
        if not covered:
            return None
        cause = max(covered, key=covered.__getitem__)
        share_s = covered[cause]
        return (cause, share_s) if share_s >= _MIN_SHARE * (ended_s - began_s) else None


DURATION_BOUNDS_S: Final = exponential_buckets(0.001, 14)
"""Histogram buckets for proposals, syncs and snapshots, as in etcd 2.3."""
LAG_BOUNDS_S: Final = exponential_buckets(0.0005, 13)
BATCH_BOUNDS: Final = exponential_buckets(1, 11)


class Probe(NamedTuple):
    """The outcome of the last probe of another member."""

    round_trip_s: float
    ahead_s: float | None
    """How far the member's clock is ahead of ours; None if the probe was too slow to tell."""


class DiskSpace(NamedTuple):
    """The space of one file system."""

    free_bytes: int
    size_bytes: int


_log = logger("etcdserver")
_wal_log = logger("wal")
_file_log = logger("fileutil")


def warn_of_slow_receiver(slow: SlowReceiver) -> None:
    """Log that a member or observer cannot catch up, and what helps."""
    _log.warning(
        "%s cannot catch up: it receives the log more slowly than clients write, and is %d MB"
        " behind%s; give it a faster link or disk, or reduce the writes",
        "an observer" if slow.member is None else f"member {slow.member:x}",
        slow.lag_bytes // 10**6,
        ", so it needs another snapshot" if slow.dropped else "",
    )


class Metrics:
    """The counters of one member; also the `StorageListener` of its Ready loop."""

    def __init__(self, clock: Clock, tick_ms: int) -> None:
        self._clock = clock
        self._tick_s = tick_ms / 1000
        self._heartbeat_warning_s = self._sync_warning_s = float("-inf")
        self._pending_warning_s = float("-inf")
        self.delays = Delays()
        self.started_s = self.now_s()
        # The log.
        self.wal_syncs = Histogram(DURATION_BOUNDS_S)
        self.wal_last_index = 0
        self.batch_entries = Histogram(BATCH_BOUNDS)
        # Snapshots.
        self.snapshot_saves = Histogram(DURATION_BOUNDS_S)
        self.snapshot_encoding = Histogram(DURATION_BOUNDS_S)
        self.snapshots_failed = self.snapshots_received = 0
        self.slow_receivers = 0
        # The process.
        self.loop_lag = Histogram(LAG_BOUNDS_S)
        self.loop_lag_max_s = 0.0
        self.gc_pauses = Histogram(LAG_BOUNDS_S)
        self.descriptors = 0
        self.disk_space: dict[str, DiskSpace] = {}  # by "wal" and "snap"
        # Other members.
        self.probes: dict[int, Probe] = {}
        self.received_bytes: dict[int, int] = {}
        self.observers = 0  # observers that follow this member
        # Consensus.
        self.leader_changes = 0
        # This is a copy of the Raft core's count of leadership transfers due to a slow disk. It is
        # exported as a metric, and each increase is logged.
        self.disk_transfers = 0
        self._leader = 0
        # The comparison of the members' data.
        self.checks = self.check_failures = 0
        self.check_index = 0
        self.disk_full_errors = 0  # while saving local snapshots

    def now_s(self) -> float:
        """Return the monotonic time in seconds; all times in this module use it."""
        return self._clock.monotonic_ns() / 1e9

    # --- events of the Ready loop --------------------------------------------------------

    def saving(self, persist: Persist) -> None:
        self.delays.set(DelayCause.DISK, True, self.now_s())

    def saved(self, persist: Persist, took_s: float) -> None:
        entries = persist.entries
        self.wal_syncs.observe(took_s)
        if entries:
            self.batch_entries.observe(len(entries))
            self.wal_last_index = entries[-1].index
        now_s = self.now_s()
        self.delays.set(DelayCause.DISK, False, now_s)
        if took_s >= SLOW_SYNC_S and now_s - self._sync_warning_s >= 1:
            self._sync_warning_s = now_s
            _wal_log.warning("sync duration of %.3fs, expected less than %gs", took_s, SLOW_SYNC_S)
        if persist.snapshot is not None:
            _log.info("installed the leader's snapshot at index %d", persist.snapshot.index)

    def pending_sync_s(self) -> float:
        """Return the age of the unfinished sync; 0 if there is none, or if it waits for space."""
        now_s = self.now_s()
        if self.delays.active_s(DelayCause.DISK_FULL, now_s):
            return 0.0
        return self.delays.active_s(DelayCause.DISK, now_s)

    def record_disk_state(self, disk_transfers: int) -> None:
        """Warn of a sync that has not returned, and of a leadership transfer that it has caused."""
        pending_s, now_s = self.pending_sync_s(), self.now_s()
        if pending_s >= SLOW_SYNC_S and now_s - self._pending_warning_s >= PENDING_SYNC_WARNING_S:
            self._pending_warning_s = now_s
            _wal_log.warning(
                "sync pending for %.1fs: the disk is slow or hangs, and writes through this member"
                " wait for it",
                pending_s,
            )
        if disk_transfers > self.disk_transfers:
            self.disk_transfers = disk_transfers
            _log.warning("transferring leadership: this disk is far slower than the followers'")

    def disk_full(self, error: DiskFull | None) -> None:
        self.delays.set(DelayCause.DISK_FULL, error is not None, self.now_s())
        if error is None:
            _log.info("disk space is available again; accepting writes")
        else:
            _log.error("%s; rejecting writes until there is space", error)

    def snapshot_saved(self, meta: SnapshotMeta, took_s: float, encoding_s: float) -> None:
        self.snapshot_encoding.observe(encoding_s)
        self.snapshot_saves.observe(took_s)
        _log.info("saved snapshot at index %d", meta.index)

    def snapshot_deferred(self, error: SnapshotError, *, again: bool) -> None:
        self.snapshots_failed += 1
        self.disk_full_errors += isinstance(error, DiskFull)
        if not again:
            until = "there is space" if isinstance(error, DiskFull) else "it succeeds"
            _log.error("cannot save a snapshot: %s; retrying until %s", error, until)

    def log_unreadable(self, reason: str) -> None:
        _wal_log.error(
            "cannot read old entries for a member or observer that is catching up: %s;"
            " taking a snapshot instead. Check this disk",
            reason,
        )

    def purged(self, paths: list[str]) -> None:
        for path in paths:
            _file_log.info("purged file %s successfully", path)

    def purge_deferred(self, error: DiskFull) -> None:
        _file_log.warning("cannot remove old files: %s; retrying", error)

    # --- events of the driver ------------------------------------------------------------

    def record_slow_receiver(self, slow: SlowReceiver) -> None:
        """Count and log a member or observer that cannot catch up."""
        self.slow_receivers += 1
        warn_of_slow_receiver(slow)

    def record_apply_backlog(self, backlog: bool) -> None:
        """Record whether committed entries remain unapplied after a batch of work."""
        self.delays.set(DelayCause.APPLY, backlog, self.now_s())

    def record_leader(self, leader: int) -> None:
        """Record the current leader, 0 for none; calls may repeat."""
        self.delays.set(DelayCause.LEADER, not leader, self.now_s())
        if leader and leader != self._leader:
            self._leader = leader
            self.leader_changes += 1

    def record_starting(self, active: bool) -> None:
        """Record whether requests are still held back after a start; calls may repeat."""
        self.delays.set(DelayCause.START, active, self.now_s())

    def record_tick(self, lag_s: float, heartbeats: bool) -> None:
        """Record the lag of a tick; `heartbeats`: followers wait for what the tick sends."""
        self.loop_lag.observe(lag_s)
        self.loop_lag_max_s = max(self.loop_lag_max_s, lag_s)
        if lag_s < MIN_DELAY_S:
            return
        now_s = self.now_s()
        self.delays.record(DelayCause.LOOP, now_s - lag_s, now_s)
        if heartbeats and lag_s > self._tick_s and now_s - self._heartbeat_warning_s >= 1:
            self._heartbeat_warning_s = now_s
            exceeded_ms = (lag_s - self._tick_s) * 1000
            _log.warning(
                "failed to send out heartbeat on time (deadline exceeded for %dms)", exceeded_ms
            )
            _log.warning("server is likely overloaded")
