"""The port of a member without a cluster, on a real socket."""

import asyncio
import contextlib
from collections.abc import AsyncIterator

from kvraft.server.api.client_port import ClientPort
from kvraft.server.http.listener import Listener, listen
from tests.server.api.fakes import FakeService
from tests.support.raw_http import Connect, connecting
from tests.support.sockets import sockets_at


class Serving:
    """A port with a listener, paused and resumed together."""

    def __init__(
        self, service: FakeService, port: ClientPort, listener: Listener, connect: Connect
    ) -> None:
        self.service = service
        self.port = port
        self.listener = listener
        self.connect = connect

    async def pause(self) -> None:
        self.listener.pause()
        for _ in range(3):
            await asyncio.sleep(0)
        self.port.pause()

    async def resume(self) -> None:
        self.port.resume()
        await self.listener.resume()


@contextlib.asynccontextmanager
async def serving() -> AsyncIterator[Serving]:
    loop = asyncio.get_running_loop()
    service = FakeService()
    port = ClientPort(service, loop)
    listener = await listen(loop, port.connection, await sockets_at("http://127.0.0.1:0"), None)
    port.start()
    try:
        async with connecting(*listener.sockets[0].getsockname()) as connect:
            yield Serving(service, port, listener, connect)
    finally:
        listener.close()
        await port.drain(1)
        assert not port.connections
        await asyncio.sleep(0.005)  # sockets close one event loop iteration later
