"""The state that the connections of a port share, and the limits that apply to all of them.

One timer per second refreshes the Date header and looks for connections past a deadline, so that a
request needs no timer of its own. To serve:

    port = Port(loop, guards, router.serve, max_connections=..., max_body_bytes=...)
    listener = await listen(loop, port.connection, sockets, tls_context)
    port.start()
    ...
    listener.close()
    await port.drain(seconds)

Invariant: `connections` are exactly those not yet lost.
"""

import asyncio
import logging
from asyncio import AbstractEventLoop
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final, Protocol

from kvraft.lib.clock import http_date
from kvraft.lib.http.guards import Guards
from kvraft.lib.http.slots import PRESSURE_THRESHOLD, ConnectionSlots
from kvraft.server.http.buffers import BufferPool
from kvraft.server.http.connection import HttpConnection
from kvraft.server.http.limits import MAX_BUFFERED_BODY_BYTES, MAX_CALLS, MAX_UNSENT_BYTES
from kvraft.server.http.paused import PausedConnection
from kvraft.server.http.scheduling import LoopBudget, Outbox

# When a port begins to drain, it keeps idle connections open for this long, because a request may
# already be on its way.
LAST_REQUEST_S: Final = 0.05
# If HTTP/2 streams are still open after the drain timeout, the port waits up to this much longer,
# because a client cannot safely retry an interrupted gRPC write.
LAST_CALLS_S: Final = 4.0

log = logging.getLogger("kvraft.etcdhttp")


class PortConnection(Protocol):
    """A connection of either HTTP version; `HttpConnection` documents the members."""

    transport: asyncio.Transport

    @property
    def reads(self) -> bool: ...
    def check_deadline(self, now_s: float) -> None: ...
    def is_evictable(self) -> bool: ...
    def announce_close(self) -> None: ...
    def drain(self) -> None: ...
    def abort(self) -> None: ...


