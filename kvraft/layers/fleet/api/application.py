"""The aiohttp application: passes requests to `resources`, and their changes to the registry.

A write is acknowledged once this machine's view of the fleet shows it, so the client reads its own
writes. While the store is unreachable, only this machine's own units can be queried. Must not
decide what is allowed.
"""

import asyncio
import contextlib
import re
import select
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from http import HTTPStatus
from typing import Final

from aiohttp import hdrs, web
from prometheus_client import CollectorRegistry, ProcessCollector, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily
from prometheus_client.metrics_core import Metric
from prometheus_client.registry import Collector

from kvraft.client.errors import ClientError, EtcdError, OutcomeUnknown
from kvraft.errors import CallerError, KvraftError
from kvraft.layers.fleet import names
from kvraft.layers.fleet.api import resources
from kvraft.layers.fleet.api.resources import (
    JSON,
    ApiRequest,
    ApiResponse,
    Change,
    Destroy,
    RequestRejected,
    SetDesiredState,
    Submit,
)
from kvraft.layers.fleet.backend import BackendError, UnitBackend
from kvraft.layers.fleet.engine import EngineMetrics
from kvraft.layers.fleet.model import OUTCOME_UNKNOWN
from kvraft.layers.fleet.registry import Registry, UnknownUnit
from kvraft.layers.fleet.registry_cache import RegistryCache
from kvraft.lib.program.logs import logger
from kvraft.lib.versions import FLEET_VERSION

# The number of clients that follow a journal is limited, because each holds a connection and, with
# systemd, a process.
MAX_FOLLOWERS: Final = 64
# A request may fetch at most this many past journal lines, typically about a megabyte.
MAX_JOURNAL_LINES: Final = 10_000
EXIT_STATUS_HEADER: Final = "X-Exit-Status"
"""The header with the exit status of `systemctl status`: 0 for a unit that is active."""

MACHINE_ID_HEADER: Final = "X-Machine-Id"
"""The header with this machine's id, since a unit may be on several machines."""

_NUMBER: Final = re.compile("[0-9]{1,9}")

# The limit on a request body is generous: unit files have a few KB.
MAX_BODY_BYTES: Final = 1 << 20
# How long a request waits for the registry cache to load, or to show the request's write. This is
# less than fleetctl's default timeout of 3 s.
SYNC_TIMEOUT_S: Final = 2.0
SERVER: Final = f"fleetd/{FLEET_VERSION}"
STORE_UNREACHABLE: Final = "fleet server unable to communicate with etcd"
type Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]

METRICS_CONTENT_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"

_log = logger("fleet")


class OutputHandlers:
    """Serves the status and journal of local units, as `systemctl` and `journalctl` print them.

    For a unit on another machine, clients query that machine's fleetd.
    """

    def __init__(self, machine: str, backend: UnitBackend) -> None:
        self._machine = machine
        self._backend = backend
        self._followers: set[asyncio.Timeout] = set()

    async def status(self, request: web.Request) -> web.Response:
        """Serve `.../status`."""
        text, code = await self._backend.status(request.match_info["name"])
        headers = {EXIT_STATUS_HEADER: str(code), MACHINE_ID_HEADER: self._machine}
        return web.Response(text=text, headers=headers)

    async def journal(self, request: web.Request) -> web.StreamResponse:
        """Serve `.../journal?lines=10&follow=true&output=short`."""
        name, count = (
            request.match_info["name"],
            _parse_line_count(request.query.get("lines", "10")),
        )
        output = request.query.get("output", "short")
        if request.query.get("follow") != "true":
            lines = self._backend.journal(name, count, output=output)
            return web.Response(text="".join([f"{line}\n" async for line in lines]))
        if len(self._followers) >= MAX_FOLLOWERS:
            message = f"cannot follow the journal: the limit of {MAX_FOLLOWERS} clients is reached"
            raise RequestRejected(HTTPStatus.TOO_MANY_REQUESTS, message)
        response = web.StreamResponse(headers={hdrs.CONTENT_TYPE: "text/plain; charset=utf-8"})
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(None) as timeout:
                self._followers.add(timeout)
                try:
                    await response.prepare(request)
                    await self._write_lines(name, count, output, response)
                finally:
                    self._followers.discard(timeout)
        return response

    async def _write_lines(
        self, name: str, count: int, output: str, response: web.StreamResponse
    ) -> None:
        """Stream lines until the client disconnects."""
        try:
            async for line in self._backend.journal(name, count, follow=True, output=output):
                await response.write(f"{line}\n".encode())
        except BackendError as error:  # too late for an error status
            await response.write(f"{error}\n".encode())

    async def end_followers(self, _application: web.Application) -> None:
        """Finish the responses that follow a journal, which never end by themselves."""
        for timeout in self._followers:
            timeout.reschedule(asyncio.get_running_loop().time())


