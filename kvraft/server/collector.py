"""Frees the memory of members and observers in small portions, without holding up the event loop.

A full collection visits every object: with a million keys that is most of a second, several
election timeouts. The request path makes no reference cycles, so automatic collection is off;
young objects are collected in small portions between requests, and the survivors are moved out
of the collector's sight. Cycles that live longer than one portion are not freed; only rare paths
(connection set-up, errors) make any, and they are small.

Only a server process does this: a program that embeds a member keeps its own collector. Removed
directories are reclaimed in every process.
"""

from __future__ import annotations

import asyncio
import gc
from collections.abc import Callable
from time import monotonic
from typing import TYPE_CHECKING

from kvraft.server.limits import RECLAIM_SLICE_NODES

if TYPE_CHECKING:
    from kvraft.histogram import Histogram
    from kvraft.replica.replica import Replica

YOUNG_OBJECTS = 20_000
"""Collected at once: about 2 ms."""
CHECK_SECONDS = 0.05


async def reclaim_regularly(replica: Replica, on_fatal: Callable[[BaseException], None]) -> None:
    """Free removed directories and replaced stores, one slice per event loop iteration."""
    try:
        while True:
            more = replica.store.reclaim(RECLAIM_SLICE_NODES)
            await asyncio.sleep(0 if more else replica.settings.tick_ms / 1000)
    except Exception as error:
        on_fatal(error)


class Collector:
    """Collects young objects in place of the automatic collector."""

    def __init__(self, pauses: Histogram | None = None) -> None:
        """`pauses`: where the seconds of each collection are counted."""
        self._pauses = pauses
        self._handle: asyncio.TimerHandle | None = None

    def start(self) -> None:
        gc.collect()
        gc.freeze()
        gc.disable()
        self._schedule()

    def stop(self) -> None:
        if self._handle is not None:
            self._handle.cancel()
        gc.enable()

    def _schedule(self) -> None:
        self._handle = asyncio.get_running_loop().call_later(CHECK_SECONDS, self._check)

    def _check(self) -> None:
        if gc.get_count()[0] > YOUNG_OBJECTS:
            began_s = monotonic()
            gc.collect(0)
            gc.freeze()
            if self._pauses is not None:
                self._pauses.observe(monotonic() - began_s)
        self._schedule()
