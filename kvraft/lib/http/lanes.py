"""The queue in front of a pool's connections to one server.

Each kind of request has a lane, in which its requests wait in the order of their arrival. A request
gets its turn when its lane is not full, and the pool has an idle connection or may dial. If several
lanes are waiting, the one with the fewest requests in flight goes first.

For example, with a width of 3, and a pool that dials twice at a time:

                                writes waiting   in flight   reads waiting   in flight
    5 writes arrive; 2 dial           3              2             0             0
    a read arrives                    3              2             1             0
    a dial ends; the read dials       3              2             0             1
    a dial ends; a write dials        2              3             0             1
    the read gets its response        2              3             0             0
    a write gets its response         1              3             0             0

A long queue is no failure of the server, and neither is a blocked event loop. So a request gives
up only if its lane *stalls*: the loop runs, but the lane gets no response.
"""

import asyncio
import math
from collections import OrderedDict
from collections.abc import Callable, Hashable
from dataclasses import dataclass, field
from typing import Final

# The lanes are checked for progress at this interval. One timer per request would cost far more.
TICK_S: Final = 0.05


@dataclass
class _Lane:
    width: float
    in_flight: int = 0
    progress_s: float = 0.0
    # Each waiter has the time of its arrival, and the longest stall that it accepts.
    waiters: OrderedDict[asyncio.Future[bool], tuple[float, float]] = field(
        default_factory=OrderedDict
    )


class Lanes:
    """The lanes to one server. `capacity` returns how many requests the pool could send now."""

    def __init__(self, capacity: Callable[[], float]) -> None:
        self._loop = asyncio.get_running_loop()
        self._capacity = capacity
        self._lanes: dict[Hashable, _Lane] = {}
        # `_admitted` counts the requests that have received their turn, but whose tasks have not
        # run yet.
        self._admitted = 0
        self._clock_s = 0.0  # advances only with the ticks
        self._timer: asyncio.TimerHandle | None = None  # runs while any request waits

    async def enter(self, kind: Hashable, width: float, stall_s: float) -> tuple[bool, float]:
        """Wait for a turn, unless the lane stalls for `stall_s`.

        Returns whether the turn came, and for how long the event loop ran meanwhile, in whole
        ticks. With a turn, the caller sends without yielding, and then calls `leave`.
        """
        lane = self._lanes.get(kind) or self._lanes.setdefault(kind, _Lane(width))
        turn, since_s = self._loop.create_future(), self._clock_s
        if self._timer is None and lane.in_flight < lane.width and self._has_capacity():
            self._grant(lane, turn)
        else:
            lane.waiters[turn] = since_s, stall_s
            self._admit()
        try:
            if turn.done():
                # Yield even though the turn has come. Thousands of other tasks may be starting, and
                # that time must not count against this request's timeout.
                await asyncio.sleep(0)
            else:
                self._start_timer()
            has_turn = await turn
        except asyncio.CancelledError:
            lane.waiters.pop(turn, None)
            if not turn.cancelled() and turn.result():
                self._admitted -= 1
                self.leave(kind, served=False)
            raise
        self._admitted -= has_turn
        return has_turn, self._clock_s - since_s

    def leave(self, kind: Hashable, served: bool) -> None:
        """End a turn. `served`: the server has processed the request."""
        lane = self._lanes[kind]
        lane.in_flight -= 1
        if served:
            lane.progress_s = self._clock_s
        if self._timer is not None:
            self._admit()

    def on_dialed(self, connected: bool) -> None:
        """Pass on the capacity that the end of a dial has freed."""
        for lane in self._lanes.values():
            # Such a lane waits only for connections, and a watch may never get a response.
            if connected and lane.width == math.inf:
                lane.progress_s = self._clock_s
        self._admit()

    def _admit(self) -> None:
        lanes = self._lanes.values()
        while ready := [lane for lane in lanes if lane.waiters and lane.in_flight < lane.width]:
            if not self._has_capacity():
                return
            lane = min(ready, key=lambda each: each.in_flight)
            turn, _ = lane.waiters.popitem(last=False)
            if not turn.cancelled():
                self._grant(lane, turn)

    def _has_capacity(self) -> bool:
        return self._capacity() > self._admitted

    def _grant(self, lane: _Lane, turn: asyncio.Future[bool]) -> None:
        lane.in_flight += 1
        self._admitted += 1
        turn.set_result(True)

    def _start_timer(self) -> None:
        if self._timer is None:
            self._timer = self._loop.call_later(TICK_S, self._tick, self._loop.time())

    def _tick(self, last_s: float) -> None:
        self._timer = None
        # A watch that ends frees its connection without calling `leave`, so capacity may be
        # available.
        self._admit()
        before_s = self._clock_s
        self._clock_s += min(self._loop.time() - last_s, 2 * TICK_S)
        for lane in self._lanes.values():
            # A lane that has just made progress is not stalled, and scanning its queue would waste
            # time.
            if lane.progress_s < before_s:
                for turn, (since_s, stall_s) in list(lane.waiters.items()):
                    if self._clock_s >= max(since_s, lane.progress_s) + stall_s and not turn.done():
                        del lane.waiters[turn]
                        turn.set_result(False)
            if lane.waiters:
                self._start_timer()
