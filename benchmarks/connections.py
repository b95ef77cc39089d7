"""Connections that are cheap enough to hold tens of thousands in one process next to the server.

Each sends at most one request and then only counts: response headers, and events, which end with
`}` and a line feed in both servers' responses. Nothing else is parsed.

One address has 28,000 ports for outgoing connections, so the connections come from as many loopback
addresses as they need.
"""

from __future__ import annotations

import asyncio
import socket
import ssl
import time
from collections.abc import Callable, Sequence
from typing import Final, Self, cast

from benchmarks.load import VALUE_BYTES

RESPONSE_TIMEOUT_S: Final = 120.0  # for a whole group; the machine may be small
PER_ADDRESS: Final = 25_000  # below the 28 232 ports that Linux gives out
OPENING: Final = 200  # concurrent connection attempts; below any server's backlog
# See ip(7): without it each socket searches all ports that are taken, which costs seconds in all.
IP_BIND_ADDRESS_NO_PORT: Final = 24
HEADERS_END: Final = b"\r\n\r\n"
EVENT_END: Final = b"}\n"


def get(host: str, target: str) -> bytes:
    """A minimal GET request."""
    return f"GET {target} HTTP/1.1\r\nHost: {host}\r\n\r\n".encode()


def watch(host: str, key: str) -> bytes:
    return get(host, f"/v2/keys{key}?wait=true&stream=true")


class CountingConnection(asyncio.Protocol):
    def __init__(self, group: ConnectionGroup) -> None:
        self.group = group
        self.has_response = False
        self.tail = b""  # the last bytes, since an event's marker may come in two pieces
        self.events = 0
        self.transport: asyncio.Transport | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)  # uvloop's is not a subclass
        if self.group.request:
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
    """Connections spread round-robin over one or more servers; closed when the context exits."""

    def __init__(
        self,
        addresses: Sequence[tuple[str, int]],
        count: int,
        request: bytes = b"",
        tls: ssl.SSLContext | None = None,
        marker: bytes = EVENT_END,
    ) -> None:
        self.addresses = addresses
        self.count = count
        self.request = request
        self.tls = tls
        self.marker = marker  # occurs once in each event
        self.connections: list[CountingConnection] = []
        self.responses = 0
        self.lost = 0  # ended by the server, or broken
        self.rejection = b""
        self.arrivals_s: list[float] = []  # when each watcher had all events that are waited for
        self._wanted = 0
        self._closing = False
        self._changed = asyncio.Event()

    async def __aenter__(self) -> Self:
        """Open all connections, a few at a time, and wait for the response headers of each."""
        try:
            await self.grow(self.count)
        except BaseException:
            self.close()
            raise
        return self

    async def grow(self, count: int) -> None:
        self.count = count
        for begin in range(len(self.connections), self.count, OPENING):
            numbers = range(begin, min(begin + OPENING, self.count))
            self.connections += await asyncio.gather(*map(self._connect, numbers))
            if self.request:
                await self._until(lambda: self.responses == len(self.connections), "a response")

    async def _connect(self, number: int) -> CountingConnection:
        """Open one connection, from the next loopback address."""
        loop = asyncio.get_running_loop()
        sock = socket.socket()
        try:
            sock.setblocking(False)
            sock.setsockopt(socket.IPPROTO_IP, IP_BIND_ADDRESS_NO_PORT, 1)
            sock.bind((f"127.0.0.{1 + number // PER_ADDRESS}", 0))
            await loop.sock_connect(sock, self.addresses[number % len(self.addresses)])
            _, one = await loop.create_connection(
                lambda: CountingConnection(self),
                sock=sock,
                ssl=self.tls,
                server_hostname="" if self.tls else None,
            )
        except BaseException:
            sock.close()
            raise
        return one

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
        self.arrivals_s = []
        for one in self.connections:
            one.events = 0

    async def arrived(self) -> list[float]:
        """The monotonic times at which the connections had all expected events, earliest first."""
        await self._until(lambda: len(self.arrivals_s) == len(self.connections), "its events")
        return self.arrivals_s

    def on_response(self, headers: bytes) -> None:
        if not headers.startswith(b"HTTP/1.1 200"):
            self.rejection = headers
        self.responses += 1
        if self.responses == len(self.connections) or self.rejection:
            self._changed.set()

    def on_events(self, one: CountingConnection, count: int) -> None:
        if one.events - count < self._wanted <= one.events:
            self.arrivals_s.append(time.monotonic())
            if len(self.arrivals_s) == len(self.connections):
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


class Writer:
    """A persistent connection that changes a key repeatedly."""

    def __init__(self, host: str, port: int) -> None:
        self._address = host, port
        self._reader: asyncio.StreamReader
        self._writer: asyncio.StreamWriter

    async def __aenter__(self) -> Self:
        self._reader, self._writer = await asyncio.open_connection(*self._address)
        return self

    async def __aexit__(self, *_error: object) -> None:
        self._writer.transport.abort()

    async def change(self, key: str) -> None:
        """Set the key and wait for the response."""
        body = b"value=" + b"v" * VALUE_BYTES
        headers = (
            f"PUT /v2/keys{key} HTTP/1.1\r\nHost: {self._address[0]}\r\n"
            "Content-Type: application/x-www-form-urlencoded\r\n"
            f"Content-Length: {len(body)}\r\n\r\n"
        )
        self._writer.write(headers.encode() + body)
        try:
            async with asyncio.timeout(RESPONSE_TIMEOUT_S):
                response = await self._reader.readuntil(EVENT_END)
        except asyncio.IncompleteReadError as error:
            raise ConnectionError("the server closed a writer's connection") from error
        if not response.startswith(b"HTTP/1.1 20"):
            raise ConnectionError(f"a write was rejected: {response[:500]!r}")