def _parse_line_count(text: str) -> int:
    if not _NUMBER.fullmatch(text) or int(text) > MAX_JOURNAL_LINES:
        raise CallerError(f"lines must be a number up to {MAX_JOURNAL_LINES}")
    return int(text)


def application(
    cache: RegistryCache,
    registry: Registry,
    backend: UnitBackend,
    token_limit: int,
    engine: EngineMetrics,
    machine: str,
) -> web.Application:
    api = RegistryHandlers(cache, registry, token_limit)
    output = OutputHandlers(machine, backend)
    fleet_metrics = FleetMetrics(cache, engine)

    async def show_metrics(_request: web.Request) -> web.Response:
        return web.Response(
            body=fleet_metrics.exposition(),
            headers={hdrs.CONTENT_TYPE: METRICS_CONTENT_TYPE},
        )

    app = web.Application(client_max_size=MAX_BODY_BYTES, middlewares=[_error_middleware])
    app.on_response_prepare.append(_set_server_header)
    app.on_shutdown.append(output.end_followers)
    unit = "/kvraft/v1/units/{name}"
    app.router.add_get("/metrics", show_metrics)
    app.router.add_get("/kvraft/v1/fleet", api.fleet)
    app.router.add_get(f"{unit}/status", output.status)
    app.router.add_get(f"{unit}/journal", output.journal)
    app.router.add_get(f"{unit}/tail", api.tail)
    app.router.add_put(f"{unit}/once", api.launch_once)
    app.router.add_route("*", "/{path:.*}", api.fleet_v1)
    return app


class RegistryHandlers:
    """Serves the requests that read or change the registry."""

    def __init__(self, cache: RegistryCache, registry: Registry, token_limit: int) -> None:
        self._cache = cache
        self._registry = registry
        self._token_limit = token_limit
        self._pending_changes: set[asyncio.Task[int]] = set()

    async def fleet_v1(self, request: web.Request) -> web.Response:
        """Serve the API of the original fleetd."""
        api_request = ApiRequest(
            request.method,
            request.path,
            {name: request.query.getall(name) for name in request.query},
            request.headers.getall(hdrs.CONTENT_TYPE, ()),
            await request.read(),
        )
        await self._check_store()
        api_response = resources.handle(self._cache.fleet(), api_request, self._token_limit)
        if api_response.changes:
            # The request may have been queued for a long time, as when this process was paused.
            # Drop it if its client has disconnected, so that it cannot overwrite newer changes.
            if _has_disconnected(request):
                raise RequestRejected(
                    HTTPStatus.REQUEST_TIMEOUT, "the client disconnected; nothing was changed"
                )
            # Complete the changes even if the client disconnects: none may stay half-done.
            change = asyncio.create_task(self._execute(api_response.changes))
            self._pending_changes.add(change)
            change.add_done_callback(self._pending_changes.discard)
            index = await asyncio.shield(change)
            with contextlib.suppress(TimeoutError):  # committed, even if not visible yet
                await self._wait_for_index(index)
        return _to_http_response(api_response)

    async def fleet(self, _request: web.Request) -> web.Response:
        await self._check_store()
        text = resources.fleet_document(self._cache.fleet())
        return _to_http_response(ApiResponse(HTTPStatus.OK, text))

    async def tail(self, request: web.Request) -> web.Response:
        """Return the last log lines of a unit that failed on any machine."""
        text = await self._registry.tail(request.match_info["name"])
        if text is None:
            raise RequestRejected(HTTPStatus.NOT_FOUND, "no log lines are stored for this unit")
        return web.Response(text=text)

    async def launch_once(self, request: web.Request) -> web.Response:
        await self._check_store()
        await self._registry.launch_once(request.match_info["name"])
        return web.Response(status=HTTPStatus.NO_CONTENT)

    async def _check_store(self) -> None:
        """Raise RequestRejected if the store is unreachable; wait briefly for a current view."""
        with contextlib.suppress(TimeoutError):
            await self._wait_for_index(0)
        if not self._cache.connected:
            raise RequestRejected(HTTPStatus.SERVICE_UNAVAILABLE, STORE_UNREACHABLE)

    async def _wait_for_index(self, index: int) -> None:
        async with asyncio.timeout(SYNC_TIMEOUT_S):
            await self._cache.catch_up()
            await self._cache.wait_for_index(index)

    async def _execute(self, changes: Sequence[Change]) -> int:
        """Apply the changes; return the store's index of the last one."""
        return max([await self._apply(change) for change in changes])

    async def _apply(self, change: Change) -> int:
        match change:
            case Submit():
                return await self._registry.submit(*change)
            case SetDesiredState():
                return await self._registry.set_desired_state(*change)
            case Destroy():
                return await self._registry.destroy(*change)
        return await self._registry.set_metadata(*change)


