"""A server that answers as a test tells it to, byte for byte, and remembers what it was asked.

`Scripted` is for tests that have an event loop, `Stub` for those that block. Only with answers made
of bytes can a test break a connection at a chosen moment.
"""

from __future__ import annotations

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
    """One request as it arrived; the headers are found by their names in any spelling."""

    method: str
    target: str
    headers: CIMultiDict[str]
    body: bytes

    def __str__(self) -> str:
        return f"{self.method} {self.target}"


Act = Callable[[Seen, asyncio.StreamWriter], Awaitable[None]]
Answering = Callable[[Seen], bytes | None]
"""What is sent back, perhaps nothing yet; None hangs up."""


class Close(Exception):
    """End the connection in order."""


async def read_head(reader: asyncio.StreamReader) -> tuple[str, list[tuple[str, str]]]:
    """The first line and the headers of a request or an answer."""
    first = (await reader.readuntil(b"\n")).decode("latin-1").rstrip("\r\n")
    if "HTTP/1." not in first:
        raise Close(first)  # a client of another protocol may wait for an answer
    headers = []
    while line := (await reader.readuntil(b"\n")).decode("latin-1").rstrip("\r\n"):
        name, _, value = line.partition(": ")
        headers.append((name, value))
    return first, headers


# --- answers ----------------------------------------------------------------------------


def head(status: int, length: int | None = None, **headers: object) -> bytes:
    """`X_Etcd_Index=5` becomes a header of that name with dashes. No length: chunks follow."""
    lines = [f"HTTP/1.1 {status} Whatever"]
    lines += [f"{name.replace('_', '-')}: {value}" for name, value in headers.items()]
    lines.append("Transfer-Encoding: chunked" if length is None else f"Content-Length: {length}")
    return "\r\n".join([*lines, "", ""]).encode()


def answer(status: int, body: object = b"", **headers: object) -> bytes:
    """A whole answer; what is neither text nor bytes is sent as JSON."""
    text = body if isinstance(body, str | bytes) else json.dumps(body)
    data = text.encode() if isinstance(text, str) else text
    return head(status, len(data), **headers) + data


def by_path(routes: dict[str, bytes]) -> Answering:
    """Answers by path, without the query."""
    unknown = answer(404, "404 page not found\n")
    return lambda seen: routes.get(seen.target.partition("?")[0], unknown)


# --- what a server does with a request --------------------------------------------------


def sends(said: Answering | bytes | None) -> Act:
    """These bytes, whole answer or not, or what a function says."""

    async def act(seen: Seen, writer: asyncio.StreamWriter) -> None:
        text = said(seen) if callable(said) else said
        writer.write(text or b"")
        if text is None or b"Connection: close" in text:
            raise Close

    return act


def says(status: int, body: object = b"", **headers: object) -> Act:
    """A whole answer, of which a HEAD request gets the head."""
    whole = answer(status, body, **headers)
    begins = whole[: whole.index(b"\r\n\r\n") + 4]
    return sends(lambda seen: begins if seen.method == "HEAD" else whole)


def breaks(data: bytes = b"") -> Act:
    """So many bytes of an answer, then the end of the connection."""

    async def act(_: Seen, writer: asyncio.StreamWriter) -> None:
        writer.write(data)
        raise Close

    return act


async def resets(_: Seen, writer: asyncio.StreamWriter) -> None:
    """Not an end, but an abort."""
    sock: socket.socket = writer.get_extra_info("socket")
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    raise Close


RESULT: Final = {"action": "get", "node": {"key": "/a", "value": "1", "modifiedIndex": 7}}
SUCCESS: Final = says(200, RESULT, X_Etcd_Index=7)


# --- servers ----------------------------------------------------------------------------


class Scripted:
    """Gives each request to `act`, on a free port of this machine."""

    def __init__(self, act: Act = SUCCESS, *, tls: ssl.SSLContext | None = None) -> None:
        self.act = act
        self.seen: list[Seen] = []
        self.connections = 0  # that there have been
        self.serving: dict[asyncio.Task[Any], asyncio.StreamWriter] = {}
        self.port = 0
        self._tls = tls
        self._mistake: Exception | None = None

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
        await asyncio.sleep(0)  # sockets are closed a turn of the loop later
        if self._mistake is not None:
            raise self._mistake

    async def listen(self) -> None:
        """On the port that it had before, if there was one."""
        self._server = await asyncio.start_server(
            self.serve, "127.0.0.1", self.port, limit=1 << 22, ssl=self._tls
        )
        self.port = self._server.sockets[0].getsockname()[1]

    def cut(self) -> None:
        """Be gone from one moment to the next."""
        self._server.close()
        for writer in self.serving.values():
            writer.transport.abort()

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """One connection, to its end."""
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
        except (Close, OSError, EOFError, asyncio.CancelledError):
            pass
        except Exception as error:
            self._mistake = error  # an assertion of the test, say
        finally:
            del self.serving[task]
            writer.close()

    async def take(self, seen: Seen, writer: asyncio.StreamWriter) -> None:
        """One request."""
        self.seen.append(seen)
        await self.act(seen, writer)


class Stub(Scripted):
    """A server in a thread of its own; `answering` may block."""

    def __init__(self, answering: Answering, tls: ssl.SSLContext | None = None) -> None:
        async def act(seen: Seen, writer: asyncio.StreamWriter) -> None:
            text = await asyncio.to_thread(answering, seen)
            await sends(text)(seen, writer)

        super().__init__(act, tls=tls)
        self._running = ExitStack()

    def __enter__(self) -> Self:
        portal = self._running.enter_context(closing(Portal()))
        self._running.callback(portal.call, self.__aexit__)
        return portal.call(self.__aenter__)

    def __exit__(self, *_error: object) -> None:
        self._running.close()
