"""The snapshots of one replica: the one that it is writing, and those that it has received.

`retention.py` decides when the log is long enough for a snapshot. The Ready loop writes it.

Invariant: at most one local snapshot is being written, and its frozen view is closed when it ends.
"""

from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, NamedTuple, Protocol

from kvraft.core.raft.entry import SnapshotMeta
from kvraft.core.replica import limits
from kvraft.core.store.limits import SNAPSHOT_CHUNK_NODES

if TYPE_CHECKING:
    from kvraft.core.raft.core import RaftCore
    from kvraft.core.raft.message import InstallSnapshot
    from kvraft.core.raft.ready import Persist
    from kvraft.core.replica.machine_wait import MachineWait
    from kvraft.core.replica.reads import Readiness
    from kvraft.core.replica.retention import LogRetention
    from kvraft.core.store.snapshot import SnapshotView
    from kvraft.core.store.store import Store


class SnapshotJob(NamedTuple):
    """A snapshot to be written: its position in the log, and its chunks."""

    meta: SnapshotMeta
    chunks: Iterator[bytes]


class AppliedState(Protocol):
    """The part of `Replica` that a snapshot captures; it is documented there."""

    store: Store
    applied_index: int
    applied_term: int
    readiness: Readiness
    machine_wait: MachineWait


class Snapshots:
    """Tracks the snapshots that are not yet durable, or not yet installed."""

    def __init__(
        self, replica: AppliedState, core: RaftCore, retention: LogRetention, keep_entries: int
    ) -> None:
        """`keep_entries`: how many entries before a snapshot are kept for lagging followers."""
        self.is_running = False  # a local snapshot is being written
        self._replica = replica
        self._core = core
        self._retention = retention
        self._keep_entries = keep_entries
        # `_view` is the frozen view of the store that the running snapshot reads, if any.
        self._view: SnapshotView | None = None
        self._received: dict[SnapshotMeta, Store] = {}  # not installed yet
        # `held` is the log write that adopts a received snapshot. It waits here until that snapshot
        # can be installed; see `_may_install`.
        self.held: Persist | None = None
        self.count_v3_calls: Callable[[], int] | None = None  # counts the store's v3 readers

    # --- local snapshots ------------------------------------------------------------------

    def is_due(self) -> bool:
        """True if a snapshot should begin now."""
        if self.is_running or self._replica.readiness.is_loading or self.held is not None:
            return False
        store = self._replica.store
        records = 0 if store.v3 is None else store.v3.keyspace.record_count
        keys = store.count_nodes() + records * limits.V3_RECORD_WEIGHT
        return self._retention.snapshot_due(keys)

    def begin(self) -> SnapshotJob:
        """Open a frozen view of the store; its chunks may be read later."""
        replica = self._replica
        self.is_running = True
        self._view = view = replica.store.snapshot()
        meta = SnapshotMeta(replica.applied_index, replica.applied_term, self._core.membership)
        return SnapshotJob(meta, self._retention.counted(view.chunks(SNAPSHOT_CHUNK_NODES)))

    def offer(self, meta: SnapshotMeta | None) -> None:
        """Let the running snapshot be sent while it is written; None once the writing has ended."""
        self._core.set_snapshot_unfinished(meta)

    def done(self, meta: SnapshotMeta) -> None:
        """Record that a snapshot is durable, and compact the log."""
        self._end()
        self._retention.snapshot_taken(meta, self._keep_entries)

    def failed(self) -> None:
        """Record that the snapshot could not be written; another one is due at once."""
        self._end()

    def _end(self) -> None:
        self.is_running = False
        self._retention.snapshot_ended()
        # The view is still open if no chunk was read, and would keep old nodes alive.
        if self._view is not None:
            self._view.close()
            self._view = None

    # --- received snapshots ---------------------------------------------------------------

    def receive(self, message: InstallSnapshot, store: Store) -> None:
        """Pass a leader's snapshot to the Raft core, and keep its store if the core accepts it."""
        if self._replica.readiness.is_loading:
            # Another snapshot is being loaded. The leader resends this snapshot if it is needed.
            return
        applied = self._replica.applied_index
        self._received = {meta: s for meta, s in self._received.items() if meta.index > applied}
        if len(self._received) < limits.MAX_INCOMING_SNAPSHOTS:
            self._received[message.meta] = store
            self._core.step(message)
            if self._core.installing != message.meta:
                # The core will not install the snapshot: it is from an old term or is not needed.
                del self._received[message.meta]

    def receive_stored(self, message: InstallSnapshot) -> bool:
        """Pass a leader's snapshot that is only on the disk to the Raft core.

        If the result is True, clients are no longer served. The driver may then call `free_keys`,
        and must call `loaded`.
        """
        # Test a local variable. If the attribute were tested, mypyc would assume that it is still
        # None after `step`.
        previous = self._core.installing
        if previous is not None:
            # Another snapshot is being installed. The leader resends this snapshot if it is needed.
            return False
        self._received.clear()
        self._core.step(message)
        is_accepted = self._replica.readiness.is_loading = self._core.installing == message.meta
        return is_accepted

    def hold(self, persist: Persist) -> bool:
        """Keep the write that adopts a snapshot, if that must wait; False for any other write."""
        if persist.snapshot is None or self._may_install():
            return False
        self.held = persist
        return True

    def _may_install(self) -> bool:
        """True once the snapshot is in memory and the machine's open snapshots are detached."""
        replica = self._replica
        is_detached = replica.machine_wait.step(replica.store.machine_snapshots)
        return is_detached and (bool(self._received) or not replica.readiness.is_loading)

    def loaded(self, meta: SnapshotMeta, store: Store) -> None:
        """Keep the store of the snapshot that `receive_stored` has accepted."""
        self._received[meta] = store

    def take_loaded(self) -> Persist | None:
        """Return the write that `hold` has kept, once its snapshot can be installed."""
        if not self._may_install():
            return None
        held, self.held = self.held, None
        return held

    def take_received(self, meta: SnapshotMeta) -> Store:
        """Return the store of a received snapshot that is now durable."""
        return self._received.pop(meta)

    def installed(self, meta: SnapshotMeta) -> None:
        """Record that the replica's store was replaced by that of this snapshot."""
        self._retention.snapshot_restored(meta.index, self._replica.store.restored_bytes)
        self._replica.readiness.is_loading = False
