"""Failover: sends one request to as many endpoints as the retry rules allow.

The rules are in `endpoints` (what may be retried) and `responses` (what a response means); this
module adds connections, their `lanes`, and the clock. Invariant: once a change may have reached a
server, nothing more is sent for that call, unless its caller has allowed that with `hedging`.
"""

from __future__ import annotations

import asyncio
import math
import random
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from contextvars import ContextVar
from functools import partial
from http import HTTPStatus
from typing import Final, NamedTuple

from kvraft.client.endpoints import Endpoints, attempt_budget_s, format_failures
from kvraft.client.errors import ClientError, DidNotHappen, OutcomeUnknown, ReadFailed
from kvraft.client.http import AttemptFailed, Http
from kvraft.client.lanes import Lane
from kvraft.client.requests import QUORUM_LANE, Request
from kvraft.client.responses import ApiResponse, Disposition, classify

ROUNDS: Final = 3  # over all endpoints; a cluster that fails this often is reported as down
ROUND_PAUSE_S: Final = 0.1  # before the second round; doubles for each further one
HANG_S: Final = 0.75  # of waiting in vain; a member with a sound disk and a leader needs far less
HEDGES_PER_LIMIT: Final = 4  # so the third endpoint still has half of the time
MAX_HEDGE_DELAY_S: Final = 1.0  # a longer wait would only hold up the requests behind

_STALLED: Final = "no response to earlier requests"

_Attempt = asyncio.Task[ApiResponse | None]
_Kind = tuple[bool, bool]  # is a change, is a quorum read; one kind may hang while others succeed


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

    Urgent calls, the refreshes, have their own lane. For the others, the limit does not count the
    wait behind calls that are being served.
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
        self.kind: _Kind = request.changes, request.lane == QUORUM_LANE
        self.deadline_s = deadline_s
        self.failures: list[tuple[str, str]] = []

    def record_failure(self, url: str, text: str) -> None:
        self.failures.append((url, text))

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


def _can_connect_to_first(http: Http, endpoints: Endpoints) -> bool:
    return http.can_connect(endpoints.candidates(asyncio.get_running_loop().time())[0])


