"""Schedules work on the event loop: a budget per iteration, and batched small responses.

A loop serves every readable connection before it runs its timers again. 200 clients that each
request a megabyte at the same moment would delay heartbeats by a second, and cost the member its
leadership. So the time of expensive work is estimated in microseconds, and work is deferred once
the budget of an iteration is spent. Small requests are not counted, but wait with the others.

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

TURN_US: Final = 10_000  # budget of one loop iteration: half of the longest permitted stall
BYTES_PER_US: Final = 210  # of large values that are parsed or encoded: 2 MiB per iteration
SHARE_TURNS: Final = 16  # calls of a connection in the budget's queue: about one iteration's work
SHARE_LONG_JOBS: Final = 4  # of a connection: half of those that a member runs at once
MAX_OUTBOX: Final = 64  # responses sent together: a millisecond of requests


class LoopBudget:
    """The budget of the current iteration of one event loop."""

    __slots__ = ("_jobs", "_loop", "_retries", "_scheduled", "_spent_us", "full")

    def __init__(self, loop: AbstractEventLoop) -> None:
        self._loop = loop
        self._jobs: deque[Callable[[], None]] = deque()
        self._retries: deque[Callable[[], None]] = deque()
        self._spent_us = 0
        self._scheduled = False
        self.full = False  # read before any work begins

    def spend(self, cost_us: int) -> None:
        """Count work against this iteration's budget; `full` says whether more may begin."""
        self._spent_us += cost_us
        if self._spent_us > TURN_US:
            self.full = True
        self._schedule()

    def spend_on_bytes(self, size: int) -> None:
        """Count the time that it takes to handle so many bytes, rounded up."""
        self.spend((size + BYTES_PER_US - 1) // BYTES_PER_US)

    def later(self, job: Callable[[], None]) -> None:
        """Run the job in a later iteration."""
        self._jobs.append(job)
        self._schedule()

    def retry(self, job: Callable[[], None]) -> None:
        """As `later`, but ahead of the queue: others have used up the job's last turn."""
        self._retries.append(job)
        self._schedule()

    def is_contended(self) -> bool:
        """Whether jobs are waiting for a later iteration."""
        return bool(self._jobs or self._retries)

    def _schedule(self) -> None:
        if not self._scheduled:
            self._scheduled = True
            self._loop.call_soon(self._start_iteration)

    def _start_iteration(self) -> None:
        self._scheduled = False
        self._spent_us = 0
        self.full = False
        jobs, retries = self._jobs, self._retries
        try:
            # The other half is for new requests, which may be cheap.
            while (retries or jobs) and self._spent_us <= TURN_US // 2:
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
