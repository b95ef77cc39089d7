"""Probes endpoints that keep requests waiting, so that no request waits at a dead one.

A member that is stopped, swaps or hangs on its disk still accepts connections and requests. A
missing response proves nothing: a write may wait for a leader, a watch indefinitely. So the member
gets a request that every live member serves immediately. Failed probes are counted, not timed, so
that a pause of this process counts once.

`PendingResponses` decides when to probe and which requests time out; `HealthChecker` does the I/O.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from typing import Final

from kvraft.lib.clock import Clock
from kvraft.lib.program import logs
from kvraft.lib.program.process import report_failure
from kvraft.server.proxy.director import Director

# While a request waits for response headers, or after a failed probe, the member is probed at this
# interval. Most responses arrive sooner, and so cause no probe.
PROBE_AFTER_MS: Final = 500
# This longer interval applies once all pending responses have their headers. Those are mostly idle
# watches, and 1,000 proxies may probe the same member.
PROBE_STREAM_AFTER_MS: Final = 5000
# The proxy looks for endpoints that are due for a probe, waits for those probes, and then pauses
# this long.
PROBE_TICK_S: Final = 0.25
# A request that cannot be retried fails once its member has failed this many probes in a row, even
# if some preceded the request. Probes that time out take about 7.5 s in total, just over a member's
# default request timeout.
MAX_FAILED_PROBES: Final = 5

_NS_PER_MS: Final = 1_000_000


class PendingResponse:
    """A response, or its next piece, that a client is waiting for."""

    __slots__ = (
        "has_headers",
        "endpoint",
        "is_write",
        "max_failed_probes",
        "on_timeout",
        "since_ns",
    )

    def __init__(
        self,
        endpoint: str,
        since_ns: int,
        on_timeout: Callable[[], object],
        max_failed_probes: int,
        has_headers: bool,
        is_write: bool,
    ) -> None:
        self.endpoint = endpoint
        self.since_ns = since_ns
        self.on_timeout = on_timeout
        self.max_failed_probes = max_failed_probes
        self.has_headers = has_headers
        self.is_write = is_write


class _EndpointState:
    """The responses pending at one endpoint, before and after their headers; oldest first."""

    __slots__ = ("probed_ns", "has_headers", "awaiting_headers", "failed_probes")

    def __init__(self) -> None:
        self.awaiting_headers: dict[PendingResponse, None] = {}
        self.has_headers: dict[PendingResponse, None] = {}
        self.probed_ns = 0
        self.failed_probes = 0


class PendingResponses:
    """All pending responses of one proxy."""

    def __init__(self, clock: Clock, response_timeout_ms: int = 0) -> None:
        self._clock = clock
        self._response_timeout_ns = response_timeout_ms * _NS_PER_MS
        self._endpoints: dict[str, _EndpointState] = {}

    def enter(
        self,
        endpoint: str,
        on_timeout: Callable[[], object],
        *,
        retryable: bool,
        has_headers: bool = False,
        is_write: bool = False,
    ) -> PendingResponse:
        """Register a pending response. `on_timeout` is called, once, if the endpoint is dead.

        A `retryable` request may go to another endpoint, so it times out at the first failed probe.
        The others get the time that a member may take. `has_headers` means that only the body is
        pending, which may take long. A write waits for at least the response timeout.
        """
        max_failed_probes = 1 if retryable else MAX_FAILED_PROBES
        wait = PendingResponse(
            endpoint,
            self._clock.monotonic_ns(),
            on_timeout,
            max_failed_probes,
            has_headers,
            is_write,
        )
        state = self._endpoints.get(endpoint)
        if state is None:
            state = self._endpoints[endpoint] = _EndpointState()
        (state.has_headers if has_headers else state.awaiting_headers)[wait] = None
        return wait

    def leave(self, wait: PendingResponse) -> None:
        """Unregister a pending response, if it is still registered."""
        state = self._endpoints.get(wait.endpoint)
        if state is None:
            return
        (state.has_headers if wait.has_headers else state.awaiting_headers).pop(wait, None)
        if not state.awaiting_headers and not state.has_headers:
            del self._endpoints[wait.endpoint]

    def due_endpoints(self) -> list[str]:
        """Return the endpoints that are due for a probe."""
        now_ns = self._clock.monotonic_ns()
        return [url for url, state in self._endpoints.items() if _is_due(state, now_ns)]

    def record_probe(self, endpoint: str, responded: bool) -> None:
        state = self._endpoints.get(endpoint)
        if state is None:
            return
        state.probed_ns = self._clock.monotonic_ns()
        state.failed_probes = 0 if responded else state.failed_probes + 1
        waiting = (*state.awaiting_headers, *state.has_headers) if not responded else ()
        for wait in waiting:
            # A member that sends its clients away fails probes at once, but still responds to a
            # write. Patroni retries after that response, but not after a 502.
            if wait.is_write and state.probed_ns - wait.since_ns < self._response_timeout_ns:
                continue
            if wait.max_failed_probes <= state.failed_probes:
                self.leave(wait)
                wait.on_timeout()


def _is_due(endpoint: _EndpointState, now_ns: int) -> bool:
    is_urgent = endpoint.awaiting_headers or endpoint.failed_probes
    interval_ms = PROBE_AFTER_MS if is_urgent else PROBE_STREAM_AFTER_MS
    oldest = next(iter(endpoint.awaiting_headers or endpoint.has_headers))
    return now_ns - max(oldest.since_ns, endpoint.probed_ns) >= interval_ms * _NS_PER_MS


_log = logs.logger("proxy")


class HealthChecker:
    """Sends the probes of one proxy.

    `is_alive` probes an endpoint and returns within seconds; `on_fatal` receives unexpected
    errors.
    """

    def __init__(
        self,
        director: Director,
        is_alive: Callable[[str], Awaitable[bool]],
        clock: Clock,
        on_fatal: Callable[[BaseException], None],
        response_timeout_ms: int,
    ) -> None:
        self._director = director
        self._is_alive = is_alive
        self._on_fatal = on_fatal
        self.pending = PendingResponses(clock, response_timeout_ms)
        self._probes: dict[str, asyncio.Task[None]] = {}
        self._probe_loop_task: asyncio.Task[None] | None = None

    def start(self) -> None:
        """Start probing the endpoints that keep requests waiting."""
        self._probe_loop_task = asyncio.create_task(self._probe_regularly())
        report_failure(self._probe_loop_task, self._on_fatal)

    async def stop(self) -> None:
        """Cancel the probe loop and all probes in flight."""
        tasks = [*self._probes.values()]
        if self._probe_loop_task is not None:
            tasks.append(self._probe_loop_task)
        for task in tasks:
            task.cancel()
        if tasks:
            await asyncio.wait(tasks)

    async def probe(self, endpoints: Iterable[str]) -> None:
        """Probe these endpoints concurrently, so that the director can order them."""
        if tasks := [self.start_probe(endpoint) for endpoint in endpoints]:
            await asyncio.wait(tasks)

    def mark_unresponsive(self, endpoint: str) -> None:
        """Mark an endpoint as unresponsive, and log the change."""
        if self._director.mark_unresponsive(endpoint):
            _log.info("endpoint %s is unresponsive; trying the other endpoints first", endpoint)

    async def _probe_regularly(self) -> None:
        while True:
            await asyncio.sleep(PROBE_TICK_S)
            await self.probe(self.pending.due_endpoints())

    def start_probe(self, endpoint: str) -> asyncio.Task[None]:
        """Probe an endpoint, unless a probe is in flight."""
        task = self._probes.get(endpoint)
        if task is None:
            task = self._probes[endpoint] = asyncio.create_task(self._run_probe(endpoint))
            task.add_done_callback(lambda _: self._probes.pop(endpoint))
            report_failure(task, self._on_fatal)
        return task

    async def _run_probe(self, endpoint: str) -> None:
        responded = await self._is_alive(endpoint)
        if not responded:
            self.mark_unresponsive(endpoint)
        elif self._director.mark_responsive(endpoint):
            _log.info("endpoint %s is responding again", endpoint)
        self.pending.record_probe(endpoint, responded)
