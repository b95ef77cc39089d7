"""Limits the requests that a client has in flight, and so its connections.

Requests take turns in a lane, in the order of their arrival, and reuse the connections of those
before them. A request waits for as long as its lane moves: a long queue is no failure of the
endpoint, but a silent lane is. Starting 10,000 calls blocks the event loop, so a lane counts
silence only while the loop runs.

A fixed width would limit a client to that many requests per round trip, so that a slow disk would
cost it its locks. So a lane widens whenever it would otherwise fall below a minimum rate.

Invariant: a request is either in flight and holds one slot, or waits and has sent nothing.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Callable
from typing import Final

WIDTH: Final = 64  # saturates a client whose members respond quickly
MAX_WIDTH: Final = 256  # the lanes to one member fit in 1,024 descriptors
TICK_S: Final = 0.05  # between checks for silence; one timer per waiter would cost far more
MIN_PER_TICK: Final = 32  # 640 requests a second: the refreshes of 2,000 locks with a TTL of 10 s


class Lane:
    """A semaphore that widens for a slow endpoint, and whose waiters give up if it stalls.

    It widens only while `can_connect` returns True, because each further slot needs a connection.
    """

    def __init__(
        self,
        width: int = WIDTH,
        max_width: float = MAX_WIDTH,
        can_connect: Callable[[], bool] = lambda: False,
    ) -> None:
        self.blocked_s = 0.0  # the total time for which the loop was blocked while requests waited
        self._loop = asyncio.get_running_loop()
        self._width, self._max_width, self._can_connect = width, max_width, can_connect
        self._in_flight = 0
        self._admitted = 0  # waiters, since the last tick
        self._has_moved = False  # since the last tick
        self._moved_s = 0.0  # like the waiters' start times, without `blocked_s`
        self._waiters: OrderedDict[asyncio.Future[bool], tuple[float, float]] = OrderedDict()
        self._timer: asyncio.TimerHandle | None = None
        self._tick_due_s = 0.0

    def try_enter(self) -> bool:
        """Take a slot if one is free."""
        if self._waiters or self._in_flight >= self._width:
            return False
        self._in_flight += 1
        return True

    async def enter(self, stall_s: float) -> bool:
        """Wait for a slot; False if no request of this lane was served for `stall_s`."""
        if self.try_enter():
            return True
        if self._timer is None:
            self._schedule_tick()
        turn: asyncio.Future[bool] = self._loop.create_future()
        self._waiters[turn] = min(self._loop.time(), self._tick_due_s) - self.blocked_s, stall_s
        try:
            return await turn
        except asyncio.CancelledError:
            self._waiters.pop(turn, None)
            if not turn.cancelled() and turn.result():
                self.leave(served=False)
            raise

    def leave(self, served: bool) -> None:
        """Pass a slot on. `served`: the endpoint has responded."""
        self._in_flight -= 1
        self._has_moved |= served
        self._admit(self._width)

    def _admit(self, width: float) -> None:
        while self._waiters and self._in_flight < width:
            turn, _ = self._waiters.popitem(last=False)
            if not turn.cancelled():
                self._in_flight += 1
                self._admitted += 1
                turn.set_result(True)

    def _schedule_tick(self) -> None:
        self._tick_due_s = self._loop.time() + TICK_S
        self._timer = self._loop.call_later(TICK_S, self._tick)

    def _tick(self) -> None:
        self._timer = None
        self.blocked_s += max(0.0, self._loop.time() - self._tick_due_s - TICK_S)
        now_s = self._loop.time() - self.blocked_s
        if self._has_moved:
            self._has_moved, self._moved_s = False, now_s
        else:
            for turn, (since_s, stall_s) in list(self._waiters.items()):
                if now_s >= max(since_s, self._moved_s) + stall_s and not turn.cancelled():
                    del self._waiters[turn]
                    turn.set_result(False)
        if self._can_connect():
            self._admit(min(self._in_flight + MIN_PER_TICK - self._admitted, self._max_width))
        self._admitted = 0
        if self._waiters:
            self._schedule_tick()
