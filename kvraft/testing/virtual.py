"""An event loop in virtual time, which jumps to the next timer whenever all tasks are waiting."""

import asyncio
import math
import selectors
from collections.abc import Coroutine
from typing import Any


class _Selector(selectors.DefaultSelector):
    """A selector that advances the loop's virtual time instead of blocking."""

    loop: VirtualLoop

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        ready: list[tuple[selectors.SelectorKey, int]] = super().select(0)
        if not ready and timeout is None:
            raise AssertionError("deadlock: every task is waiting, and no timer is set")
        if not ready and timeout:
            self.loop.now_s += timeout
        # asyncio runs timers early by this much. Its own value on Windows, 16 ms, would stop time.
        # So would a value that is lost in rounding, as a nanosecond is after 194 days.
        self.loop._clock_resolution = max(1e-9, math.ulp(self.loop.now_s))
        return ready


class VirtualLoop(asyncio.SelectorEventLoop):
    """An event loop in virtual time; advancing `now_s` simulates a suspended machine."""

    _clock_resolution: float

    def __init__(self) -> None:
        self.now_s = 1000.0
        selector = _Selector()
        selector.loop = self
        super().__init__(selector)

    def time(self) -> float:
        return self.now_s


def run[T](main: Coroutine[Any, Any, T], *, debug: bool = True) -> T:
    """Like `asyncio.run`, in virtual time; `debug=False` is about five times faster."""
    with asyncio.Runner(debug=debug, loop_factory=VirtualLoop) as runner:
        return runner.run(main)


def now() -> float:
    """Return the running loop's time; pass this function wherever a `clock` is expected."""
    return asyncio.get_running_loop().time()
