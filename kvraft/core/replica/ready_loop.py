"""The Ready loop: the order of a member's work, defined once: send, persist, apply, respond.

`ReadyLoop` drives one replica and has no event loop, clock or thread of its own. The server gives
it an event loop and a disk, the simulator virtual time. After calling one of its methods or
callbacks, the driver calls `work`: everything that arrived in one event loop iteration then shares
one log write, one frame per peer and one sync. The next batch forms while a sync runs.

An exception stops the member: it means a broken invariant or an untrustworthy disk. A full disk is
neither. The write is retried until there is space, the replica rejects new writes, and a leader
transfers leadership; snapshots and purges are deferred. Snapshots are also deferred while an
application's state machine cannot produce a restorable one.

Invariants:
  - A frame that promises durability is sent only after the disk has confirmed it.
  - An entry is applied, and its client gets a response, only if it is committed and durable here.
    Only a lease renewal may get its response as soon as it is committed (see `lookahead.py`).
  - At most one batch is being written to the log.
  - Old log segments and snapshots are kept until what replaces them is durable.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final, Protocol

from kvraft.core.replica import limits
from kvraft.core.store.machine import MachineNotSaved
from kvraft.errors import Corrupt, DiskFull

if TYPE_CHECKING:
    from kvraft.core.raft.backlog import Backlog
    from kvraft.core.raft.entry import Entry, HardState, SnapshotMeta
    from kvraft.core.raft.ready import Persist
    from kvraft.core.replica.replica import Frame
    from kvraft.core.replica.snapshots import SnapshotJob
    from kvraft.core.storage import Storage
    from kvraft.core.storage.datadir import SnapshotWriter

type DiskJob = Callable[[], Any]
type JobDone = Callable[[Any, BaseException | None], None]
type SnapshotError = DiskFull | MachineNotSaved
"""Why a snapshot failed. The whole log is kept, and the snapshot is retried later."""

MAX_READY_PER_ITERATION: Final = 8
"""Passes before other callbacks may run; each applies at most MAX_APPLY_ENTRIES."""
MAX_COMMIT_SAVE_DELAY_S: Final = 10.0
"""Two of the slowest syncs with which a write does not time out; a longer one was a hang."""


class Work:
    """The next work of the Ready loop, in the order of the arguments."""

    __slots__ = ("committed", "persist", "send")

    def __init__(self, send: list[Frame], persist: Persist | None, committed: list[Entry]) -> None:
        self.send = send
        self.persist = persist
        self.committed = committed


class SnapshotSource(Protocol):
    """The part of `Snapshots` that the loop drives; the methods are documented there."""

    def is_due(self) -> bool: ...
    def begin(self) -> SnapshotJob: ...
    def offer(self, meta: SnapshotMeta | None) -> None: ...
    def done(self, meta: SnapshotMeta) -> None: ...
    def failed(self) -> None: ...


class RetainedLog(Protocol):
    """The part of `LogRetention` that the loop drives; the methods are documented there."""

    def wanted_read(self) -> Backlog | None: ...
    def read_done(self, backlog: Backlog, entries: list[Entry] | None) -> bool: ...
    def retained_index(self) -> int | None: ...


class ReadySource(Protocol):
    """The part of `Replica` that the loop drives; the methods are documented there."""

    disk_full: bool

    @property
    def snapshots(self) -> SnapshotSource: ...
    @property
    def retention(self) -> RetainedLog: ...
    def begin_iteration(self) -> None: ...
    def is_waiting_for_machine(self) -> bool: ...
    def is_unchanged_since(self, index: int) -> bool: ...
    def take_work(self) -> Work | None: ...
    def apply(self, committed: list[Entry]) -> None: ...
    def persisted(self, persist: Persist) -> Sequence[Frame]: ...
    def transfer_leadership(self) -> None: ...


class Runtime(Protocol):
    """The timers, disk and network of the Ready loop."""

    def send(self, frames: list[Frame]) -> None:
        """Send frames to other members."""

    def write_log(self, job: DiskJob, finished: JobDone) -> None:
        """Run a blocking job after all earlier log jobs, then call `finished`."""

    def write_files(self, job: DiskJob, finished: JobDone) -> None:
        """As `write_log`, for snapshots, old files and reads; concurrent with the log jobs."""

    def later(self, seconds: float, call: Callable[[], None]) -> None:
        """Schedule `call` to run after `seconds`."""

    def now_s(self) -> float:
        """A monotonic clock for measurements; blocking jobs call it too."""


class StorageListener(Protocol):
    """Receives storage events for metrics and logs; correctness does not depend on it."""

    def saving(self, persist: Persist) -> None:
        """Report that a batch is about to be written to the log."""

    def saved(self, persist: Persist, took_s: float) -> None:
        """Report that a batch is durable."""

    def disk_full(self, error: DiskFull | None) -> None:
        """Report that writes are rejected from now on; with None, that they are accepted again."""

    def snapshot_saved(self, meta: SnapshotMeta, took_s: float, encoding_s: float) -> None:
        """Report that a snapshot is durable."""

    def snapshot_deferred(self, error: SnapshotError, *, again: bool) -> None:
        """Report a failed snapshot; `again`: the previous attempt failed too."""

    def log_unreadable(self, reason: str) -> None:
        """Report that entries cannot be read back; a snapshot replaces them."""

    def purged(self, paths: list[str]) -> None:
        """Report the old files that were removed."""

    def purge_deferred(self, error: DiskFull) -> None:
        """Report that old files cannot be removed yet; once, until a purge succeeds."""


class ReadyLoop:
    """Takes a replica's work and executes it in the order that makes acknowledgements durable."""

    def __init__(
        self,
        replica: ReadySource,
        storage: Storage,
        runtime: Runtime,
        listener: StorageListener,
        *,
        max_snapshots: int,
        max_wals: int,
    ) -> None:
        self._replica = replica
        self._snapshots = replica.snapshots
        self._retention = replica.retention
        self._storage = storage
        self._runtime = runtime
        self._listener = listener
        self._max_snapshots = max_snapshots
        self._max_wals = max_wals
        self._purge_deferred = False
        self._pending_purges = 0
        self._unsaved_hard_state: HardState | None = None
        # `_saved_state` is the last hard state that was passed to the log.
        self._saved_state: HardState | None = None
        self._commit_save_due_s = 0.0  # see `save_commit_index`
        # This is the delay before a failed snapshot is retried. It is 0 after a success.
        self._snapshot_backoff_s = 0.0

    def work(self) -> bool:
        """Do all available work. Returns True if some is left for another iteration."""
        replica = self._replica
        replica.begin_iteration()
        left = True
        for _ in range(MAX_READY_PER_ITERATION):
            work = replica.take_work()
            if work is None:
                left = False
                break

            if work.send:
                self._runtime.send(work.send)
            if work.persist is not None:
                self._persist(work.persist)
            if work.committed:
                replica.apply(work.committed)
            if replica.is_waiting_for_machine():
                # Each pass would read more of the state machine's snapshot, which may be slow.
                # Return to the event loop, so that heartbeats are not delayed.
                break

        if self._snapshots.is_due():
            self.take_snapshot()
        while (backlog := self._retention.wanted_read()) is not None:
            self._read_back(backlog)
        return left

    # --- the log ------------------------------------------------------------------------

    def _persist(self, persist: Persist) -> None:
        if not persist.sync:
            # A commit index alone need not be durable: it is written with the next batch, or with
            # the next tick.
            self._unsaved_hard_state = persist.hard_state or self._unsaved_hard_state
            self._persisted(persist)
            return
        self._saved_state = persist.hard_state or self._unsaved_hard_state or self._saved_state
        self._unsaved_hard_state = None
        self._listener.saving(persist)
        self._save(persist)

    def _save(self, persist: Persist) -> None:
        storage, now_s = self._storage, self._runtime.now_s
        state = self._saved_state

        def job() -> float:
            began_s = now_s()
            if persist.snapshot is not None:
                storage.adopt_received(persist.snapshot)
            storage.save(state, persist.entries, True)
            return now_s() - began_s

        self._runtime.write_log(job, partial(self._on_saved, persist))

    def _on_saved(
        self, persist: Persist, took_s: float | None, error: BaseException | None
    ) -> None:
        if isinstance(error, DiskFull):
            self._reject_writes(error)
            self._runtime.later(limits.DISK_FULL_RETRY_MS / 1000, partial(self._save, persist))
            return
        if error is not None:
            raise error
        assert took_s is not None, "a successful job returns its duration"
        self._listener.saved(persist, took_s)
        self._commit_save_due_s = self._runtime.now_s() + min(2 * took_s, MAX_COMMIT_SAVE_DELAY_S)
        if self._replica.disk_full:
            self._replica.disk_full = False
            self._listener.disk_full(None)
        self._persisted(persist)

    def _persisted(self, persist: Persist) -> None:
        frames = self._replica.persisted(persist)
        if frames:
            self._runtime.send(list(frames))

    def _reject_writes(self, error: DiskFull) -> None:
        if not self._replica.disk_full:
            self._replica.disk_full = True
            self._listener.disk_full(error)
        self._replica.transfer_leadership()

    def save_commit_index(self) -> None:
        """Write the commit index if no batch was written since the last tick; called on each tick.

        That is one sync when the writes pause. Without it, the tools that read the directory would
        not see the last write until there is another. Stamps that expired nothing need none. On a
        slow disk the pause must last for two syncs: the next write would have to wait for this one,
        and might time out.
        """
        state, saved = self._unsaved_hard_state, self._saved_state
        if state is None or self._runtime.now_s() < self._commit_save_due_s:
            return
        if saved is None or not self._replica.is_unchanged_since(saved.commit):
            self._unsaved_hard_state, self._saved_state = None, state
            self._runtime.write_log(
                partial(self._storage.save, state, [], True), _raise_unless_disk_full
            )

    def _read_back(self, backlog: Backlog) -> None:
        """Read evicted entries; not in the log's queue, where that would delay syncs."""
        read = backlog.start_read(self._storage.log_reader)
        self._runtime.write_files(read, partial(self._on_read_back, backlog))

    def _on_read_back(
        self, backlog: Backlog, entries: list[Entry] | None, error: BaseException | None
    ) -> None:
        if error is not None and not isinstance(error, Corrupt):
            raise error
        if not self._retention.read_done(backlog, entries):
            missing = f"entry {backlog.next_read} or a later one is missing"
            self._listener.log_unreadable(f"{error.path}: {error.reason}" if error else missing)

    # --- snapshots and old files ----------------------------------------------------------

    def take_snapshot(self) -> None:
        """Encode the current state, one chunk per iteration, and write it beside the log."""
        try:
            job = self._snapshots.begin()
        except MachineNotSaved as error:
            self._defer_snapshot(error)
        else:
            SnapshotTask(self._runtime, job, self._on_snapshot_done).begin(self._storage)
            # Let followers receive this snapshot while it is being written, unless the previous
            # attempt failed. This attempt would then probably fail too, and abort the transfer.
            if not self._snapshot_backoff_s:
                self._snapshots.offer(job.meta)

    def _on_snapshot_done(self, task: SnapshotTask, error: SnapshotError | None) -> None:
        self._snapshots.offer(None)
        if error is not None:
            self._defer_snapshot(error)
            return
        self._snapshot_backoff_s = 0.0
        self._snapshots.done(task.meta)
        self._listener.snapshot_saved(task.meta, task.took_s, task.encoding_s)
        self.purge()

    def _defer_snapshot(self, error: SnapshotError) -> None:
        """Schedule a retry with exponential backoff: each attempt reads the whole store."""
        self._listener.snapshot_deferred(error, again=bool(self._snapshot_backoff_s))
        longer_s = max(2 * self._snapshot_backoff_s, limits.SNAPSHOT_RETRY_S)
        self._snapshot_backoff_s = min(longer_s, limits.SNAPSHOT_MAX_RETRY_S)
        self._runtime.later(self._snapshot_backoff_s, self._snapshots.failed)

    def purge_regularly(self) -> None:
        """Remove old files now and every PURGE_INTERVAL_S."""
        # Skip the purge if another is pending, because purges would pile up on a hung disk.
        if not self._pending_purges:
            self.purge()
        self._runtime.later(limits.PURGE_INTERVAL_S, self.purge_regularly)

    def purge(self) -> None:
        """Remove old files; deferred on a full file system that needs space to remove them."""
        keep_after = self._retention.retained_index()
        purge = partial(self._storage.purge, self._max_snapshots, self._max_wals, keep_after)
        self._pending_purges += 1
        self._runtime.write_files(purge, self._on_purged)

    def _on_purged(self, paths: list[str] | None, error: BaseException | None) -> None:
        self._pending_purges -= 1
        if isinstance(error, DiskFull):
            if not self._purge_deferred:
                self._purge_deferred = True
                self._listener.purge_deferred(error)
            return
        if error is not None:
            raise error
        self._purge_deferred = False
        self._listener.purged(paths or [])


