"""Loads a received snapshot that does not fit in memory beside the member's store.

    receive: validate, write to disk -> Raft accepts it -> stop serving -> free the keys -> load

Raft keeps running, but the replica holds back the log write that adopts the snapshot. So the data
directory keeps the old state until the new one is in memory, and a crash loses nothing. Meanwhile
v2 requests wait as after a start, and v3 calls fail with UNAVAILABLE. An embedded member never
does this, because its application reads the store directly.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

from kvraft.core.store.errors import CorruptSnapshot
from kvraft.core.store.limits import RECLAIM_SLICE_NODES
from kvraft.core.store.snapshot import Restorer
from kvraft.core.store.store import Store
from kvraft.lib.program import memory
from kvraft.lib.program.logs import DedupLogger, logger
from kvraft.server.transport.snapshot import read_chunks

if TYPE_CHECKING:
    from kvraft.core.raft.entry import SnapshotMeta
    from kvraft.core.replica.replica import Replica
    from kvraft.core.storage import Storage
    from kvraft.server.runtime.disk_queue import DiskQueue

MAX_MEMORY_RATIO: Final = 0.8  # of the limit; a large directory's table grows in one step
MIN_STORE_RATIO: Final = 0.05  # of the limit; freeing a smaller store would not help
READERS_POLL_S: Final = 0.02  # v3 calls end within a second, and local snapshots within seconds
IDLE_BYTES: Final = 50_000_000  # what a process without keys uses
MAX_OVERHEAD: Final = 2  # tiny keys with TTLs take this multiple of what the quota counts
ROOM_CHECK_S: Final = 5  # a store grows by a few percent of its limit in that time

_log = logger("etcdserver")


class SnapshotLoader:
    """Replaces the store of one replica by a snapshot on its disk."""

    def __init__(self, replica: Replica, storage: Storage, disk: DiskQueue) -> None:
        self._replica = replica
        self._storage = storage
        self._disk = disk

    @property
    def is_loading(self) -> bool:
        """True from the moment that Raft accepts the snapshot until it is installed."""
        return self._replica.readiness.is_loading

    def must_free_store(self) -> bool:
        """True if no more of an incoming snapshot fits beside the store."""
        limit_bytes = self._replica.settings.memory_limit_bytes
        return (
            0 < MIN_STORE_RATIO * limit_bytes < _size_bytes(self._replica.store)
            and memory.nearest_limit().ratio > MAX_MEMORY_RATIO
        )

    async def load(self, meta: SnapshotMeta) -> None:
        """Load the snapshot that the replica awaits. Raises StorageError."""
        replica = self._replica
        _log.warning(
            "the snapshot at index %d does not fit in memory beside the current keys; "
            "serving no clients until it has replaced them",
            meta.index,
        )
        while self._disconnect_readers():  # noqa: ASYNC110
            await asyncio.sleep(READERS_POLL_S)
        replica.store = replica.store.without_keys()
        await free_replaced(replica.store)
        restorer = Restorer()
        try:
            async for chunk in read_chunks(self._disk.run, self._storage.read_snapshot(meta)):
                restorer.feed(chunk)
            replica.snapshots.loaded(meta, Store(restorer.finish()))
        except CorruptSnapshot as error:
            raise self._storage.unreadable(meta, str(error)) from error
        _log.info("loaded the snapshot at index %d", meta.index)
        replica.wake()

    def _disconnect_readers(self) -> bool:
        """End the backups and listings that keep the keys in memory; True if any reader is left."""
        views = self._replica.store.views
        for view in views.all_open():
            evict, view.on_evict = view.on_evict, None
            if evict is not None:
                evict()
        count_calls = self._replica.snapshots.count_v3_calls
        return views.any_open() or (count_calls is not None and count_calls() > 0)


async def warn_without_room(replica: Replica) -> None:
    """Warn while a second copy of the store would not fit; an observer loads snapshots that way."""
    warnings = DedupLogger(_log)
    while True:
        usage = memory.nearest_limit()
        copy_bytes = min(usage.used_bytes - IDLE_BYTES, MAX_OVERHEAD * _size_bytes(replica.store))
        if 0 < usage.limit_bytes < usage.used_bytes + copy_bytes:
            warnings.update(
                f"the {usage.name} has no room for a snapshot beside the keys, so this observer "
                "may run out of memory if it falls behind; raise the limit"
            )
        else:
            warnings.update()
        await asyncio.sleep(ROOM_CHECK_S)


def _size_bytes(store: Store) -> int:
    v3_bytes = 0 if store.v3 is None else store.v3.size_bytes
    return store.keys_bytes + store.history.size_bytes + v3_bytes


async def free_replaced(store: Store) -> None:
    """Free what a store has taken over, one slice per event loop iteration."""
    while store.reclaim(RECLAIM_SLICE_NODES):  # noqa: ASYNC110
        await asyncio.sleep(0)
