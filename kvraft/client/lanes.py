"""Limits the requests that a client has in flight, and so its connections.

Requests take turns in a lane, in the order of their arrival, and reuse the connections of those
before them. A request waits for as long as its lane moves: a long queue is no failure of the
endpoint, but a silent lane is. Starting 10,000 calls blocks the event loop, so a lane counts
silence only while the loop runs.

Invariant: a request is either in flight and holds one slot, or waits and has sent nothing.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from typing import Final

MIN_WIDTH: Final = 16  # etcd hashes the password of each request: these take it a second of CPU
MAX_WIDTH: Final = 64  # saturates a client; all lanes to three members fit in 1,024 descriptors
TICK_S: Final = 0.05  # between checks for silence; one timer per waiter would cost far more


class Lane:
    """A semaphore of variable width, whose waiters give up if it stalls."""

    def __init__(self) -> None:
        self.blocked_s = 0.0  # the total time for which the loop was blocked while requests waited
        self._loop = asyncio.get_running_loop()
        self._width = MIN_WIDTH
        self._in_flight = 0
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

    def leave(self, served: bool, *, is_fast: bool = False) -> None:
        """Pass a slot on. `served`: the endpoint has responded; `is_fast`: it can take more."""
        self._in_flight -= 1
        self._has_moved |= served
        if not is_fast:
            self._width = max(self._width - 1, MIN_WIDTH)
        elif self._waiters:
            self._width = min(self._width + 1, MAX_WIDTH)
        while self._waiters and self._in_flight < self._width:
            turn, _ = self._waiters.popitem(last=False)
            if not turn.cancelled():
                self._in_flight += 1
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
        if self._waiters:
            self._schedule_tick()
