"""Loads a received snapshot that does not fit in memory beside the member's store.

    receive: validate, write to disk -> Raft accepts it -> stop serving -> free the keys -> load

Raft keeps running, but the replica holds back the log write that adopts the snapshot. So the data
directory keeps the old state until the new one is in memory, and a crash loses nothing. Meanwhile
v2 requests wait as after a start, and v3 calls fail with UNAVAILABLE. An embedded member never
does this, because its application reads the store directly.
"""

import asyncio
from typing import Final

from kvraft.core.store.errors import CorruptSnapshot
from kvraft.core.store.limits import RECLAIM_SLICE_NODES
from kvraft.core.store.snapshot import Restorer
from kvraft.core.store.store import Store
from kvraft.errors import Corrupt, StorageError
from kvraft.lib.program import memory
from kvraft.lib.program.logs import DedupLogger, logger
from kvraft.server.transport.snapshot import read_chunks
lazy from kvraft.core.raft.entry import SnapshotMeta
lazy from kvraft.core.replica.replica import Replica
lazy from kvraft.core.storage import Storage
lazy from kvraft.server.runtime.disk_queue import DiskQueue

# An incoming snapshot is assumed not to fit beside the store once this share of the memory limit is
# in use. The rest is a reserve, because a large directory's hash table grows in one step.
MAX_MEMORY_RATIO: Final = 0.8
# The current store is freed to make room for an incoming snapshot only if it exceeds this share of
# the memory limit. Freeing a smaller store would gain too little memory.
MIN_STORE_RATIO: Final = 0.05
# If memory use was already high when the transfer began, the snapshot may still take this share of
# the memory that was free.
MAX_GROWTH_RATIO: Final = 0.1
IDLE_BYTES: Final = 50_000_000  # what a process without keys uses
# A store is assumed to take at most this multiple of its `size_bytes` in memory. Tiny keys with
# TTLs reach that.
MAX_OVERHEAD: Final = 2
# An observer checks at this interval whether a snapshot would fit in memory beside its store. A
# store usually grows little in this time.
ROOM_CHECK_S: Final = 5

_log = logger("etcdserver")


class SnapshotLoader:
    """Replaces the store of one replica by a snapshot on its disk."""

    def __init__(self, replica: Replica, storage: Storage, disk: DiskQueue) -> None:
        self._replica = replica
        self._storage = storage
        self._disk = disk
        self._max_ratio = MAX_MEMORY_RATIO

    @property
    def is_loading(self) -> bool:
        """True from the moment that Raft accepts the snapshot until it is installed."""
        return self._replica.readiness.is_loading

    def begin_transfer(self) -> None:
        """Note the memory that is in use before an incoming snapshot takes any.

        Part of it may be free for reuse. So a high ratio alone does not prove a lack of room.
        """
        ratio = _used_ratio() if self._replica.settings.memory_limit_bytes else 0
        self._max_ratio = max(MAX_MEMORY_RATIO, ratio + MAX_GROWTH_RATIO * (1 - ratio))

    def must_free_store(self) -> bool:
        """True if no more of the incoming snapshot fits beside the store."""
        limit_bytes = self._replica.settings.memory_limit_bytes
        return (
            0 < MIN_STORE_RATIO * limit_bytes < self._replica.store.size_bytes
            and _used_ratio() > self._max_ratio
        )

    async def load(self, meta: SnapshotMeta) -> None:
        """Load the snapshot that the replica awaits. Raises StorageError."""
        replica = self._replica
        _log.warning(
            "the snapshot at index %d does not fit in memory beside the current keys; "
            "serving no clients until it has replaced them",
            meta.index,
        )
        replaced = asyncio.Event()
        replica.free_keys(replaced.set)
        await replaced.wait()
        await free_replaced(replica.store)
        restorer = Restorer()
        try:
            async for chunk in read_chunks(self._disk.run, self._storage.read_snapshot(meta)):
                restorer.feed(chunk)
            replica.snapshots.loaded(meta, Store(restorer.finish()))
        except (Corrupt, CorruptSnapshot) as error:
            # The usual advice would discard a data directory that is intact.
            reason = f"{error.path}: {error.reason}" if isinstance(error, Corrupt) else error
            raise StorageError(
                f"cannot load the snapshot at index {meta.index} from the disk ({reason}); the "
                "previous data is unchanged, so check the disk, and restart the member"
            ) from error
        _log.info("loaded the snapshot at index %d", meta.index)
        replica.wake()


def _used_ratio() -> float:
    return max(memory.nearest_limit().ratio, memory.machine_ratio())


async def warn_without_room(replica: Replica) -> None:
    """Warn while a second copy of the store would not fit; an observer loads snapshots that way."""
    warnings = DedupLogger(_log)
    while True:
        usage = memory.nearest_limit()
        copy_bytes = min(usage.used_bytes - IDLE_BYTES, MAX_OVERHEAD * replica.store.size_bytes)
        if 0 < usage.limit_bytes < usage.used_bytes + copy_bytes:
            warnings.update(
                f"the {usage.name} has no room for a snapshot beside the keys, so this observer "
                "may run out of memory if it falls behind; raise the limit"
            )
        else:
            warnings.update()
        await asyncio.sleep(ROOM_CHECK_S)


async def free_replaced(store: Store) -> None:
    """Free what a store has taken over, one slice per event loop iteration."""
    while store.reclaim(RECLAIM_SLICE_NODES):  # noqa: ASYNC110
        await asyncio.sleep(0)
