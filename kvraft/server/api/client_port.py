"""A client port: what all its connections share, and what keeps them in bounds.

`Port` serves anything over HTTP, `ClientPort` a member.

One timer a second refreshes the date that answers carry and looks for connections that have
exceeded a deadline, so that a request costs no timer of its own. To serve:

    port = ClientPort(service, loop)
    server = await loop.create_server(port.connection, host, number)
    port.start()
    ...
    server.close()
    await port.drain(seconds)

Must not know what the routes do. Invariant: `connections` are exactly those not yet lost.
"""

from __future__ import annotations

import asyncio
import logging
from asyncio import AbstractEventLoop
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from kvraft.lib.clock import http_date
from kvraft.lib.http.guards import Guards
from kvraft.lib.http.limits import PRESSURE_THRESHOLD
from kvraft.lib.http.slots import ConnectionSlots, connection_cap
from kvraft.server.api.access import AccessControl
from kvraft.server.api.auth import add_auth_routes
from kvraft.server.api.backup import add_backup_route
from kvraft.server.api.keys import Keys, StartupQueue
from kvraft.server.api.keys_route import METHODS, PREFIX, KeysRoute
from kvraft.server.api.limits import (
    LAST_REQUEST_S,
    MAX_BUFFERED_BODY_BYTES,
    MAX_CACHED_HEADER_BYTES,
    MAX_CACHED_HEADERS,
    MAX_FORM_BYTES,
    MAX_UNSENT_BYTES,
)
from kvraft.server.api.members import add_member_routes
from kvraft.server.api.request_metrics import HttpMetrics, SlowRequests
from kvraft.server.api.service import Service, Upstream
from kvraft.server.api.status_routes import add_status_routes
from kvraft.server.http.connection import HttpConnection
from kvraft.server.http.exchange import Exchange
from kvraft.server.http.paused import PausedConnection
from kvraft.server.http.response import JSON, METRICS, status_line
from kvraft.server.http.router import Router
from kvraft.server.http.scheduling import LoopBudget, Outbox

log = logging.getLogger("kvraft.etcdhttp")

_ABOUT_BODY: Final = frozenset((b"expect", b"transfer-encoding"))  # which may follow later


class Port(ConnectionSlots[HttpConnection]):
    """The shared side of the connections of one or more listeners.

    `serve` gets each request whose origin has been checked, and answers it through the exchange.
    `forward`, if given, gets plain requests on keys without a longer look at them, apart from reads
    while `serves_reads`.
    """

    def __init__(
        self,
        loop: AbstractEventLoop,
        guards: Guards,
        serve: Callable[[Exchange], None],
        *,
        forward: Callable[[Exchange], None] | None = None,
        max_connections: int,
        max_body_bytes: int,
    ) -> None:
        super().__init__(loop, max_connections, log)
        self.guards = guards
        self.serve = serve
        self.forward = forward
        self.serves_reads = forward is None
        self.max_body_bytes = max_body_bytes
        self.budget = LoopBudget(loop)
        self.outbox = Outbox(loop)
        self.buffered_bytes = 0  # of requests that are still incomplete, or wait
        self.unsent_bytes = 0  # of answers to clients that do not keep up
        self.header_cache: dict[bytes, int] = {}
        """What followed the target of plain requests that were served, and the size of the body."""
        self.draining = False
        self._last_gone = asyncio.Event()  # set when a draining port has lost its last connection
        self._held: list[PausedConnection] | None = None  # while paused
        self._refresh()

    def connection(self) -> HttpConnection | PausedConnection:
        """Make the protocol of a new connection: the factory for `loop.create_server`."""
        connection = self._new_connection()
        if self._held is None:
            return connection
        held = PausedConnection(connection)
        self._held.append(held)
        return held

    def _new_connection(self) -> HttpConnection:
        return HttpConnection(self)

    def cache_headers(self, fields: list[tuple[bytes, bytes]], body_bytes: int) -> None:
        """A plain read or write had these headers; what is spelled like this is one, too."""
        forwards = self.forward is not None and (body_bytes or not self.serves_reads)
        if forwards or any(name.lower() in _ABOUT_BODY for name, _ in fields):
            return
        lines = [b"%b: %b\r\n" % field for field in fields]
        head = b" HTTP/1.1\r\n%b\r\n" % b"".join(lines)
        if len(head) <= MAX_CACHED_HEADER_BYTES:
            if len(self.header_cache) >= MAX_CACHED_HEADERS:
                self.header_cache.clear()
            self.header_cache[head] = body_bytes

    def gone(self, connection: HttpConnection) -> None:
        self.connections.discard(connection)
        if self.draining and not self.connections:
            self._last_gone.set()

    # --- time --------------------------------------------------------------------------

    def _refresh(self) -> None:
        super()._refresh()
        self.date_line = b"Date: %b\r\n" % http_date().encode()

    def _is_under_pressure(self) -> bool:
        return (
            super()._is_under_pressure()
            or self.buffered_bytes > PRESSURE_THRESHOLD * MAX_BUFFERED_BODY_BYTES
            or self.unsent_bytes > PRESSURE_THRESHOLD * MAX_UNSENT_BYTES
        )

    def _load(self) -> str:
        requests, responses = self.buffered_bytes >> 20, self.unsent_bytes >> 20
        return (
            f"{super()._load()}, {requests} MiB of unfinished requests and {responses} MiB of "
            "answers that nobody takes"
        )

    # --- paused ------------------------------------------------------------------------

    def pause(self) -> None:
        """Neither read nor answer anything until `resume`; the listeners are the caller's."""
        if self._held is None:
            self._held = []
            for connection in self.connections:
                held = PausedConnection(connection)
                held.take(connection.transport)
                self._held.append(held)
            if self._timer is not None:
                self._timer.cancel()

    def resume(self) -> None:
        """Go on with what clients have sent meanwhile."""
        self._release_held()
        if self._timer is not None:
            self._tick()

    def _release_held(self) -> None:
        held, self._held = self._held, None
        for each in held or ():
            each.release()

    # --- the end -----------------------------------------------------------------------

    async def drain(self, timeout_s: float) -> None:
        """Let running requests finish, end watches, then close all connections that are left.

        A client may just have sent a request on an idle connection, and would not know whether that
        was done. So busy clients are told first.
        """
        self.draining = True
        self._release_held()
        self.header_cache.clear()
        for connection in self.connections:
            connection.announce_close()
        await self._all_gone(LAST_REQUEST_S)
        for connection in list(self.connections):
            connection.drain()
        await self._all_gone(timeout_s)
        for connection in list(self.connections):
            connection.abort()
        self.stop()

    async def _all_gone(self, timeout_s: float) -> None:
        if self.connections:
            with suppress(TimeoutError):
                await asyncio.wait_for(self._last_gone.wait(), timeout_s)


