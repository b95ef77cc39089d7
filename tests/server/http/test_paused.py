"""A client port that stands still: connections stay open, nothing is read, and nothing is lost."""

import asyncio

import pytest

from tests.server.api.serving import closed, serving
from tests.server.api.wire import answers, get, put
from tests.support.loops import each_loop, until

pytestmark = each_loop

KEY = b"/v2/keys/a"
WHILE_NOTHING_COMES_S = 0.05


async def statuses(reader, count):
    """The statuses of so many answers; 404s and writes fit into a read each."""
    data = b""
    while len(answers(data)) < count:
        data += await reader.read(65536)
    return [each.status for each in answers(data)]


async def silent(reader):
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(reader.read(1), WHILE_NOTHING_COMES_S)
    return True


async def test_an_open_connection_waits():
    async with serving() as it:
        reader, writer = await it.connect()
        writer.write(put(KEY, b"value=1"))
        assert await statuses(reader, 1) == [201]
        await it.pause()
        writer.write(put(KEY, b"value=2") + get(KEY))
        assert await silent(reader)
        await it.resume()
        assert await statuses(reader, 2) == [200, 200]


async def test_new_connections_wait_in_the_kernel():
    async with serving() as it:
        await it.pause()
        several = [await it.connect() for _ in range(5)]
        for reader, writer in several:
            writer.write(get(b"/version"))
            assert await silent(reader)
        assert not it.port.connections
        await it.resume()
        for reader, _ in several:
            assert await statuses(reader, 1) == [200]


async def test_a_client_that_leaves_meanwhile_is_forgotten_afterwards():
    async with serving() as it:
        reader, writer = await it.connect()
        writer.write(get(b"/version"))
        assert await statuses(reader, 1) == [200]
        await it.pause()
        await closed(writer)
        await asyncio.sleep(0.01)
        assert len(it.port.connections) == 1
        await it.resume()
        await until(lambda: not it.port.connections)


async def test_a_connection_accepted_at_the_last_moment_waits_too():
    async with serving() as it:
        it.port.pause()  # the listener goes on for another moment
        reader, writer = await it.connect()
        writer.write(get(b"/version"))
        assert await silent(reader)
        it.listener.pause()
        await it.resume()
        assert await statuses(reader, 1) == [200]


async def test_pausing_twice_and_ending_while_paused():
    async with serving() as it:
        reader, writer = await it.connect()
        writer.write(get(b"/version"))
        assert await statuses(reader, 1) == [200]
        for _ in range(2):
            await it.pause()
            await it.pause()
            writer.write(get(b"/version"))
            await it.resume()
            assert await statuses(reader, 1) == [200]
        await it.pause()
        await it.port.drain(1)
        assert await reader.read() == b""
