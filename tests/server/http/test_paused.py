"""A paused port: connections stay open, nothing is read, and nothing is lost."""

import asyncio

import pytest

from tests.server.api.serving import serving
from tests.support.loops import each_loop, until
from tests.support.raw_http import get, put

pytestmark = each_loop

KEY = b"/v2/keys/a"
NO_RESPONSE_WAIT_S = 0.05


async def statuses(client, count):
    return [(await client.response()).status for _ in range(count)]


async def receives_nothing(client):
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(client.reader.read(1), NO_RESPONSE_WAIT_S)
    return True


async def test_open_connection_is_served_after_resume():
    async with serving() as server:
        client = await server.connect()
        client.writer.write(put(KEY, b"value=1"))
        assert await statuses(client, 1) == [201]
        await server.pause()
        client.writer.write(put(KEY, b"value=2") + get(KEY))
        assert await receives_nothing(client)
        await server.resume()
        assert await statuses(client, 2) == [200, 200]


async def test_new_connections_wait_in_the_kernel():
    async with serving() as server:
        await server.pause()
        clients = [await server.connect() for _ in range(5)]
        for client in clients:
            client.writer.write(get(b"/version"))
            assert await receives_nothing(client)
        assert not server.port.connections
        await server.resume()
        for client in clients:
            assert await statuses(client, 1) == [200]


async def test_disconnect_during_a_pause_is_handled_after_resume():
    async with serving() as server:
        client = await server.connect()
        client.writer.write(get(b"/version"))
        assert await statuses(client, 1) == [200]
        await server.pause()
        await client.close()
        await asyncio.sleep(0.01)
        assert len(server.port.connections) == 1
        await server.resume()
        await until(lambda: not server.port.connections)


async def test_connection_accepted_during_a_pause_is_served_after_resume():
    async with serving() as server:
        server.port.pause()  # the listener still accepts briefly
        client = await server.connect()
        client.writer.write(get(b"/version"))
        assert await receives_nothing(client)
        server.listener.pause()
        await server.resume()
        assert await statuses(client, 1) == [200]


async def test_port_can_be_paused_twice_and_drained_while_paused():
    async with serving() as server:
        client = await server.connect()
        client.writer.write(get(b"/version"))
        assert await statuses(client, 1) == [200]
        for _ in range(2):
            await server.pause()
            await server.pause()
            client.writer.write(get(b"/version"))
            await server.resume()
            assert await statuses(client, 1) == [200]
        await server.pause()
        await server.port.drain(1)
        assert await client.reader.read() == b""
