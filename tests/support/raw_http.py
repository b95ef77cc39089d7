"""HTTP for tests of servers, byte for byte: building requests, and parsing responses.

`scripted.py` is the counterpart for tests of clients.
"""

import asyncio
import contextlib
import json
from collections.abc import AsyncIterator, Awaitable, Callable, Container
from typing import Any, NamedTuple

HOST = b"Host: localhost\r\n"
FORM_TYPE = b"Content-Type: application/x-www-form-urlencoded\r\n"
TIMEOUT_S = 30.0  # on a busy machine


def request(
    method: bytes, target: bytes, body: bytes | None = None, *headers: bytes, host: bytes = HOST
) -> bytes:
    """The bytes of a request; a body is a form unless the headers set another content type."""
    lines = [b"%b %b HTTP/1.1\r\n" % (method, target), host]
    lines += [header + b"\r\n" for header in headers]
    if body is not None:
        if not any(header.lower().startswith(b"content-type") for header in headers):
            lines.append(FORM_TYPE)
        lines.append(b"Content-Length: %d\r\n" % len(body))
    return b"".join(lines) + b"\r\n" + (body or b"")


def get(target: bytes, *headers: bytes) -> bytes:
    return request(b"GET", target, None, *headers)


def put(target: bytes, form: bytes) -> bytes:
    return request(b"PUT", target, form)


class Response(NamedTuple):
    """A parsed response; `fields` are its headers in order."""

    status: int
    fields: list[tuple[bytes, bytes]]
    body: bytes = b""

    @property
    def headers(self) -> dict[bytes, bytes]:
        return dict(self.fields)

    def header(self, name: str) -> str | None:
        """The first header of this name, ignoring case."""
        wanted = name.lower().encode()
        return next((value.decode() for key, value in self.fields if key.lower() == wanted), None)

    @property
    def text(self) -> str:
        return self.body.decode()

    @property
    def document(self) -> Any:
        return json.loads(self.body)


def _parse_head(head: bytes) -> Response:
    first, *lines = head.split(b"\r\n")
    return Response(int(first.split()[1]), [line.partition(b": ")[::2] for line in lines])


def parse_responses(data: bytes, heads: Container[int] = ()) -> list[Response]:
    """Parse a series of complete responses; `heads` has the positions of responses to HEAD."""
    found: list[Response] = []
    while data:
        head, separator, data = data.partition(b"\r\n\r\n")
        assert separator, head
        response, body = _parse_head(head), b""
        if len(found) in heads:
            pass
        elif length := response.header("Content-Length"):
            body, data = data[: int(length)], data[int(length) :]
            assert len(body) == int(length)
        elif response.header("Transfer-Encoding") == "chunked":
            body, data = unchunk(data)
        found.append(response._replace(body=body))
    return found


def parse_response(data: bytes, *, head: bool = False) -> Response:
    """Parse exactly one response; set `head` if the request was a HEAD request."""
    (only,) = parse_responses(data, [0] if head else [])
    return only


def unchunk(data: bytes) -> tuple[bytes, bytes]:
    """Decode a chunked body that is complete; returns it and what follows."""
    pieces: list[bytes] = []
    while True:
        size, _, data = data.partition(b"\r\n")
        length = int(size, 16)
        piece, data = data[:length], data[length:]
        assert data[:2] == b"\r\n"
        data = data[2:]
        if not length:
            return b"".join(pieces), data
        pieces.append(piece)


class Connection:
    """A client connection that shows every byte."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader = reader
        self.writer = writer

    def send(self, method: str, target: str, *headers: str, body: bytes = b"") -> None:
        """Send a request with only these headers, a Host and the length of a body."""
        host = b"" if any(line.startswith("Host:") for line in headers) else b"Host: 127.0.0.1\r\n"
        lines = [*headers, f"Content-Length: {len(body)}"] if body else headers
        head = request(method.encode(), target.encode(), None, *map(str.encode, lines), host=host)
        self.writer.write(head + body)

    async def head(self) -> Response:
        """The next response, without reading its body."""
        async with asyncio.timeout(TIMEOUT_S):
            return _parse_head((await self.reader.readuntil(b"\r\n\r\n"))[:-4])

    async def chunk(self) -> bytes:
        """The next chunk of a chunked body; raises IncompleteReadError if it is cut off."""
        async with asyncio.timeout(TIMEOUT_S):
            size = int(await self.reader.readuntil(b"\r\n"), 16)
            data = await self.reader.readexactly(size)
            await self.reader.readexactly(2)
            return data

    async def response(self) -> Response:
        response, body = await self.head(), b""
        if response.header("Transfer-Encoding") == "chunked":
            while piece := await self.chunk():
                body += piece
        else:
            async with asyncio.timeout(TIMEOUT_S):
                body = await self.reader.readexactly(int(response.header("Content-Length") or 0))
        return response._replace(body=body)

    async def request(self, method: str, target: str, *headers: str, body: bytes = b"") -> Response:
        self.send(method, target, *headers, body=body)
        return await (self.head() if method == "HEAD" else self.response())

    async def is_closed(self) -> bool:
        """Wait for the next byte; True if the server closes the connection instead."""
        async with asyncio.timeout(TIMEOUT_S):
            try:
                return not await self.reader.read(1)
            except ConnectionError:
                return True

    async def close(self) -> None:
        self.writer.transport.abort()
        with contextlib.suppress(OSError):
            await self.writer.wait_closed()


type Connect = Callable[..., Awaitable[Connection]]


@contextlib.asynccontextmanager
async def connecting(host: str, port: int) -> AsyncIterator[Connect]:
    """A function that opens connections to this address; they are closed on exit."""
    async with contextlib.AsyncExitStack() as stack:

        async def connect(**options: Any) -> Connection:
            streams = await asyncio.open_connection(host, port, limit=1 << 22, **options)
            connection = Connection(*streams)
            stack.push_async_callback(connection.close)
            return connection

        yield connect
