"""The event loops that tests run on, asyncio's and uvloop's, and how tests wait on them."""

from __future__ import annotations

import asyncio
import linecache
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

PATIENCE_S: Final = 60.0  # on a busy machine


async def until(reached: Callable[[], object]) -> None:
    """Let the loop work until something is so that no event announces."""
    async with asyncio.timeout(PATIENCE_S):
        while not reached():  # noqa: ASYNC110 - there is no event to wait for
            await asyncio.sleep(0.001)


def forget_where_things_were_made() -> None:
    """Debug mode without its stacks, which took a quarter of the time of tests with an event loop.

    A loop that is asked says that it is not in debug mode: futures, tasks and handles then keep no
    stack of where they were made. What debug mode finds, the loop looks for by itself, and goes on
    to: calls from a wrong thread, callbacks that are coroutines or slow, and where a coroutine was
    made that nobody awaits. uvloop's handles keep their stack all the same. For it the disk is
    asked whether each file on it has changed, and none does.
    """
    asyncio.BaseEventLoop.get_debug = lambda loop: False
    if uvloop is not None:
        uvloop.Loop.get_debug = lambda loop: False
    linecache.checkcache = lambda filename=None: None
