"""The client port over real sockets, on both event loops."""

import asyncio
from asyncio import selector_events

import pytest

from kvraft.core.store.request import Op, Request
from kvraft.server.http.connection import MAX_HEAD_BYTES
from tests.server.api.serving import serving
from tests.support.loops import each_loop, until
from tests.support.raw_http import get, parse_response, parse_responses, put

KEY = b"/v2/keys/a"


@each_loop
async def test_pipelined_requests_are_served_and_drain_aborts_watches():
    async with serving() as server:
        client = await server.connect()
        client.writer.write(put(KEY, b"value=1") + get(KEY) * 100 + get(KEY, b"Connection: close"))
        data = await client.reader.read(-1)
        assert [each.status for each in parse_responses(data)] == [201] + [200] * 101
        client = await server.connect()
        client.writer.write(get(KEY + b"?wait=true"))
        head = await client.reader.readuntil(b"\r\n\r\n")
        await server.port.drain(5)
        assert not server.port.connections
        assert b"Transfer-Encoding: chunked" in head
        assert await client.reader.read(-1) == b""  # not even the terminating chunk


@each_loop
async def test_draining_port_serves_one_more_request_with_connection_close():
    """Otherwise a planned restart leaves every busy client with a write of unknown outcome."""
    async with serving() as server:
        client = await server.connect()
        for _ in range(3):  # repeated requests take the fast path
            client.writer.write(put(KEY, b"value=1"))
            assert b"Connection" not in await client.reader.read(1 << 16)
        draining = asyncio.ensure_future(server.port.drain(5))
        await asyncio.sleep(0)
        client.writer.write(put(KEY, b"value=2"))
        last = parse_response(await client.reader.read(-1))
        assert (last.status, last.headers[b"Connection"]) == (200, b"close")
        await draining


@pytest.mark.ci
@each_loop
async def test_large_listing_pauses_while_the_client_does_not_read(monkeypatch):
    """Some versions of Python have a `writelines` without flow control."""

    def writelines(*_):
        raise AssertionError("writelines has no flow control")

    monkeypatch.setattr(asyncio.WriteTransport, "writelines", writelines)
    monkeypatch.setattr(
        selector_events._SelectorSocketTransport, "writelines", writelines, raising=False
    )
    async with serving() as server:
        for name in range(3000):
            key = b"/a/%d" % name
            server.service.commit(Request(Op.SET, key, b"x" * 10_000), lambda _: None)
        client = await server.connect()
        client.writer.write(get(b"/v2/keys/?recursive=true", b"Connection: close"))
        await until(lambda: any(each.paused for each in server.port.connections))
        (connection,) = server.port.connections
        for _ in range(1000):
            await asyncio.sleep(0)
        assert connection.transport.get_write_buffer_size() < 15_000_000
        assert len(parse_response(await client.reader.read(-1)).body) > 30_000_000


@each_loop
async def test_rejections_reach_clients_that_are_still_sending():
    async with serving() as server:
        client = await server.connect()
        client.writer.write(b"GET / HTTP/1.1\r\nX: " + b"x" * (MAX_HEAD_BYTES + 300_000))
        assert (await client.reader.read(-1)).startswith(b"HTTP/1.1 431 ")


@each_loop
async def test_client_disconnect_removes_its_connection_and_watcher():
    async with serving() as server:
        for stream in (b"", b"&stream=true"):
            client = await server.connect()
            client.writer.write(get(KEY + b"?wait=true" + stream))
            await client.reader.readuntil(b"\r\n\r\n")
            assert server.service.store.hub.count == 1
            await client.close()
            await until(lambda: not server.port.connections)
            assert server.service.store.hub.count == 0


def test_date_header_is_refreshed_every_second(wire, monkeypatch):
    wire.port.start()
    monkeypatch.setattr("kvraft.server.http.port.http_date", lambda: "later")
    client = wire.client()
    assert client.request(get(b"/version")).headers[b"Date"] != b"later"
    wire.loop.advance(1.1)
    for target in (b"/version", KEY, b"/v2/keys/"):
        assert client.request(get(target)).headers[b"Date"] == b"later"
