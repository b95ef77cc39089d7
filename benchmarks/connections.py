"""Watchers that cost little CPU: each sends one request, and then only counts its events."""

import asyncio
import ssl
from collections.abc import Callable
from typing import Final, Self, cast

from jepsen_like.cluster.members import LOCALHOST

RESPONSE_TIMEOUT_S: Final = 120.0  # for a whole group; the machine may be small
HEADERS_END: Final = b"\r\n\r\n"


class CountingConnection(asyncio.Protocol):
    def __init__(self, group: ConnectionGroup) -> None:
        self.group = group
        self.has_response = False
        self.tail = b""  # the last bytes, since an event's marker may come in two pieces
        self.events = 0
        self.transport: asyncio.Transport | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)  # uvloop's is not a subclass
        self.transport.write(self.group.request)

    def data_received(self, data: bytes) -> None:
        if not self.has_response:
            headers, end, data = (self.tail + data).partition(HEADERS_END)
            if not end:
                self.tail = headers
                return
            self.has_response, self.tail = True, b""
            self.group.on_response(headers)
        data = self.tail + data
        self.tail = data[1 - len(self.group.marker) :]
        count = data.count(self.group.marker)
        if count:
            self.events += count
            self.group.on_events(self, count)

    def connection_lost(self, error: Exception | None) -> None:
        self.group.on_end()


class ConnectionGroup:
    """Connections to one local port; they are closed when the context exits."""

    def __init__(
        self, port: int, count: int, request: bytes, tls: ssl.SSLContext | None, marker: bytes
    ) -> None:
        self.port = port
        self.count = count
        self.request = request
        self.tls = tls
        self.marker = marker  # occurs once in each event
        self.connections: list[CountingConnection] = []
        self.responses = 0
        self.lost = 0  # ended by the server, or broken
        self.rejection = b""
        self._complete = 0  # watchers that have all events that are waited for
        self._wanted = 0
        self._closing = False
        self._changed = asyncio.Event()

    async def __aenter__(self) -> Self:
        """Open all connections, and wait for the response headers of each."""
        try:
            for _ in range(self.count):
                _, connection = await asyncio.get_running_loop().create_connection(
                    lambda: CountingConnection(self), LOCALHOST, self.port, ssl=self.tls
                )
                self.connections.append(connection)
            await self._until(lambda: self.responses == self.count, "a response")
        except BaseException:
            self.close()
            raise
        return self

    async def __aexit__(self, *_error: object) -> None:
        self.close()
        await asyncio.sleep(0)  # the loop closes sockets in its next iteration

    def close(self) -> None:
        self._closing = True
        for one in self.connections:
            if one.transport is not None:
                one.transport.abort()

    def expect(self, events: int) -> None:
        """Start waiting for so many further events on each connection."""
        self._wanted = events
        self._complete = 0
        for one in self.connections:
            one.events = 0

    async def arrived(self) -> None:
        """Return once all connections have the expected events."""
        await self._until(lambda: self._complete == self.count, "its events")

    def on_response(self, headers: bytes) -> None:
        if not headers.startswith(b"HTTP/1.1 200"):
            self.rejection = headers
        self.responses += 1
        if self.responses == self.count or self.rejection:
            self._changed.set()

    def on_events(self, one: CountingConnection, count: int) -> None:
        if one.events - count < self._wanted <= one.events:
            self._complete += 1
            if self._complete == self.count:
                self._changed.set()

    def on_end(self) -> None:
        if not self._closing:
            self.lost += 1
            self._changed.set()

    async def _until(self, done: Callable[[], bool], what: str) -> None:
        """Wait for `done`. Raises ConnectionError if a connection is lost, or TimeoutError."""
        async with asyncio.timeout(RESPONSE_TIMEOUT_S):
            while self.rejection or not done():
                if self.lost or self.rejection:
                    status_line = self.rejection.decode(errors="replace").partition("\r\n")[0]
                    raise ConnectionError(
                        f"{self.lost} of {len(self.connections)} connections closed before each "
                        f"had {what}; last error response: {status_line!r}"
                    )
                self._changed.clear()
                await self._changed.wait()
