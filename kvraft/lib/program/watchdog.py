"""Aborts a daemon that spins, so that any supervisor can restart it.

Only the CPU time of the watched thread counts. So a process survives SIGSTOP, a suspend, a hung
disk and the work of other threads, and a thread that is blocked forever is not detected.

Never use this in a process that belongs to an application.
"""

from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from typing import Any, Final
lazy import asyncio
lazy from asyncio import Future

lazy from kvraft.lib.system import cpu_timer

# The member's WatchdogSec, so that this ends no process that systemd would let live.
LOOP_CPU_LIMIT_S: Final = 30
# The event loop resets the CPU timer at this interval. That is a small part of the CPU limit, and
# adds little load to an idle process.
RESET_INTERVAL_S: Final = 1.0


@contextmanager
def cpu_limit(limit_s: float, subject: str) -> Iterator[Callable[[], None]]:
    """Abort the process if this thread uses that much CPU time inside the block.

    Yields a function that resets the count. Does nothing on a system without CPU timers.
    """
    timer = None
    # Python may be built without ctypes, and a sandbox may forbid timers.
    with suppress(ImportError, OSError, ValueError):
        if cpu_timer.SUPPORTED:
            timer = cpu_timer.AbortTimer(
                f"kvraft watchdog: {subject} is hung after {limit_s} s of CPU time, exiting"
            )
    if timer is None:
        yield lambda: None
        return
    with closing(timer):
        timer.arm(limit_s)
        yield lambda: timer.arm(limit_s)


async def watch_loop(until: Future[Any] | None = None) -> None:
    """Abort the process if the running loop spins in one iteration; by default until canceled."""
    loop = asyncio.get_running_loop()
    timer: asyncio.TimerHandle

    # A task would need several iterations to wake up, and their CPU times would add up.
    def reset_regularly() -> None:
        nonlocal timer
        reset()
        timer = loop.call_later(RESET_INTERVAL_S, reset_regularly)

    with cpu_limit(LOOP_CPU_LIMIT_S, "the event loop") as reset:
        timer = loop.call_later(RESET_INTERVAL_S, reset_regularly)
        try:
            await asyncio.wait((until or loop.create_future(),))
        finally:
            timer.cancel()