class SnapshotTask:
    """Writes one snapshot to disk, chunk by chunk."""

    def __init__(
        self,
        runtime: Runtime,
        job: SnapshotJob,
        on_done: Callable[[SnapshotTask, SnapshotError | None], None],
    ) -> None:
        """`on_done` is called when the snapshot is durable, or with the reason why it failed."""
        self.meta = job.meta
        self.took_s = self.encoding_s = 0.0
        self._runtime = runtime
        self._chunks = job.chunks
        self._on_snapshot_done = on_done
        self._began_s = runtime.now_s()

    def begin(self, storage: Storage) -> None:
        """Open the file; the callbacks drive all later steps."""
        self._runtime.write_files(partial(storage.snapshot_writer, self.meta), self._on_opened)

    def _on_opened(self, writer: SnapshotWriter | None, error: BaseException | None) -> None:
        if self._handle_error(error):
            return
        assert writer is not None, "a successful job returns a writer"
        self._writer = writer
        self._write_next_chunk(None, None)

    def _write_next_chunk(self, _: object, error: BaseException | None) -> None:
        if self._handle_error(error):
            return
        began_s = self._runtime.now_s()
        try:
            chunk = next(self._chunks, None)
        except MachineNotSaved as failure:
            self._runtime.write_files(self._writer.abort, partial(self._on_aborted, failure))
            return
        self.encoding_s += self._runtime.now_s() - began_s
        if chunk is None:
            self._runtime.write_files(self._writer.commit, self._on_committed)
        else:
            self._runtime.write_files(partial(self._writer.write, chunk), self._write_next_chunk)

    def _on_aborted(self, failure: SnapshotError, _: object, error: BaseException | None) -> None:
        if not self._handle_error(error):
            self._on_snapshot_done(self, failure)

    def _on_committed(self, _: object, error: BaseException | None) -> None:
        if not self._handle_error(error):
            self.took_s = self._runtime.now_s() - self._began_s
            self._on_snapshot_done(self, None)

    def _handle_error(self, error: BaseException | None) -> bool:
        if error is None:
            return False
        if not isinstance(error, DiskFull):
            raise error
        self._on_snapshot_done(self, error)
        return True


def _raise_unless_disk_full(_: object, error: BaseException | None) -> None:
    if error is not None and not isinstance(error, DiskFull):
        raise error
