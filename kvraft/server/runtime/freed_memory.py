"""Returns memory to the system after a store has shrunk, or a snapshot has replaced it.

A store of a steady size reuses what it frees, so it is left alone. `lifecycle.py` runs this for
members and observers; an application that embeds a member keeps control of its own heap.
"""

import asyncio
from collections.abc import Iterator
from time import monotonic
from typing import Final

from kvraft.core.store.repack import repack_values
from kvraft.lib.program import memory
lazy from kvraft.core.replica.replica import Replica
lazy from kvraft.core.store.store import Store

# Memory is returned only once this much was freed. Less is not worth a pass over the heap.
MIN_FREED_BYTES: Final = 8_000_000
# A pass takes longer in a larger store, so it waits until this share of the size has been freed.
RELEASE_RATIO: Final = 1 / 16
# Values are copied to close the gaps between them only once the freed memory reaches this share of
# the remaining store's size. So at most about four bytes are copied for each deleted byte.
REPACK_RATIO: Final = 1 / 4
# Values are copied only while the process uses more than this share of its memory limit. Below
# that, the gaps are too small to endanger the process, so closing them is not worth the copying.
REPACK_MEMORY_RATIO: Final = 1 / 4
# The store's size is checked once in this many ticks. The store may take a tick to begin freeing
# removed data, so the interval must be longer than that.
CHECK_TICKS: Final = 5
# A pass over the heap yields to the event loop after this much time.
SLICE_S: Final = 0.002


class FreedMemory:
    """Tracks how far a store has shrunk since it was last due."""

    def __init__(self, store: Store, min_ratio: float) -> None:
        self._min_ratio = min_ratio
        # The `views` object identifies the store without keeping the store in memory.
        self._views = store.views
        self._peak_bytes = self._last_bytes = store.size_bytes

    def is_due(self, store: Store) -> bool:
        """True once, when much was removed and the store has finished freeing it."""
        # The store may not have begun to free what was removed since the last check.
        held_bytes = max(self._last_bytes, store.size_bytes)
        if store.views is not self._views:
            self._views, held_bytes = store.views, self._last_bytes + store.size_bytes
        self._peak_bytes, self._last_bytes = max(self._peak_bytes, held_bytes), store.size_bytes
        min_bytes = max(MIN_FREED_BYTES, held_bytes * self._min_ratio)
        if self._peak_bytes - held_bytes < min_bytes or _holds_removed_data(store):
            return False
        self._peak_bytes = held_bytes
        return True


def _holds_removed_data(store: Store) -> bool:
    if store.is_reclaiming or store.views.any_open():
        return True
    return store.v3 is not None and not store.v3.keyspace.is_trimmed(store.v3.keyspace.compacted)


async def release_regularly(replica: Replica) -> None:
    """Return the memory that this replica's store frees, until canceled."""
    release = FreedMemory(replica.store, RELEASE_RATIO)
    repack = FreedMemory(replica.store, REPACK_RATIO)
    repack_above_bytes = REPACK_MEMORY_RATIO * replica.settings.memory_limit_bytes
    while True:
        await asyncio.sleep(CHECK_TICKS * replica.settings.tick_ms / 1000)
        must_repack = repack.is_due(replica.store) and memory.resident_bytes() > repack_above_bytes
        if release.is_due(replica.store) or must_repack:
            if must_repack:
                await _run_in_slices(repack_values(replica.store), replica)
            await _run_in_slices(memory.release_free_pages(), replica)


async def _run_in_slices(steps: Iterator[None], replica: Replica) -> None:
    """Run the steps to their end, unless a snapshot replaces the store."""
    store, pause_at_s = replica.store, monotonic() + SLICE_S
    for _ in steps:
        if monotonic() >= pause_at_s:
            await asyncio.sleep(0)
            if replica.store is not store:
                return
            pause_at_s = monotonic() + SLICE_S
