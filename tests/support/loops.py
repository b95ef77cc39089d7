"""The event loops that tests run on, asyncio's and uvloop's, and how tests wait on them."""

import asyncio
import linecache
import time
from collections.abc import Callable
from typing import Final

import pytest

try:
    import uvloop
except ImportError:
    uvloop = None

LOOPS: Final[dict[str, Callable[[], asyncio.AbstractEventLoop]]] = {
    "asyncio": asyncio.new_event_loop,
    **({"uvloop": uvloop.new_event_loop} if uvloop is not None else {}),
}

each_loop: Final = pytest.mark.asyncio(loop_factories=list(LOOPS))
"""Runs a coroutine function as a test, on each of the loops."""

TIMEOUT_S: Final = 60.0  # on a busy machine


class LoopClock:
    """In place of `running_member.SystemClock`, it makes a member follow virtual time."""

    wall_ns = staticmethod(time.time_ns)

    def monotonic_ns(self) -> int:
        return int(asyncio.get_running_loop().time() * 1e9)


async def until(reached: Callable[[], object]) -> None:
    """Poll until a condition holds; for conditions that have no event to wait for."""
    async with asyncio.timeout(TIMEOUT_S):
        while not reached():  # noqa: ASYNC110 - there is no event to wait for
            await asyncio.sleep(0.001)


def forget_where_things_were_made() -> None:
    """Disable debug mode's creation tracebacks, which took 25% of the time of asynchronous tests.

    `get_debug` returns False, so futures, tasks and handles do not record where they were created.
    The loop reads its own flag and keeps its checks: calls from the wrong thread, slow callbacks,
    coroutines used as callbacks, and the origin of coroutines that are never awaited. uvloop's
    handles still record a traceback, so `linecache` is kept from checking each file for changes.
    """
    asyncio.BaseEventLoop.get_debug = lambda loop: False
    if uvloop is not None:
        uvloop.Loop.get_debug = lambda loop: False
    linecache.checkcache = lambda filename=None: None