class Dispatcher:
    """Sends a request to one endpoint after another until one responds."""

    def __init__(
        self, http: Http, endpoints: Endpoints, timeouts: Timeouts, rng: random.Random
    ) -> None:
        self.http = http
        self.endpoints = endpoints
        self._timeouts = timeouts
        self._rng = rng
        self._now_s = asyncio.get_running_loop().time
        self.poll_only_urls: set[str] = set()  # endpoints that cannot stream a watch without loss
        self.on_hang: Callable[[str], None] | None = None  # gets an endpoint that begins to hang
        self._lanes: dict[tuple[str, bool, str], Lane] = {}  # by endpoint, `changes` and `lane`
        can_connect = partial(_can_connect_to_first, http, endpoints)
        self._hedged_lanes = {
            False: Lane(can_connect=can_connect),
            True: Lane(max_width=math.inf, can_connect=can_connect),  # at most one per held key
        }
        self._served_s: defaultdict[_Kind, float] = defaultdict(float)  # the last response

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
        hedged = _HEDGING.get()
        for number in range(rounds):
            if number and not await self._pause(number, call.deadline_s):
                break
            # A task that a callback starts inherits the variable, but has promised nothing.
            if hedged is not None and hedged.task is asyncio.current_task():
                if (response := await self._hedge(call, hedged)) is not None:
                    return response
                continue
            urls = only or self.endpoints.candidates(self._now_s())
            for tried, url in enumerate(urls):
                response = await self._attempt_in_turn(url, call, len(urls) - tried)
                if response is None:
                    continue
                if is_acceptable is None or is_acceptable(response):
                    self.endpoints.succeeded(url)
                    return response
                call.record_failure(url, f"status {response.status}")
        raise call.all_failed_error()

    def _budget_s(self, call: _Call, untried: int, changes: bool) -> float:
        """Return the time for one attempt. Raises the call's error if none is left."""
        remaining_s = call.deadline_s - self._now_s()
        if remaining_s <= 0:
            raise call.all_failed_error()
        return attempt_budget_s(remaining_s, untried, changes, self._timeouts.attempt_timeout_s)

    # --- taking turns -------------------------------------------------------------------

    async def _attempt_in_turn(self, url: str, call: _Call, untried: int) -> ApiResponse | None:
        """Wait for a slot at one endpoint, and try it; see `_attempt`."""
        request = call.request
        key = url, request.changes, request.lane  # local reads work while writes are stuck
        if (lane := self._lanes.get(key)) is None:
            http = self.http
            lane = self._lanes[key] = Lane(can_connect=lambda: http.can_connect(url))
        if not lane.try_enter():
            was_hung = self.endpoints.is_hung(url)
            # Nothing is sent yet, so even a change can leave time for the other endpoints.
            if not await self._wait_for_turn(lane, call, self._budget_s(call, untried, False)):
                call.record_failure(url, _STALLED)
                return None
            if untried > 1 and not was_hung and self.endpoints.is_hung(url):
                lane.leave(served=False)
                call.record_failure(url, _STALLED)
                return None
        response, began_s, blocked_s = None, self._now_s(), lane.blocked_s
        try:
            response = await self._attempt(
                url, call, self._budget_s(call, untried, request.changes)
            )
        except asyncio.CancelledError:
            if self._now_s() - began_s >= HANG_S:  # the caller's timeout may be shorter than ours
                self._report_hang(url)
            raise
        finally:
            lane.leave(served=response is not None)
        call.deadline_s += lane.blocked_s - blocked_s  # the calls behind this one were starting
        return response

    async def _wait_for_turn(self, lane: Lane, call: _Call, stall_s: float) -> bool:
        """As `Lane.enter`. The call's timeout restarts with each response to one of its kind."""
        blocked_s = lane.blocked_s
        entered = await lane.enter(stall_s)
        served_s = self._served_s[call.kind]
        call.deadline_s = max(
            call.deadline_s + lane.blocked_s - blocked_s, served_s + self._timeouts.timeout_s
        )
        return entered

    # --- hedging ------------------------------------------------------------------------

    async def _hedge(self, call: _Call, hedged: _Hedging) -> ApiResponse | None:
        """Try all endpoints in one slot; None if none accepted. Raises OutcomeUnknown."""
        lane = self._hedged_lanes[hedged.is_urgent]
        if not lane.try_enter() and not await self._wait_for_hedged_turn(lane, call, hedged):
            return None
        after_s = min(hedged.limit_s / HEDGES_PER_LIMIT, MAX_HEDGE_DELAY_S)
        attempts: dict[_Attempt, str] = {}
        response = None
        try:
            response = await self._race(call, after_s, attempts)
        finally:
            lane.leave(served=response is not None)
            for attempt in attempts:
                attempt.cancel()
            await asyncio.gather(*attempts, return_exceptions=True)
        return response

    async def _wait_for_hedged_turn(self, lane: Lane, call: _Call, hedged: _Hedging) -> bool:
        ends_s = hedged.timeout.when()
        if hedged.is_urgent or ends_s is None or hedged.timeout.expired():
            return await self._wait_for_turn(lane, call, self._budget_s(call, 1, False))
        hedged.timeout.reschedule(None)
        try:
            return await self._wait_for_turn(lane, call, ends_s - self._now_s())
        finally:
            served_s = self._served_s[call.kind]
            hedged.timeout.reschedule(max(ends_s, served_s + hedged.limit_s))

    async def _race(
        self, call: _Call, after_s: float, attempts: dict[_Attempt, str]
    ) -> ApiResponse | None:
        """Add an attempt every `after_s` until one is served. Those that it overtakes hang."""
        urls = self.endpoints.candidates(self._now_s())
        unknown = None
        while urls or attempts:
            if urls and (remaining_s := call.deadline_s - self._now_s()) > 0:
                limit_s = attempt_budget_s(remaining_s, 1, True, self._timeouts.attempt_timeout_s)
                url = urls.pop(0)
                attempts[asyncio.create_task(self._attempt(url, call, limit_s))] = url
            elif not attempts:
                break
            await asyncio.wait(
                attempts, timeout=after_s if urls else None, return_when=asyncio.FIRST_COMPLETED
            )
            first = next(iter(attempts))
            if not first.done() and any(map(_has_failed_compare, attempts)):
                # That may be the effect of the first copy, whose success saves a read and a write.
                await asyncio.wait((first,), timeout=after_s)
            overtaken = []
            for attempt, url in list(attempts.items()):
                if not attempt.done():
                    overtaken.append(url)
                    continue
                del attempts[attempt]
                if isinstance(error := attempt.exception(), OutcomeUnknown):
                    unknown = error
                elif (response := attempt.result()) is not None:
                    for slow_url in overtaken:
                        self._report_hang(slow_url)
                    self.endpoints.succeeded(url)
                    return response
        if unknown is not None:
            raise unknown
        return None

    # --- one attempt --------------------------------------------------------------------

    async def _attempt(self, url: str, call: _Call, limit_s: float) -> ApiResponse | None:
        """Try one endpoint; None if the next one may be tried. Raises OutcomeUnknown."""
        request = call.request
        # A timer may fire slightly early.
        hangs_at_s = self._now_s() + min(HANG_S, 0.9 * limit_s)
        try:
            response = await self.http.send(url, request, limit_s)
        except AttemptFailed as failed:
            self._report_failure(url, hangs_at_s)
            if failed.sent and request.changes:
                raise call.outcome_unknown_error(url, failed.text) from failed
            call.record_failure(url, failed.text)
            return None
        disposition, text = classify(response.status, response.body, request.expected)
        if disposition is Disposition.FINAL:
            self._served_s[call.kind] = self._now_s()
            return response
        self._report_failure(url, hangs_at_s)
        if disposition is Disposition.UNKNOWN and request.changes:
            raise call.outcome_unknown_error(url, text)
        call.record_failure(url, text)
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
