"""Failover: sends one request to as many endpoints as the retry rules allow.

The rules are in `endpoints` (what may be retried) and `responses` (what a response means); this
module adds the clock. Each attempt first waits for its turn in its endpoint's `lanes`.

For example, 1,000 writes start at once with a timeout of 5 s, and the first of 3 endpoints hangs:

    0.0 s   256 are sent to the first endpoint; 744 wait in its lane
    1.7 s   after a third of their time without a response, the 744 move to the second endpoint
    1.8 s   it responds; each response restarts the timeout of the writes that still wait
    5.0 s   the 256 raise OutcomeUnknown, and later calls try the first endpoint last

A read with `idle_timeout_s` may outlast its deadline while data arrives. Otherwise the clients that
share a slow link would all start over together, and none would finish. But only one endpoint's link
may be bad, so such a read abandons its first slow response if it has another endpoint to try.

Invariant: once a change may have reached a server, nothing more is sent for that call, unless its
caller has allowed that with `hedging`.
"""

import asyncio
import math
import random
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from contextvars import ContextVar
from http import HTTPStatus
from typing import Final, NamedTuple

from kvraft.client.endpoints import Endpoints, attempt_budget_s, format_failures
from kvraft.client.errors import ClientError, DidNotHappen, OutcomeUnknown, ReadFailed
from kvraft.client.http import AttemptFailed, Http
from kvraft.client.requests import Request
from kvraft.client.responses import ApiResponse, Disposition, classify
from kvraft.lib import system
from kvraft.lib.http.lanes import TICK_S, Lanes
from kvraft.lib.http.message import BodyTimeout
from kvraft.lib.system.loops import wait_until_done

# By default, a call tries all endpoints up to this many times, to outlast a brief failure.
ROUNDS: Final = 3
# The average pause before the second round. It doubles for each further round.
ROUND_PAUSE_S: Final = 0.1
# Requests of one kind in flight at an endpoint. Each has a connection, so a kind also gets at most
# 1/16 of the limit of open files: the application needs the rest.
MAX_WIDTH: Final = 256
# An endpoint counts as hung after this long without a response. A healthy member needs far less.
HANG_S: Final = 0.75
# In a `hedging` block, a call without a response is also sent to the next endpoint. The delay is
# at most the block's time limit divided by this number, so that later endpoints have time left.
HEDGES_PER_LIMIT: Final = 4
# The longest wait for a response before a hedged call also tries the next endpoint. It keeps a
# block with a long time limit, or with none, from stalling on a hung endpoint.
MAX_HEDGE_DELAY_S: Final = 1.0

type _Attempt = asyncio.Task[ApiResponse | None]


class _Hedging(NamedTuple):
    task: object
    limit_s: float
    timeout: asyncio.Timeout
    is_urgent: bool


_HEDGING: Final[ContextVar[_Hedging | None]] = ContextVar("hedging", default=None)


@asynccontextmanager
async def hedging(limit_s: float | None, *, is_urgent: bool) -> AsyncIterator[None]:
    """As `asyncio.timeout`, but this task's calls succeed in time even if an endpoint hangs.

    They overtake ordinary calls. One that gets no response soon is also sent to the next endpoint,
    and the first response counts. So each request must be harmless if it is applied twice, or late,
    and its caller must expect the rejection of the second copy.

    Urgent calls, the refreshes, have a lane of unlimited width and a fixed limit. For the others,
    the limit is extended while they are queued, as a call's timeout is.
    """
    async with asyncio.timeout(limit_s) as timeout:
        task = asyncio.current_task()
        token = _HEDGING.set(_Hedging(task, limit_s or math.inf, timeout, is_urgent))
        try:
            yield
        finally:
            _HEDGING.reset(token)


class Timeouts(NamedTuple):
    """How long calls, connections and attempts may take."""

    timeout_s: float
    connect_timeout_s: float
    attempt_timeout_s: float | None

    def check(self) -> None:
        """Raise ValueError unless every timeout is a positive number."""
        for name, value in self._asdict().items():
            if value is None and name == "attempt_timeout_s":
                continue
            if not (isinstance(value, int | float) and value > 0):
                raise ValueError(f"{name} must be positive, not {value!r}; give it in seconds")


class _Call:
    """A call with its deadline, and the failures so far."""

    def __init__(self, request: Request, deadline_s: float) -> None:
        self.request = request
        self.deadline_s = deadline_s
        self.failures: list[tuple[str, str]] = []
        self.has_left_slow_response = False
        hedged = _HEDGING.get()
        # A task that a callback starts inherits the variable, but has promised nothing.
        self.hedged = hedged if hedged and hedged.task is asyncio.current_task() else None
        self.kind = request.changes, self.hedged.is_urgent if self.hedged else request.lane

    def outcome_unknown_error(self, url: str, text: str) -> OutcomeUnknown:
        request = self.request
        return OutcomeUnknown(
            f"{request.method} {_path(request)} may have been executed, or may still be: "
            f"{url}: {text}"
        )

    def all_failed_error(self) -> ClientError:
        """Build the error for a call that no endpoint accepted."""
        request = self.request
        text = f"{request.method} {_path(request)}: {format_failures(self.failures)}"
        return DidNotHappen(text) if request.changes else ReadFailed(text)


