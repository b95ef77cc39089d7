"""A paused port: connections stay open, nothing is read, and nothing is lost."""

import asyncio

import pytest

from tests.server.api.serving import serving
from tests.support.loops import each_loop, until
from tests.support.raw_http import get, put

pytestmark = each_loop

KEY = b"/v2/keys/a"
WHILE_NOTHING_COMES_S = 0.05


async def statuses(client, count):
    return [(await client.response()).status for _ in range(count)]


async def silent(client):
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(client.reader.read(1), WHILE_NOTHING_COMES_S)
    return True


async def test_an_open_connection_waits():
    async with serving() as it:
        client = await it.connect()
        client.writer.write(put(KEY, b"value=1"))
        assert await statuses(client, 1) == [201]
        await it.pause()
        client.writer.write(put(KEY, b"value=2") + get(KEY))
        assert await silent(client)
        await it.resume()
        assert await statuses(client, 2) == [200, 200]


async def test_new_connections_wait_in_the_kernel():
    async with serving() as it:
        await it.pause()
        several = [await it.connect() for _ in range(5)]
        for client in several:
            client.writer.write(get(b"/version"))
            assert await silent(client)
        assert not it.port.connections
        await it.resume()
        for client in several:
            assert await statuses(client, 1) == [200]


async def test_a_client_that_leaves_meanwhile_is_forgotten_afterwards():
    async with serving() as it:
        client = await it.connect()
        client.writer.write(get(b"/version"))
        assert await statuses(client, 1) == [200]
        await it.pause()
        await client.close()
        await asyncio.sleep(0.01)
        assert len(it.port.connections) == 1
        await it.resume()
        await until(lambda: not it.port.connections)


async def test_a_connection_accepted_at_the_last_moment_waits_too():
    async with serving() as it:
        it.port.pause()  # the listener goes on for another moment
        client = await it.connect()
        client.writer.write(get(b"/version"))
        assert await silent(client)
        it.listener.pause()
        await it.resume()
        assert await statuses(client, 1) == [200]


async def test_pausing_twice_and_ending_while_paused():
    async with serving() as it:
        client = await it.connect()
        client.writer.write(get(b"/version"))
        assert await statuses(client, 1) == [200]
        for _ in range(2):
            await it.pause()
            await it.pause()
            client.writer.write(get(b"/version"))
            await it.resume()
            assert await statuses(client, 1) == [200]
        await it.pause()
        await it.port.drain(1)
        assert await client.reader.read() == b""