def _has_disconnected(request: web.Request) -> bool:
    """True if the client has closed its connection.

    After this process was paused, the event loop notices the close too late: the request and the
    close were both queued.
    """
    if request.transport is None:
        return True
    connection = select.poll()
    connection.register(request.transport.get_extra_info("socket"), select.POLLRDHUP)
    return bool(connection.poll(0))


@web.middleware
async def _error_middleware(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Send all errors in one format."""
    try:
        if (unit := request.match_info.get("name")) is not None:
            # Validate the route's `{name}`, because it becomes part of keys and paths.
            names.check(unit)
        return await handler(request)
    except web.HTTPRequestEntityTooLarge:
        message = f"the request body exceeds {MAX_BODY_BYTES} bytes"
        rejection: CallerError = RequestRejected(HTTPStatus.REQUEST_ENTITY_TOO_LARGE, message)
    except KvraftError as error:
        rejection = _translate_error(error)
    return _to_http_response(resources.error_response(rejection))


def _translate_error(error: KvraftError) -> CallerError:
    if isinstance(error, UnknownUnit):  # another client destroyed it first
        return RequestRejected(HTTPStatus.NOT_FOUND, "unit does not exist")
    if isinstance(error, CallerError):
        return error
    if isinstance(error, OutcomeUnknown):
        return RequestRejected(
            HTTPStatus.SERVICE_UNAVAILABLE, f"{STORE_UNREACHABLE}; {OUTCOME_UNKNOWN}"
        )
    if isinstance(error, ClientError) and not isinstance(error, EtcdError):
        return RequestRejected(HTTPStatus.SERVICE_UNAVAILABLE, STORE_UNREACHABLE)
    _log.error("cannot serve a request: %s", error)
    return RequestRejected(HTTPStatus.INTERNAL_SERVER_ERROR, str(error))


def _to_http_response(api_response: ApiResponse) -> web.Response:
    headers = {hdrs.CONTENT_TYPE: JSON} if api_response.body else {}
    return web.Response(
        status=api_response.status, body=api_response.body.encode(), headers=headers
    )


async def _set_server_header(_request: web.Request, response: web.StreamResponse) -> None:
    """Set the Server header, except while the store is unreachable, as the original does."""
    response.headers[hdrs.SERVER] = SERVER
    if response.status == HTTPStatus.SERVICE_UNAVAILABLE:
        del response.headers[hdrs.SERVER]


class FleetMetrics(Collector):
    """Collects `/metrics`. Names that the original also has keep their meaning."""

    def __init__(self, cache: RegistryCache, engine: EngineMetrics) -> None:
        self._cache = cache
        self._engine = engine
        self._registry = CollectorRegistry()
        self._registry.register(self)
        ProcessCollector(registry=self._registry)

    def exposition(self) -> bytes:
        return generate_latest(self._registry)

    def collect(self) -> Iterator[Metric]:
        """Called by the Prometheus registry."""
        engine = self._engine
        yield GaugeMetricFamily(
            "fleet_engine_leader_start_time",
            "Unix time at which this engine became the leader; 0 if it is not the leader.",
            engine.leader_since_s,
        )
        yield CounterMetricFamily(
            "fleet_engine_reconcile_count", "Reconciliation passes of this engine.", engine.passes
        )
        for name, text, counts in (
            ("task_count", "Tasks that this engine has completed.", engine.done),
            ("task_failure_count", "Tasks of this engine that have failed.", engine.failed),
        ):
            tasks = CounterMetricFamily(f"fleet_engine_{name}", text, labels=["type"])
            for kind, count in sorted(counts.items()):
                tasks.add_metric([kind], count)
            yield tasks
        yield GaugeMetricFamily(
            "fleet_store_connected", "1 if the store is reachable.", self._cache.connected
        )
        if self._cache.changes:
            yield from self._fleet_metrics()

    def _fleet_metrics(self) -> Iterator[Metric]:
        fleet = self._cache.fleet()
        yield GaugeMetricFamily(
            "fleet_picture_age_seconds",
            "Seconds since the last response from the store.",
            self._cache.age_s(),
        )
        yield GaugeMetricFamily("fleet_machines", "Registered machines.", len(fleet.machines))
        yield _count_gauge(
            "fleet_units",
            "Units by desired state.",
            "desired",
            (str(unit.desired or "unknown") for unit in fleet.units.values()),
        )
        yield _count_gauge(
            "fleet_unit_states",
            "Units on machines by systemd active state.",
            "active",
            (state.active for state in fleet.states.values()),
        )


def _count_gauge(name: str, text: str, label: str, values: Iterable[str]) -> Metric:
    family = GaugeMetricFamily(name, text, labels=[label])
    for value, count in sorted(Counter(values).items()):
        family.add_metric([value], count)
    return family
