"""The port of the discovery service: Host and Origin checks, and the access log."""

import socket
import time
from typing import Final, TextIO
from urllib.parse import urlsplit

from aiohttp import web

from kvraft.lib.http.aiohttp_guard import Connection, GuardedServer
from kvraft.lib.http.guards import Guards, RejectionTexts
from kvraft.lib.http.slots import connection_cap
from kvraft.lib.program import logs
from kvraft.lib.quoting import one_line
from kvraft.server.bootstrap import addresses
from kvraft.server.bootstrap.addresses import ListenGroup
from kvraft.server.discovery import limits
from kvraft.server.discovery.service import SENT_BYTES, DiscoveryService
from kvraft.server.http.target import normalize_start

REJECTION_TEXTS: Final = RejectionTexts(
    host=b"The host name %b is not allowed; "
    b"start the service with --host http://NAME:PORT, or use its IP address\n",
    origin=b"The discovery service rejects cross-origin changes from browsers; use curl\n",
)
_log = logs.logger("discovery")
_LOG_ESCAPES: Final = {ord('"'): '\\"', ord("\\"): "\\\\"}


class TolerantConnection(Connection):
    """A connection that accepts the same irregular request starts as etcd."""

    # This buffers the start of the first request, and becomes None once that start is normalized.
    _start_buffer: bytes | None = b""

    def data_received(self, data: bytes) -> None:
        """Normalize the first request of the connection.

        Only the parser knows where a later one begins, and clients that keep connections send
        well-formed requests.
        """
        if self._start_buffer is not None:
            data = (self._start_buffer + data).lstrip(b"\r\n")
            # The request line is kept, since some pages accept any method.
            normalized = normalize_start(data, limits.MAX_LINE_BYTES, lambda line: line)
            self._start_buffer = data if normalized is None else None
            if normalized is None:
                return
            data = normalized
        super().data_received(data)


class DiscoveryListener(GuardedServer):
    """Listens for the clients of a service.

    `access_log`, if given, receives a line for each request.
    """

    connection = TolerantConnection

    def __init__(
        self,
        service: DiscoveryService,
        max_connections: int = limits.MAX_CONNECTIONS,
        access_log: TextIO | None = None,
    ) -> None:
        self._service = service
        self._access_log = access_log
        names = {socket.gethostname(), urlsplit(service.host).hostname or ""}
        self._web_server = web.Server(
            service.handle,
            # Cancelling the handler ends the watch of a client that has disconnected.
            handler_cancellation=True,
        )
        guards = Guards(names, texts=REJECTION_TEXTS)
        super().__init__(self._web_server, guards, _log, min(max_connections, connection_cap()))

    async def start(self, url: str) -> int:
        """Listen on `url`, and return the port that was bound. Raises OSError."""
        (bound,) = await addresses.bind_all(ListenGroup((url,)))
        for sock in bound[url]:
            await self.open(sock=sock)
        port: int = bound[url][0].getsockname()[1]
        return port

    async def stop(self) -> None:
        """Close the port and all connections, and end open watches."""
        self.close()
        self._service.end_watches()
        self._web_server.pre_shutdown()
        await self._web_server.shutdown(limits.DRAIN_S)

    async def respond(self, request: web.BaseRequest) -> web.StreamResponse:
        started_s = time.time()
        response = await super().respond(request)
        if self._access_log is not None:
            self._access_log.write(format_access_line(request, response, started_s) + "\n")
            self._access_log.flush()
        return response


def format_access_line(request: web.BaseRequest, response: web.StreamResponse, now_s: float) -> str:
    """Format a request in the Common Log Format."""
    when = time.strftime("%d/%b/%Y:%H:%M:%S %z", time.localtime(now_s))
    version = f"HTTP/{request.version.major}.{request.version.minor}"
    line = one_line(f"{request.method} {request.raw_path} {version}".translate(_LOG_ESCAPES))
    size = request.get(SENT_BYTES, 0)
    if isinstance(response, web.Response) and isinstance(response.body, bytes):
        size = 0 if request.method == "HEAD" else len(response.body)
    return f'{request.remote or "-"} - - [{when}] "{line}" {response.status} {size}'
