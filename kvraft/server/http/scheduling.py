"""Schedules work on the event loop: a budget per iteration, and batched small responses.

A loop serves every readable connection before it runs its timers again. 200 clients that each
request a megabyte at the same moment would delay heartbeats by a second, and cost the member its
leadership. So the time of expensive work is estimated in microseconds, and work is deferred once
the budget of an iteration is spent. Small requests are not counted, but wait with the others.

Bulk work, such as listings and ranges, has a queue of its own, and the two queues alternate in
going first. So an event or a renewal does not wait for the reads that were queued before it.

Invariants: an iteration ends whatever its jobs do, since each has a minimum cost, and a job that
they queue waits for the next one; while jobs are deferred, an iteration is scheduled; the output of
each connection is sent in the order in which it was given.
"""

from asyncio import AbstractEventLoop, Future, Semaphore
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from kvraft.server.http.exchange import Exchange

# One event loop iteration may spend this long on expensive work. That is half of the 20 ms for
# which the loop may be blocked.
TURN_US: Final = 10_000
# Each deferred job is charged at least this much, so that many cheap jobs also use up the budget.
JOB_COST_US: Final = 2
# Waking a task that waits in `LoopBudget.turn` is charged this much. Deferred jobs get half of the
# budget, so about 50 tasks are woken at a time.
WAKEUP_COST_US: Final = 100
# The budget assumes this speed of parsing input or sending output: 2 MiB per iteration.
BYTES_PER_US: Final = 210
# At most this many gRPC calls of one connection wait in each of the budget's queues, so that other
# connections do not wait long. `SHARE_LONG_JOBS` applies instead once a long job is running.
SHARE_TURNS: Final = 16
# A long job is v3 work that takes several slices. One connection may run this many at once; bulk
# jobs are counted separately. The limit is half of `v3.backend.MAX_LONG_JOBS`, to leave room for
# other clients.
SHARE_LONG_JOBS: Final = 4
# The `Outbox` is flushed once it has this many responses, so that the first one waits only about a
# millisecond.
MAX_OUTBOX: Final = 64


class _Queue:
    """The deferred jobs of one priority."""

    def __init__(self) -> None:
        self.jobs: deque[Callable[[], None]] = deque()
        self.retries: deque[Callable[[], None]] = deque()  # run before `jobs`

    def size(self) -> int:
        return len(self.retries) + len(self.jobs)


class LoopBudget:
    """The budget of the current iteration of one event loop."""

    def __init__(self, loop: AbstractEventLoop) -> None:
        self._loop = loop
        self._ordinary = _Queue()
        self._bulk = _Queue()
        self._job_count = 0  # of both queues
        self._bulk_goes_first = False
        self._has_woken_tasks = False
        self._spent_us = 0
        self._scheduled = False
        # Callers check `full` before they begin expensive work, and defer the work if it is set.
        self.full = False

    def spend(self, cost_us: int) -> None:
        """Count work against this iteration's budget; `full` says whether more may begin."""
        self._spent_us += cost_us
        if self._spent_us > TURN_US:
            self.full = True
        self._schedule()

    def spend_on_bytes(self, size: int) -> None:
        """Count the time that it takes to handle so many bytes, rounded up."""
        self.spend((size + BYTES_PER_US - 1) // BYTES_PER_US)

    def later(self, job: Callable[[], None], *, is_bulk: bool = False) -> None:
        """Run the job in a later iteration."""
        (self._bulk if is_bulk else self._ordinary).jobs.append(job)
        self._job_count += 1
        self._schedule()

    def turn(self, *, is_bulk: bool, is_retry: bool) -> Future[None]:
        """As `later`, for a task. `is_retry`: other tasks have used up its last turn."""
        turn: Future[None] = self._loop.create_future()
        queue = self._bulk if is_bulk else self._ordinary
        (queue.retries if is_retry else queue.jobs).append(partial(self._wake_task, turn))
        self._job_count += 1
        self._schedule()
        return turn

    def _wake_task(self, turn: Future[None]) -> None:
        if not turn.done():
            # Call `spend` before `set_result`: `spend` schedules the reset of the budget, which
            # must run before the task does.
            self.spend(WAKEUP_COST_US)
            self._has_woken_tasks = True
            turn.set_result(None)

    def is_contended(self) -> bool:
        """Whether jobs are waiting for a later iteration."""
        return self._job_count > 0

    def _schedule(self) -> None:
        if not self._scheduled:
            self._scheduled = True
            self._loop.call_soon(self._start_iteration)

    def _start_iteration(self) -> None:
        self._scheduled = False
        self._spent_us = 0
        self.full = False
        try:
            if self._has_woken_tasks:
                # The woken tasks run in this iteration and need its budget, so no deferred job
                # runs.
                self._has_woken_tasks = False
            elif self.is_contended():
                self._run_jobs()
        finally:
            if self.is_contended():
                self._schedule()

    def _run_jobs(self) -> None:
        """Spend half of the budget; the other half is for new requests, which may be cheap."""
        due = [(self._ordinary, self._ordinary.size()), (self._bulk, self._bulk.size())]
        if self._bulk_goes_first:
            due.reverse()
        self._bulk_goes_first = not self._bulk_goes_first
        for queue, count in due:
            for _ in range(count):
                if self._spent_us > TURN_US // 2:
                    return
                self.spend(JOB_COST_US)
                self._job_count -= 1
                (queue.retries or queue.jobs).popleft()()


class Slots:
    """A limit on concurrent tasks, which applies to bulk work and to other work separately."""

    def __init__(self, count: int) -> None:
        self._ordinary = Semaphore(count)
        self._bulk = Semaphore(count)

    def of(self, is_bulk: bool) -> Semaphore:
        return self._bulk if is_bulk else self._ordinary


class Share:
    """Queues the calls of one connection, so that thousands of them delay only each other."""

    def __init__(self) -> None:
        self.turns = Slots(SHARE_TURNS)
        self.long_jobs = Slots(SHARE_LONG_JOBS)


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
