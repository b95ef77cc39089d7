"""An HTTP server that sends scripted responses, byte for byte, and records the requests.

`Scripted` is for tests that have an event loop, `Stub` for those that block. Responses are raw
bytes, so that a test can break a connection at any point.
"""

import asyncio
import json
import socket
import ssl
import struct
from collections.abc import Awaitable, Callable
from contextlib import ExitStack, closing
from typing import Any, Final, NamedTuple, Self

from multidict import CIMultiDict

from kvraft.client.loopthread import Portal


class Seen(NamedTuple):
    """A received request. Header names are case-insensitive."""

    method: str
    target: str
    headers: CIMultiDict[str]
    body: bytes

    def __str__(self) -> str:
        return f"{self.method} {self.target}"


type Act = Callable[[Seen, asyncio.StreamWriter], Awaitable[None]]
type Responder = Callable[[Seen], bytes | None]
"""Returns the bytes to send, which may be empty, or None to close the connection."""


class Close(Exception):
    """Raised by an action to close the connection gracefully."""


async def read_head(reader: asyncio.StreamReader) -> tuple[str, list[tuple[str, str]]]:
    """The first line and the headers of a request or a response."""
    first = (await reader.readuntil(b"\n")).decode("latin-1").rstrip("\r\n")
    if "HTTP/1." not in first:
        raise Close(first)  # a client of another protocol may wait for a response
    headers = []
    while line := (await reader.readuntil(b"\n")).decode("latin-1").rstrip("\r\n"):
        name, _, value = line.partition(": ")
        headers.append((name, value))
    return first, headers


# --- responses --------------------------------------------------------------------------


def head(status: int, length: int | None = None, **headers: object) -> bytes:
    """`X_Etcd_Index=5` becomes a header of that name with dashes. No length: chunks follow."""
    lines = [f"HTTP/1.1 {status} Whatever"]
    lines += [f"{name.replace('_', '-')}: {value}" for name, value in headers.items()]
    lines.append("Transfer-Encoding: chunked" if length is None else f"Content-Length: {length}")
    return "\r\n".join([*lines, "", ""]).encode()


def http_response(status: int, body: object = b"", **headers: object) -> bytes:
    """A complete response. A body other than text or bytes is encoded as JSON."""
    text = body if isinstance(body, str | bytes) else json.dumps(body)
    data = text.encode() if isinstance(text, str) else text
    return head(status, len(data), **headers) + data


def by_path(routes: dict[str, bytes]) -> Responder:
    """Select the response by path, ignoring the query."""
    unknown = http_response(404, "404 page not found\n")
    return lambda seen: routes.get(seen.target.partition("?")[0], unknown)


# --- what a server does with a request --------------------------------------------------


def sends(source: Responder | bytes | None) -> Act:
    """Send these bytes, or the function's result. They need not be a complete response."""

    async def act(seen: Seen, writer: asyncio.StreamWriter) -> None:
        text = source(seen) if callable(source) else source
        writer.write(text or b"")
        if text is None or b"Connection: close" in text:
            raise Close

    return act


def responds(status: int, body: object = b"", **headers: object) -> Act:
    """Send a complete response, or only its headers for a HEAD request."""
    whole = http_response(status, body, **headers)
    headers_only = whole[: whole.index(b"\r\n\r\n") + 4]
    return sends(lambda seen: headers_only if seen.method == "HEAD" else whole)


def breaks(data: bytes = b"") -> Act:
    """Send part of a response, then close the connection."""

    async def act(_: Seen, writer: asyncio.StreamWriter) -> None:
        writer.write(data)
        raise Close

    return act


async def resets(_: Seen, writer: asyncio.StreamWriter) -> None:
    """Reset the connection."""
    sock: socket.socket = writer.get_extra_info("socket")
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    raise Close


RESULT: Final = {"action": "get", "node": {"key": "/a", "value": "1", "modifiedIndex": 7}}
SUCCESS: Final = responds(200, RESULT, X_Etcd_Index=7)


# --- servers ----------------------------------------------------------------------------


class Scripted:
    """Listens on a free local port, and passes each request to `act`."""

    def __init__(self, act: Act = SUCCESS, *, tls: ssl.SSLContext | None = None) -> None:
        self.act = act
        self.seen: list[Seen] = []
        self.connections = 0  # accepted so far
        self.serving: dict[asyncio.Task[Any], asyncio.StreamWriter] = {}
        self.port = 0
        self._tls = tls
        self._failure: Exception | None = None

    @property
    def host(self) -> str:
        return f"127.0.0.1:{self.port}"

    @property
    def url(self) -> str:
        return f"{'https' if self._tls else 'http'}://{self.host}"

    async def __aenter__(self) -> Self:
        await self.listen()
        return self

    async def __aexit__(self, *_error: object) -> None:
        self.cut()
        for task in self.serving:
            task.cancel()
        if self.serving:
            await asyncio.wait(self.serving)
        await asyncio.sleep(0)  # sockets are closed in the next loop iteration
        if self._failure is not None:
            raise self._failure

    async def listen(self) -> None:
        """Start listening, on the previous port if there was one."""
        self._server = await asyncio.start_server(
            self.serve, "127.0.0.1", self.port, limit=1 << 22, ssl=self._tls
        )
        self.port = self._server.sockets[0].getsockname()[1]

    def cut(self) -> None:
        """Stop listening and abort all connections, as in a crash."""
        self._server.close()
        for writer in self.serving.values():
            writer.transport.abort()

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Serve one connection until it closes."""
        task = asyncio.current_task()
        assert task is not None
        self.serving[task] = writer
        self.connections += 1
        try:
            while True:
                first, fields = await read_head(reader)
                method, target, version = first.split(" ")
                assert version == "HTTP/1.1"
                headers = CIMultiDict(fields)
                body = await reader.readexactly(int(headers.get("content-length", 0)))
                await self.take(Seen(method, target, headers, body), writer)
                await writer.drain()
        except Close, OSError, EOFError, asyncio.CancelledError:
            pass
        except Exception as error:
            self._failure = error  # for example, a failed assertion in the action
        finally:
            del self.serving[task]
            writer.close()

    async def take(self, seen: Seen, writer: asyncio.StreamWriter) -> None:
        """Record and handle one request."""
        self.seen.append(seen)
        await self.act(seen, writer)


class Stub(Scripted):
    """A server in a thread of its own; `responder` may block."""

    def __init__(self, responder: Responder, tls: ssl.SSLContext | None = None) -> None:
        async def act(seen: Seen, writer: asyncio.StreamWriter) -> None:
            text = await asyncio.to_thread(responder, seen)
            await sends(text)(seen, writer)

        super().__init__(act, tls=tls)
        self._running = ExitStack()

    def __enter__(self) -> Self:
        portal = self._running.enter_context(closing(Portal()))
        self._running.callback(portal.call, self.__aexit__)
        return portal.call(self.__aenter__)

    def __exit__(self, *_error: object) -> None:
        self._running.close()
