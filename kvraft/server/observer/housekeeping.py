"""Background work on the store that members and observers share."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING

from kvraft.core.store.limits import RECLAIM_SLICE_NODES

if TYPE_CHECKING:
    from kvraft.core.replica.replica import Replica


async def reclaim_regularly(replica: Replica, on_fatal: Callable[[BaseException], None]) -> None:
    """Free removed directories and replaced stores, one slice per event loop iteration."""
    try:
        while True:
            more = replica.store.reclaim(RECLAIM_SLICE_NODES)
            await asyncio.sleep(0 if more else replica.settings.tick_ms / 1000)
    except Exception as error:
        on_fatal(error)
