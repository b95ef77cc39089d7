"""A member made of a script, and a proxy in front of it, both on free ports of this machine."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Final, NamedTuple

from kvraft.lib.clock import Clock
from kvraft.server.bootstrap.settings import ServerSettings, parse
from kvraft.server.proxy.main import ProxyServer
from tests.support.scripted import Act, Scripted, Seen, answer, read_head, sends

OK = b"HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: 2\r\n\r\n{}"
TIMEOUT_S = 10.0
answer_ok: Final = sends(OK)
say_nothing: Final = sends(b"")


class FakeMember(Scripted):
    """Serves both the client port and the peer port of a member on one port."""

    def __init__(self, act: Act = answer_ok, tls: ssl.SSLContext | None = None) -> None:
        super().__init__(act, tls=tls)
        self.lister: Act = sends(self._list)
        self.life_sign: Act = answer_ok  # to the proxy's own question whether it is there
        self.checks = 0
        self.lists_asked = 0
        self.client_urls: list[str] | None = None  # in the member list; its own by default
        self.members_text: bytes | None = None
        self.lost = asyncio.Event()  # a connection has been closed by the other side

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await super().serve(reader, writer)
        self.lost.set()

    async def take(self, seen: Seen, writer: asyncio.StreamWriter) -> None:
        if str(seen) == "GET /members":
            self.lists_asked += 1
            await self.lister(seen, writer)
        elif str(seen) == "GET /version" and "via" not in seen.headers:
            self.checks += 1
            await self.life_sign(seen, writer)
        else:
            await super().take(seen, writer)

    def _list(self, _seen: Seen) -> bytes:
        if self.members_text is not None:
            return answer(200, self.members_text)
        urls = [self.url] if self.client_urls is None else self.client_urls
        return answer(200, [{"id": 1, "peerURLs": [self.url], "name": "m", "clientURLs": urls}])


class Reply(NamedTuple):
    """An answer to a client."""

    status: int
    headers: list[tuple[str, str]]
    body: bytes

    def header(self, name: str) -> str | None:
        return next((value for key, value in self.headers if key.lower() == name.lower()), None)


class Client:
    """One connection to a proxy; sees every byte."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader = reader
        self.writer = writer

    def send(self, method: str, target: str, *headers: str, body: bytes = b"") -> None:
        lines = [f"{method} {target} HTTP/1.1"]
        if not any(header.startswith("Host:") for header in headers):
            lines.append("Host: 127.0.0.1")
        lines += headers
        if body:
            lines.append(f"Content-Length: {len(body)}")
        self.writer.write("\r\n".join(lines).encode("utf-8") + b"\r\n\r\n" + body)

    async def head(self) -> tuple[int, list[tuple[str, str]]]:
        async with asyncio.timeout(TIMEOUT_S):
            line, headers = await read_head(self.reader)
        return int(line.split()[1]), headers

    async def chunk(self) -> bytes:
        """The next chunk of a chunked body; raises IncompleteReadError if it is cut off."""
        async with asyncio.timeout(TIMEOUT_S):
            size = int(await self.reader.readuntil(b"\r\n"), 16)
            data = await self.reader.readexactly(size)
            await self.reader.readexactly(2)
            return data

    async def reply(self, *, has_body: bool = True) -> Reply:
        status, headers = await self.head()
        fields = {name.lower(): value for name, value in headers}
        body = b""
        if not has_body:
            return Reply(status, headers, body)
        if fields.get("transfer-encoding") == "chunked":
            while piece := await self.chunk():
                body += piece
        else:
            async with asyncio.timeout(TIMEOUT_S):
                body = await self.reader.readexactly(int(fields.get("content-length", "0")))
        return Reply(status, headers, body)

    async def ask(self, method: str, target: str, *headers: str, body: bytes = b"") -> Reply:
        self.send(method, target, *headers, body=body)
        return await self.reply(has_body=method != "HEAD")


Connect = Callable[[], Awaitable[Client]]


def settings(data_dir: Path, *flags: str) -> ServerSettings:
    words = ["--proxy", "on", "--data-dir", str(data_dir)]
    config = parse([*words, "--listen-client-urls", "http://127.0.0.1:0", *flags], {})
    assert isinstance(config, ServerSettings), config
    return config


def no_fatal(error: BaseException) -> None:
    raise AssertionError("the proxy has failed") from error


@asynccontextmanager
async def proxying(
    data_dir: Path, *members: FakeMember, flags: tuple[str, ...] = (), clock: Clock | None = None
) -> AsyncIterator[tuple[ProxyServer, Connect]]:
    """A proxy that finds these members, and a way to connect to it."""
    config = settings(data_dir, *flags)
    urls = [member.url for member in members]
    proxy = ProxyServer(config, urls, no_fatal, clock)
    writers: list[asyncio.StreamWriter] = []

    async def connect() -> Client:
        reader, writer = await asyncio.open_connection(*proxy.addresses[0], limit=1 << 22)
        writers.append(writer)
        return Client(reader, writer)

    await proxy.start()
    try:
        yield proxy, connect
    finally:
        for writer in writers:
            writer.close()
        await proxy.stop()
