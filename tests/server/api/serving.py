"""The port of a member without a cluster, on a real socket."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator

from kvraft.server.api.client_port import ClientPort
from kvraft.server.http.listener import Listener, listen
from tests.server.api.fakes import FakeService
from tests.support.sockets import sockets_at


class Serving:
    """A port with a listener, paused and resumed together."""

    def __init__(self, service: FakeService, port: ClientPort, listener: Listener) -> None:
        self.service = service
        self.port = port
        self.listener = listener
        self.writers: list[asyncio.StreamWriter] = []
        self._number = listener.sockets[0].getsockname()[1]

    async def pause(self) -> None:
        self.listener.pause()
        for _ in range(3):
            await asyncio.sleep(0)
        self.port.pause()

    async def resume(self) -> None:
        self.port.resume()
        await self.listener.resume()

    async def connect(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        reader, writer = await asyncio.open_connection("127.0.0.1", self._number)
        self.writers.append(writer)
        return reader, writer


@contextlib.asynccontextmanager
async def serving() -> AsyncIterator[Serving]:
    loop = asyncio.get_running_loop()
    service = FakeService()
    port = ClientPort(service, loop)
    listener = await listen(loop, port.connection, await sockets_at("http://127.0.0.1:0"), None)
    port.start()
    opened = Serving(service, port, listener)
    try:
        yield opened
    finally:
        for writer in opened.writers:
            await closed(writer)
        listener.close()
        await port.drain(1)
        assert not port.connections
        await asyncio.sleep(0.005)  # sockets are closed a turn of the loop later


async def closed(writer: asyncio.StreamWriter) -> None:
    writer.close()
    with contextlib.suppress(OSError):
        await writer.wait_closed()
