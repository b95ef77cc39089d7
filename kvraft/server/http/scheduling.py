"""Schedules work on the event loop: a budget per iteration, and batched small responses.

A loop serves every readable connection before it runs its timers again. 200 clients that each
request a megabyte at the same moment would delay heartbeats by a second, and cost the member its
leadership. So expensive work is counted, in bytes or their equivalent, and deferred once the budget
of an iteration is spent. Small requests are not counted, but wait with the others.

Invariants: while jobs are deferred, an iteration is scheduled that runs them in order; the output
of each connection is sent in the order in which it was given.
"""

from __future__ import annotations

from asyncio import AbstractEventLoop, Semaphore
from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from kvraft.server.http.exchange import Exchange

TURN_BYTES: Final = 2 << 20  # budget of one loop iteration: about 10 ms of large values
SHARE_TURNS: Final = 16  # calls of a connection in the budget's queue: about one iteration's work
SHARE_LONG_JOBS: Final = 4  # of a connection: half of those that a member runs at once
MAX_OUTBOX: Final = 64  # responses sent together: a millisecond of requests


class LoopBudget:
    """The budget of the current iteration of one event loop."""

    __slots__ = ("_jobs", "_loop", "_retries", "_scheduled", "_spent", "full")

    def __init__(self, loop: AbstractEventLoop) -> None:
        self._loop = loop
        self._jobs: deque[Callable[[], None]] = deque()
        self._retries: deque[Callable[[], None]] = deque()
        self._spent = 0
        self._scheduled = False
        self.full = False  # read before any work begins

    def spend(self, cost: int) -> None:
        """Count bytes that were handled, or work that takes as long."""
        self._spent += cost
        if self._spent > TURN_BYTES:
            self.full = True
        self._schedule()

    def later(self, job: Callable[[], None]) -> None:
        """Run the job in a later iteration."""
        self._jobs.append(job)
        self._schedule()

    def retry(self, job: Callable[[], None]) -> None:
        """As `later`, but ahead of the queue: others have used up the job's last turn."""
        self._retries.append(job)
        self._schedule()

    def is_contended(self) -> bool:
        return bool(self._jobs or self._retries)

    def _schedule(self) -> None:
        if not self._scheduled:
            self._scheduled = True
            self._loop.call_soon(self._start_iteration)

    def _start_iteration(self) -> None:
        self._scheduled = False
        self._spent = 0
        self.full = False
        jobs, retries = self._jobs, self._retries
        try:
            # The other half is for new requests, which may be cheap.
            while (retries or jobs) and self._spent <= TURN_BYTES // 2:
                (retries or jobs).popleft()()
        finally:
            if retries or jobs:
                self._schedule()


class Share:
    """Queues the calls of one connection, so that thousands of them delay only each other."""

    def __init__(self) -> None:
        self.turns = Semaphore(SHARE_TURNS)
        self.long_jobs = Semaphore(SHARE_LONG_JOBS)


class Outbox:
    """The small responses of one port, sent together at the end of the loop iteration.

    Each write wakes its receiver, which costs about as much as building the response. Within a
    batch, most writes find the receiver awake.
    """

    __slots__ = ("_responses", "_loop")

    def __init__(self, loop: AbstractEventLoop) -> None:
        self._loop = loop
        self._responses: deque[tuple[Exchange, bytes]] = deque()

    def put(self, exchange: Exchange, response: bytes) -> None:
        responses = self._responses
        if not responses:
            self._loop.call_soon(self.flush)
        elif len(responses) >= MAX_OUTBOX:
            self.flush()
        responses.append((exchange, response))

    def flush(self) -> None:
        """Send all responses now; required before any other write or close."""
        responses = self._responses
        while responses:
            exchange, response = responses.popleft()
            exchange.send(response)