class ClientPort(Port):
    """The client port of a member, or of a copy of its keys with members `upstream`."""

    def __init__(
        self,
        service: Service,
        loop: AbstractEventLoop,
        guards: Guards | None = None,
        upstream: Upstream | None = None,
    ) -> None:
        self.service = service
        self._upstream = upstream
        self.router = router = Router()
        super().__init__(
            loop,
            Guards() if guards is None else guards,
            router.serve if upstream is None else self._serve_or_forward,
            forward=None if upstream is None else upstream.forward,
            max_connections=connection_cap(),
            max_body_bytes=MAX_FORM_BYTES,
        )
        self.metrics = HttpMetrics()
        self.slow = SlowRequests(service)
        self.startup = startup = StartupQueue(service, loop)
        self.keys = Keys(service, startup, self.budget)
        self.access = AccessControl(service, loop, startup)
        self.auth = self.access.auth
        route = KeysRoute(self.keys, self.access)
        router.add(PREFIX, METHODS, route)
        router.add(PREFIX + b"/", METHODS, route)
        add_auth_routes(router, service, self.access, loop)
        add_member_routes(router, service)
        add_status_routes(router, service)
        router.add(b"/metrics", (), self._show_metrics)
        add_backup_route(router, service, loop)

    def _new_connection(self) -> HttpConnection:
        return HttpConnection(self, self)

    def _serve_or_forward(self, exchange: Exchange) -> None:
        assert self._upstream is not None
        if not self._upstream.takes(exchange):
            self.router.serve(exchange)

    def _show_metrics(self, exchange: Exchange) -> None:
        metrics = self.metrics
        metrics.connections = len(self.connections)
        metrics.recursive_reads = self.keys.recursive_reads
        self.service.diagnostics.metrics(metrics, lambda text: exchange.respond(200, METRICS, text))

    def success_headers(self, index: int) -> bytes:
        """The headers of an answer about keys that went well."""
        service = self.service
        return b"%b%bX-Etcd-Index: %d\r\nX-Raft-Index: %d\r\nX-Raft-Term: %d\r\n" % (
            JSON,
            self.cluster_header,
            index,
            service.applied_index,
            service.applied_term,
        )

    def stop(self) -> None:
        self.startup.close()
        self.access.close()
        super().stop()

    def _refresh(self) -> None:
        super()._refresh()
        self.refresh_headers()

    def refresh_headers(self) -> None:
        """Rebuild the cached response headers now, instead of within the next second."""
        cluster_id = self.service.cluster_id_hex
        # Clients take a placeholder for another cluster, but tolerate a missing header.
        self.cluster_header = b"X-Etcd-Cluster-Id: %b\r\n" % cluster_id if cluster_id else b""
        if self._upstream is not None:
            self.serves_reads = self._upstream.is_current()
            self.cluster_header += self._upstream.age_header()
        self.error_start = b"%b%bX-Etcd-Index: " % (JSON, self.cluster_header)
        rest = (
            b"%bX-Etcd-Index: %%d\r\nX-Raft-Index: %%d\r\nX-Raft-Term: %%d\r\n"
            b"%bContent-Length: %%d\r\n\r\n%%b"
        ) % (JSON + self.cluster_header, self.date_line)
        self.ok_template = status_line(200, False) + rest
        self.created_template = status_line(201, False) + rest