def _has_failed_compare(attempt: _Attempt) -> bool:
    response = attempt.result() if attempt.done() and not attempt.exception() else None
    return response is not None and response.status == HTTPStatus.PRECONDITION_FAILED


class Dispatcher:
    """Sends a request to one endpoint after another until one responds."""

    def __init__(
        self, http: Http, endpoints: Endpoints, timeouts: Timeouts, rng: random.Random
    ) -> None:
        self.http = http
        self.endpoints = endpoints
        self._timeouts = timeouts
        self.idle_timeout_s = min(timeouts.timeout_s, timeouts.attempt_timeout_s or math.inf)
        self._rng = rng
        self._now_s = asyncio.get_running_loop().time
        # Watches send one request per event to these endpoints, instead of opening a stream,
        # because their streams may lose or delay events.
        self.poll_only_urls: set[str] = set()
        # `on_hang` is called with the URL of an endpoint that has begun to hang.
        self.on_hang: Callable[[str], None] | None = None
        # For each `_Call.kind`, this is the time of the last response that needed no retry. Such a
        # response restarts the timeout of the queued calls of that kind.
        self._served_s: dict[object, float] = {}
        self._width: float = min(MAX_WIDTH, math.ceil(system.descriptor_limit() / 16))

    async def call(
        self,
        request: Request,
        *,
        only: Sequence[str] | None = None,
        is_acceptable: Callable[[ApiResponse], bool] | None = None,
        rounds: int = ROUNDS,
    ) -> ApiResponse:
        """Return a success, or a rejection that every endpoint would repeat.

        `only` restricts the endpoints. A read goes to the next endpoint if `is_acceptable` returns
        False for its response. `rounds` is how often all endpoints are tried. Raises DidNotHappen,
        OutcomeUnknown or ReadFailed.
        """
        await self.http.resolve(only or self.endpoints.urls)
        call = _Call(request, self._now_s() + self._timeouts.timeout_s)
        for number in range(rounds):
            if number and not await self._pause(number, call.deadline_s):
                break
            urls = list(only or self.endpoints.candidates(self._now_s()))
            if call.hedged is not None:
                if (response := await self._race(call, urls, call.hedged.limit_s)) is not None:
                    return response
                continue
            for tried, url in enumerate(urls):
                response = await self._attempt(url, call, len(urls) - tried)
                if response is None:
                    if call.has_left_slow_response and number == 0:
                        # Keep time to return to the slow endpoint, in case no other one works.
                        call.deadline_s = self._now_s() + self._timeouts.timeout_s
                    continue
                if is_acceptable is None or is_acceptable(response):
                    self.endpoints.succeeded(url)
                    return response
                call.failures.append((url, f"status {response.status}"))
        raise call.all_failed_error()

    async def _race(self, call: _Call, urls: list[str], limit_s: float) -> ApiResponse | None:
        """Add an attempt whenever the last one is late, until one is served; None if none is."""
        after_s = min(limit_s / HEDGES_PER_LIMIT, MAX_HEDGE_DELAY_S)
        attempts: dict[_Attempt, str] = {}
        unknown = None
        try:
            while urls or attempts:
                if urls:
                    url, sending = urls.pop(0), asyncio.get_running_loop().create_future()
                    stall_s = after_s if urls else math.inf
                    attempt = self._attempt(url, call, 1, stall_s, sending)
                    attempts[asyncio.create_task(attempt)] = url
                    await wait_until_done(sending, *attempts)
                await wait_until_done(*attempts, timeout_s=after_s)
                if any(map(_has_failed_compare, attempts)):
                    # The first copy may be the cause, and its success saves a read and a write.
                    await wait_until_done(next(iter(attempts)), timeout_s=after_s)
                overtaken = []
                for task, url in list(attempts.items()):
                    if not task.done():
                        overtaken.append(url)
                        continue
                    del attempts[task]
                    if isinstance(error := task.exception(), OutcomeUnknown):
                        unknown = error
                    elif (response := task.result()) is not None:
                        for slow_url in overtaken:
                            self._report_hang(slow_url)
                        self.endpoints.succeeded(url)
                        return response
        finally:
            for task in attempts:
                task.cancel()
            await asyncio.gather(*attempts, return_exceptions=True)
        if unknown is not None:
            raise unknown
        return None

    # --- one attempt --------------------------------------------------------------------

    async def _attempt(
        self,
        url: str,
        call: _Call,
        untried: int,
        stall_s: float = math.inf,
        sending: asyncio.Future[None] | None = None,
    ) -> ApiResponse | None:
        """Try one endpoint; None if the next one may be tried. Raises OutcomeUnknown.

        `stall_s` further limits the wait in a stalled lane. `sending` is completed after the wait.
        """
        lanes, response = self.http.lanes(url), None
        # Nothing is sent yet, so even a change can leave time for the other endpoints.
        if (stall_s := min(stall_s, self._budget_s(call, untried, is_final=False))) <= 0:
            return None
        # A change cannot fail over once it is sent. A read only avoids a hang that begins during
        # its wait, since a member with a hung disk still serves local reads.
        avoids_hang = untried > 1 and (call.request.changes or not self.endpoints.is_hung(url))
        has_turn = await self._wait_for_turn(lanes, call, stall_s)
        limit_s = self._budget_s(call, untried, is_final=call.request.changes)
        try:
            if has_turn and limit_s > 0 and not (avoids_hang and self.endpoints.is_hung(url)):
                if sending is not None:
                    sending.set_result(None)
                response = await self._send(url, call, limit_s, untried)
            else:
                call.failures.append((url, "no response to earlier requests"))
        finally:
            if has_turn:
                lanes.leave(call.kind, served=response is not None)
        return response

    def _budget_s(self, call: _Call, untried: int, is_final: bool) -> float:
        """Return the time for one step. Unless it is final, it leaves some for other endpoints."""
        remaining_s = call.deadline_s - self._now_s()
        return attempt_budget_s(remaining_s, untried, is_final, self._timeouts.attempt_timeout_s)

    async def _wait_for_turn(self, lanes: Lanes, call: _Call, stall_s: float) -> bool:
        """As `Lanes.enter`. This is the only place that moves a deadline.

        A queued call's timeout restarts with each response to its kind, and pauses while the event
        loop is blocked.
        """
        hedged, width, began_s, ends_s = call.hedged, self._width, self._now_s(), None
        if hedged and hedged.is_urgent:
            width = math.inf
        elif hedged and not hedged.timeout.expired() and (ends_s := hedged.timeout.when()):
            hedged.timeout.reschedule(None)
            stall_s = min(stall_s, ends_s - began_s)
        waited_s = 0.0
        try:
            has_turn, waited_s = await lanes.enter(call.kind, width, stall_s)
        finally:
            extra_s = max(0.0, self._now_s() - began_s - waited_s - TICK_S)
            if waited_s and (served_s := self._served_s.get(call.kind)):
                extra_s = max(extra_s, served_s + self._timeouts.timeout_s - call.deadline_s)
            call.deadline_s += extra_s
            if hedged and ends_s:
                hedged.timeout.reschedule(ends_s + extra_s)
        return has_turn

    async def _send(
        self, url: str, call: _Call, limit_s: float, untried: int
    ) -> ApiResponse | None:
        """Send the request, and record what the outcome shows about the endpoint."""
        request, began_s = call.request, self._now_s()
        leaves_if_slow = request.idle_timeout_s and untried > 1 and not call.has_left_slow_response
        if leaves_if_slow:
            request = request._replace(idle_timeout_s=None)
        hangs_at_s = began_s + min(HANG_S, 0.9 * limit_s)  # a timer may fire slightly early
        try:
            response = await self.http.send(url, request, limit_s)
        except asyncio.CancelledError:
            # The caller's timeout may cancel the request before `limit_s` has passed.
            # A hang must be recorded in that case too.
            if self._now_s() - began_s >= HANG_S:
                self._report_hang(url)
            raise
        except AttemptFailed as failed:
            if leaves_if_slow and isinstance(failed.__cause__, BodyTimeout):
                call.has_left_slow_response = True
            if not failed.sent:
                hangs_at_s = min(hangs_at_s, began_s + 0.9 * self._timeouts.connect_timeout_s)
            self._report_failure(url, hangs_at_s)
            if failed.sent and request.changes:
                raise call.outcome_unknown_error(url, failed.text) from failed
            call.failures.append((url, failed.text))
            return None
        disposition, text = classify(response.status, response.body, request.expected)
        if disposition is Disposition.FINAL:
            self._served_s[call.kind] = self._now_s()
            return response
        self._report_failure(url, hangs_at_s)
        if disposition is Disposition.UNKNOWN and request.changes:
            raise call.outcome_unknown_error(url, text)
        call.failures.append((url, text))
        return None

    def _report_failure(self, url: str, hangs_at_s: float) -> None:
        if self._now_s() >= hangs_at_s:
            self._report_hang(url)
        else:
            self.endpoints.failed(url, self._now_s())

    def _report_hang(self, url: str) -> None:
        was_hung = self.endpoints.is_hung(url)
        self.endpoints.hung(url, self._now_s())
        if self.on_hang is not None and not was_hung and self.endpoints.is_hung(url):
            self.on_hang(url)

    async def _pause(self, number: int, deadline_s: float) -> bool:
        """Wait before another round over the endpoints; False if there is no time left for it."""
        pause_s = ROUND_PAUSE_S * 2 ** (number - 1) * (0.5 + self._rng.random())
        if self._now_s() + pause_s >= deadline_s:
            return False
        await asyncio.sleep(pause_s)
        return True


def _path(request: Request) -> str:
    """Return the path of a request without the query, which may contain a key's value."""
    return request.target.partition("?")[0]
