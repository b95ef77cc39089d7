"""A deadline for polling loops, and the cancellation of background tasks."""

import asyncio
import time
from collections.abc import Callable, Sequence
from typing import Final

from jepsen_like.base import Violation

POLL_S: Final = 0.02


class Deadline:
    """How long a condition may be polled."""

    def __init__(self, limit_s: float, pause_s: float = POLL_S) -> None:
        self._limit_s = limit_s
        self._pause_s = pause_s
        self._until_s = time.monotonic() + limit_s

    async def wait(self, what: str | Callable[[], str]) -> None:
        """Pause before the next poll. Raises Violation if the time is up."""
        if time.monotonic() > self._until_s:
            text = what if isinstance(what, str) else what()
            raise Violation(f"for {self._limit_s:.0f} s: {text}")
        await asyncio.sleep(self._pause_s)


async def end_tasks(tasks: Sequence[asyncio.Task[None]]) -> list[Exception]:
    """Cancel tasks, and wait until all have ended; returns the errors of those that had failed."""
    for task in tasks:
        task.cancel()
    outcomes = await asyncio.gather(*tasks, return_exceptions=True)
    return [outcome for outcome in outcomes if isinstance(outcome, Exception)]
