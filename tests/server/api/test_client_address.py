"""The address of a client, on real transports."""

import asyncio
import socket

from kvraft.server.api.access import client_address
from tests.support.loops import each_loop


@each_loop
async def test_a_client_that_has_left_has_an_address_or_none():
    loop = asyncio.get_running_loop()
    lost = asyncio.Event()

    class Protocol(asyncio.Protocol):
        def connection_lost(self, exc):
            lost.set()

    with socket.create_server(("127.0.0.1", 0)) as server:
        with socket.create_connection(server.getsockname()):
            sock, _ = server.accept()
            sock.shutdown(socket.SHUT_RDWR)
        transport, _ = await loop.connect_accepted_socket(Protocol, sock)
        await lost.wait()
    await asyncio.sleep(0)
    assert client_address(transport) in ("", "127.0.0.1")