class Port(ConnectionSlots[PortConnection]):
    """The state shared by the connections of one or more listeners.

    `serve` receives the connection of each request that has passed the guards, and responds through
    it. `new_connection` creates the connections, which may be of a subclass.
    """

    def __init__(
        self,
        loop: AbstractEventLoop,
        guards: Guards,
        serve: Callable[[Any], None],
        *,
        new_connection: Callable[[Port], HttpConnection] = HttpConnection,
        max_connections: int,
        max_body_bytes: int,
    ) -> None:
        super().__init__(loop, max_connections, log)
        self.guards = guards
        self.serve = serve
        self.new_connection = new_connection
        self.max_body_bytes = max_body_bytes
        self.open_call: Callable[[Any], Any] | None = None
        """Returns the handler of a new HTTP/2 stream (see `http2`); None rejects all gRPC calls."""
        # `open_request` returns the handler of a new HTTP/2 stream that is not a gRPC call. If it
        # is None, such streams are rejected.
        self.open_request: Callable[[Any], Any] | None = None
        # On a proxy, `new_relay` creates the protocol that forwards an unencrypted HTTP/2
        # connection to a member.
        self.new_relay: Callable[[Port], Any] | None = None
        # Requests to these targets are served while their chunked body is still arriving.
        self.duplex_targets: set[bytes] = set()
        self.max_call_bytes = 0  # the largest gRPC message that `open_call` accepts
        self.budget = LoopBudget(loop)
        self.outbox = Outbox(loop)
        self.request_buffers = BufferPool(MAX_BUFFERED_BODY_BYTES)
        self.response_buffers = BufferPool(MAX_UNSENT_BYTES)
        # This counts input that has been read, but waits to be parsed. Each connection has at most
        # one read of it. It has a pool of its own, because a full one ends whole connections.
        self.unparsed_buffers = BufferPool(MAX_BUFFERED_BODY_BYTES)
        self.max_calls = MAX_CALLS
        self.stream_count = 0  # open HTTP/2 streams
        self.draining = False
        self.aborted = False
        # This event is set when a draining port has lost its last connection.
        self._all_closed = asyncio.Event()
        self._paused_connections: list[PausedConnection] | None = None  # None unless paused
        self._refresh()

    @property
    def buffered_bytes(self) -> int:
        """The size of the requests that are still incomplete, or wait."""
        return self.request_buffers.used_bytes

    @property
    def unsent_bytes(self) -> int:
        """The size of the responses to clients that do not keep up."""
        return self.response_buffers.used_bytes

    def connection(self) -> HttpConnection:
        """Create the protocol of a new connection: the factory for `listen`."""
        return self.new_connection(self)

    def serve_routes_over_http2(self) -> None:
        """Serve all routes over HTTP/2, not only gRPC. Required if the TLS context prefers it."""
        # The import is late because it loads the `hpack` package, which only HTTP/2 needs.
        from kvraft.server.http.http2_request import open_request

        self.open_request = open_request

    def switch_to_http2(self, connection: HttpConnection, data: bytes) -> None:
        """Replace an idle connection whose input begins with the preface of HTTP/2."""
        # The import is late because it loads the `hpack` package, which only HTTP/2 needs.
        from kvraft.server.http import http2

        transport = connection.transport
        new_relay = None if transport.get_extra_info("ssl_object") else self.new_relay
        successor = http2.Http2Connection(self) if new_relay is None else new_relay(self)
        transport.set_protocol(successor)
        successor.connection_made(transport)
        connection.connection_lost(None)
        successor.data_received(data)

    def gone(self, connection: PortConnection) -> None:
        self.connections.discard(connection)
        if self.draining and not self.connections:
            self._all_closed.set()

    # --- time --------------------------------------------------------------------------

    def _refresh(self) -> None:
        super()._refresh()
        self.date_line = b"Date: %b\r\n" % http_date().encode()

    def counts_as_progress(self, earlier_unsent_bytes: int, unsent_bytes: int) -> bool:
        """Whether a client has read enough since the last sweep to restart its timeout.

        Under pressure it must have read everything, or a trickle could hold scarce memory forever.
        """
        is_enough = not (unsent_bytes and self.timeouts.evicts_idle)
        return is_enough and unsent_bytes < earlier_unsent_bytes

    def _are_buffers_scarce(self) -> bool:
        return (
            self.request_buffers.is_under_pressure()
            or self.response_buffers.is_under_pressure()
            or self.stream_count > PRESSURE_THRESHOLD * self.max_calls
        )

    def _describe_load(self) -> str:
        requests, responses = self.buffered_bytes >> 20, self.unsent_bytes >> 20
        return (
            f"{super()._describe_load()}, {requests} MiB of unfinished requests and "
            f"{responses} MiB of unsent responses"
            + (f" on {self.stream_count} streams" if self.stream_count else "")
        )

    # --- paused ------------------------------------------------------------------------

    def pause(self) -> None:
        """Stop reading and responding until `resume`; the caller pauses the listeners."""
        if self._paused_connections is None:
            self._paused_connections = []
            for connection in self.connections:
                held = PausedConnection(connection)
                self._paused_connections.append(held)
            if self._timer is not None:
                self._timer.cancel()

    def hold_if_paused(self, connection: PortConnection) -> None:
        """Include an open connection in the current pause, if there is one."""
        if self._paused_connections is not None:
            self._paused_connections.append(PausedConnection(connection))

    def resume(self) -> None:
        """Serve what clients have sent meanwhile."""
        self._release_paused()
        if self._timer is not None:
            self._tick()

    def _release_paused(self) -> None:
        held, self._paused_connections = self._paused_connections, None
        for each in held or ():
            each.release()

    # --- shutdown ----------------------------------------------------------------------

    def abort(self) -> None:
        """Reset all connections, including those that the event loop is still accepting."""
        self.aborted = True
        for connection in list(self.connections):
            connection.abort()

    async def drain(self, timeout_s: float) -> None:
        """Let running requests finish, end open-ended streams, then close all connections.

        A client may just have sent a request on an idle connection, and would not know whether it
        was executed. So busy clients first get a response that announces the close.
        """
        self.draining = True
        self._release_paused()
        self._stop_fast_path()
        await self._wait_all_closed(LAST_REQUEST_S)
        for connection in list(self.connections):
            connection.drain()
        await self._wait_all_closed(timeout_s)
        if self.stream_count:
            await self._wait_all_closed(LAST_CALLS_S)
        for connection in list(self.connections):
            connection.abort()
        self.stop()

    def _stop_fast_path(self) -> None:
        """Make all requests take the general path, whose responses can announce the close."""
        for connection in self.connections:
            connection.announce_close()

    async def _wait_all_closed(self, timeout_s: float) -> None:
        if self.connections:
            with suppress(TimeoutError):
                await asyncio.wait_for(self._all_closed.wait(), timeout_s)
