"""Failover: sends one request to as many endpoints as the retry rules allow.

The rules are in `endpoints` (what may be retried) and `responses` (what a response means); this
module adds connections and the clock. Invariant: once a change may have reached a server, nothing
more is sent for that call.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from kvraft.client.endpoints import Endpoints, attempt_budget_s, format_failures
from kvraft.client.errors import ClientError, DidNotHappen, OutcomeUnknown, ReadFailed
from kvraft.client.http import AttemptFailed, Http
from kvraft.client.requests import Request
from kvraft.client.responses import ApiResponse, Disposition, classify

ROUNDS: Final = 3  # over all endpoints; a cluster that fails this often is reported as down
ROUND_PAUSE_S: Final = 0.1  # before the second round; doubles for each further one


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
            urls = only or self.endpoints.candidates(self._now_s())
            for tried, url in enumerate(urls):
                remaining_s = call.deadline_s - self._now_s()
                if remaining_s <= 0:
                    raise call.all_failed_error()
                attempt_timeout_s = self._timeouts.attempt_timeout_s
                limit_s = attempt_budget_s(
                    remaining_s, len(urls) - tried, request.changes, attempt_timeout_s
                )
                response = await self._attempt(url, call, limit_s)
                if response is None:
                    continue
                if is_acceptable is None or is_acceptable(response):
                    self.endpoints.succeeded(url)
                    return response
                call.record_failure(url, f"status {response.status}")
        raise call.all_failed_error()

    async def _attempt(self, url: str, call: _Call, limit_s: float) -> ApiResponse | None:
        """Try one endpoint; None if the next one may be tried. Raises OutcomeUnknown."""
        request = call.request
        try:
            response = await self.http.send(url, request, limit_s)
        except AttemptFailed as failed:
            self.endpoints.failed(url, self._now_s())
            if failed.sent and request.changes:
                raise call.outcome_unknown_error(url, failed.text) from failed
            call.record_failure(url, failed.text)
            return None
        disposition, text = classify(response.status, response.body, request.expected)
        if disposition is Disposition.FINAL:
            return response
        self.endpoints.failed(url, self._now_s())
        if disposition is Disposition.UNKNOWN and request.changes:
            raise call.outcome_unknown_error(url, text)
        call.record_failure(url, text)
        return None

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
