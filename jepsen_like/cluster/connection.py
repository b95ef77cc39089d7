"""An HTTP connection that knows whether a request may have reached the server.

That decides the operation's outcome: a refused connection means that nothing was applied, whereas
an error after the first byte was sent leaves the outcome unknown.
"""

import asyncio
import json
import re
import socket
from collections.abc import AsyncIterator
from typing import Any, NamedTuple, Self
from urllib.parse import urlencode

CONNECT_TIMEOUT_S = 1.0
SMALL_SEGMENT_BYTES = 536  # the kernel of the other end buffers in proportion to them
LINE_BYTES = 1 << 20  # the longest line of a response that is read at once

# Without keepalive, a client that only waits never notices a peer whose reset was lost.
KEEPALIVE = (
    (socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1),
    (socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 3),
    (socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 1),
    (socket.IPPROTO_TCP, socket.TCP_KEEPCNT, 5),
)

type Address = tuple[str, int]
BROKEN = (OSError, EOFError, TimeoutError, ValueError, asyncio.LimitOverrunError)
"""The errors that may end reading from a connection."""


class NotSentError(Exception):
    """No server listens there: the request was certainly not seen."""


class ConnectionLostError(Exception):
    """The connection closed or timed out after the request was sent."""


class Response(NamedTuple):
    """One HTTP response; header names are in lower case."""

    status: int
    headers: dict[str, str]
    body: bytes

    def document(self) -> dict[str, Any]:
        found: dict[str, Any] = json.loads(self.body)
        return found

    def metric(self, name: str) -> int | None:
        """The value of a metric without labels; None if the server does not export it."""
        match = re.search(rb"^%b (\S+)$" % name.encode(), self.body, re.MULTILINE)
        return None if match is None else int(float(match[1]))


class Connection:
    """One connection, for one request at a time."""

    def __init__(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, host: str
    ) -> None:
        self._reader = reader
        self._writer = writer
        self._host = host

    @classmethod
    async def open(
        cls,
        address: Address,
        timeout_s: float = CONNECT_TIMEOUT_S,
        buffer_bytes: int = LINE_BYTES,
    ) -> Self:
        """Connect to a host and port. Raises NotSentError."""
        try:
            async with asyncio.timeout(timeout_s):
                link = await _connected(address, buffer_bytes)
                reader, writer = await asyncio.open_connection(sock=link, limit=buffer_bytes)
        except (OSError, TimeoutError) as error:
            raise NotSentError(repr(error)) from error
        return cls(reader, writer, address[0])

    async def request(
        self, method: str, target: str, form: dict[str, str] | None, timeout_s: float
    ) -> Response:
        """Send a request and read the whole response. Raises ConnectionLostError."""
        try:
            async with asyncio.timeout(timeout_s):
                self._send(method, target, form)
                status, headers = await self._head()
                if headers.get("transfer-encoding") == "chunked":
                    body = b"".join([chunk async for chunk in self._chunks()])
                else:
                    body = await self._reader.readexactly(int(headers.get("content-length", "0")))
        except BROKEN as error:
            raise ConnectionLostError(repr(error)) from error
        return Response(status, headers, body)

    async def begin(self, target: str, timeout_s: float) -> tuple[int, dict[str, str]]:
        """Send a long-running GET; return status and headers, which come at once.

        Raises ConnectionLostError. `lines` reads the body.
        """
        try:
            async with asyncio.timeout(timeout_s):
                self._send("GET", target, None)
                return await self._head()
        except BROKEN as error:
            raise ConnectionLostError(repr(error)) from error

    async def lines(self, headers: dict[str, str]) -> AsyncIterator[bytes]:
        """Yield a chunked body line by line, any other whole. Raises ConnectionLostError."""
        try:
            if headers.get("transfer-encoding") != "chunked":
                yield await self._reader.readexactly(int(headers.get("content-length", "0")))
                return
            rest = b""
            async for chunk in self._chunks():
                *lines, rest = (rest + chunk).split(b"\n")
                for line in lines:
                    yield line
        except BROKEN as error:
            raise ConnectionLostError(repr(error)) from error

    @property
    def ended(self) -> bool:
        """Whether the server has closed it, as far as is known: nothing is sent then."""
        return self._reader.at_eof()

    def close(self) -> None:
        self._writer.transport.abort()

    def _send(self, method: str, target: str, form: dict[str, str] | None) -> None:
        body = b"" if form is None else urlencode(form).encode()
        lines = [f"{method} {target} HTTP/1.1", f"Host: {self._host}"]
        if form is not None:
            lines.append("Content-Type: application/x-www-form-urlencoded")
            lines.append(f"Content-Length: {len(body)}")
        self._writer.write("\r\n".join([*lines, "", ""]).encode() + body)

    async def _head(self) -> tuple[int, dict[str, str]]:
        head = (await self._reader.readuntil(b"\r\n\r\n")).decode("latin-1")
        first, *lines = head.rstrip().split("\r\n")
        pairs = (line.split(": ", 1) for line in lines)
        return int(first.split()[1]), {name.lower(): value for name, value in pairs}

    async def _chunks(self) -> AsyncIterator[bytes]:
        while True:
            size = int((await self._reader.readuntil(b"\r\n")).strip(), 16)
            data = await self._reader.readexactly(size + 2)
            if not size:
                return
            yield data[:-2]


async def _connected(address: Address, buffer_bytes: int) -> socket.socket:
    """A connected socket. With a small buffer its other end cannot send far ahead either."""
    link = socket.socket()
    try:
        link.setblocking(False)
        for level, option, value in KEEPALIVE:
            link.setsockopt(level, option, value)
        if buffer_bytes < LINE_BYTES:
            link.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, buffer_bytes)
            link.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, SMALL_SEGMENT_BYTES)
        await asyncio.get_running_loop().sock_connect(link, address)
    except BaseException:
        link.close()
        raise
    return link


async def get_once(address: Address, target: str, timeout_s: float) -> Response:
    """GET on a connection of its own. Raises NotSentError or ConnectionLostError."""
    connection = await Connection.open(address)
    try:
        return await connection.request("GET", target, None, timeout_s)
    finally:
        connection.close()
