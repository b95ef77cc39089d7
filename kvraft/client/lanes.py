"""Limits the requests that a client has in flight, and so its connections and TLS handshakes.

A thousand simultaneous handshakes would all miss the connect timeout. So requests take turns in a
lane, in the order of their arrival, and reuse the connections of those before them. A request waits
for as long as its lane moves: a long queue is no failure of the endpoint, but a silent lane is.

Invariant: a request is either in flight and holds one slot, or waits and has sent nothing.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from typing import Final

MIN_WIDTH: Final = 16  # etcd hashes the password of each request: these take it a second of CPU
MAX_WIDTH: Final = 64  # saturates a client; all lanes to three members fit in 1,024 descriptors
COLD_AFTER_S: Final = 10  # without a response; the lane's connections may have been closed


class Lane:
    """A semaphore whose width adapts to the endpoint, and whose waiters give up if it stalls."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._width = MIN_WIDTH
        self._in_flight = 0
        self._moved_s = 0.0
        self._waiters: OrderedDict[asyncio.Future[None], None] = OrderedDict()

    @property
    def has_waiters(self) -> bool:
        return bool(self._waiters)

    def try_enter(self) -> bool:
        """Take a slot if one is free."""
        if self._width > MIN_WIDTH and self._loop.time() > self._moved_s + COLD_AFTER_S:
            self._width = MIN_WIDTH
        if self._waiters or self._in_flight >= self._width:
            return False
        self._in_flight += 1
        return True

    async def enter(self, stall_s: float) -> bool:
        """Wait for a slot; False if no request of this lane was served for `stall_s`."""
        if self.try_enter():
            return True
        turn: asyncio.Future[None] = self._loop.create_future()
        self._waiters[turn] = None
        left_s = stall_s
        try:
            while left_s > 0 and not turn.done():
                await asyncio.wait((turn,), timeout=left_s)
                left_s = self._moved_s + stall_s - self._loop.time()
        except asyncio.CancelledError:
            if turn.done():
                self.leave(served=False)
            raise
        finally:
            self._waiters.pop(turn, None)
        return turn.done()

    def widen(self) -> None:
        self._width = min(self._width + 1, MAX_WIDTH)

    def narrow(self) -> None:
        self._width = max(self._width - 1, MIN_WIDTH)

    def leave(self, served: bool) -> None:
        """Pass a slot on. `served`: the endpoint has responded."""
        self._in_flight -= 1
        if served:
            self._moved_s = self._loop.time()
        while self._waiters and self._in_flight < self._width:
            self._in_flight += 1
            self._waiters.popitem(last=False)[0].set_result(None)
