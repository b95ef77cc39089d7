"""Behavior that the blocking and asyncio HTTP clients share."""

import asyncio
from contextlib import closing, nullcontext

import pytest

from kvraft import Client
from kvraft.lib.http import blocking
from kvraft.lib.http.message import ConnectionLost
from kvraft.lib.http.pool import Pool
from kvraft.lib.net.tls import client_context
from tests.server.transport.authority import Authority
from tests.support.loops import TIMEOUT_S, each_loop
from tests.support.scripted import Close, Scripted


@each_loop
@pytest.mark.parametrize("close_notify", [True, False])
async def test_a_body_without_a_length_needs_close_notify(tmp_path, close_notify):
    async def act(_, writer):
        writer.write(b"HTTP/1.1 200 OK\r\n\r\nbody")
        await received.wait()
        if not close_notify:
            writer.transport.abort()
        raise Close

    async def by_pool():
        stream = await pool.open(server.url, b"GET / HTTP/1.1\r\n\r\n", TIMEOUT_S)
        assert await stream.read() == b"body"
        received.set()
        return await stream.read()

    async def by_blocking():
        connection = await asyncio.to_thread(blocking.get, server.url, "/", TIMEOUT_S, (), context)
        with closing(connection):
            assert await asyncio.to_thread(connection.read, TIMEOUT_S) == b"body"
            received.set()
            return await asyncio.to_thread(connection.read, TIMEOUT_S)

    authority = Authority(tmp_path)
    context = client_context(str(authority.file))
    pool = Pool(lambda: context)
    async with Scripted(act, tls=authority.server_context()) as server:
        for read in (by_pool, by_blocking):
            received = asyncio.Event()
            with nullcontext() if close_notify else pytest.raises(ConnectionLost):
                assert await read() == b""
        await pool.close()


@pytest.mark.asyncio
async def test_the_default_port_is_not_added_to_the_host_header(monkeypatch):
    async def dial(_endpoint, factory):
        loop = asyncio.get_running_loop()
        return (await loop.create_connection(factory, "127.0.0.1", server.port))[1]

    monkeypatch.setattr(Client, "_custom_dialer", lambda _: dial)
    async with Scripted() as server, Client("http://store.invalid") as client:
        await client.get("/a")
    assert server.seen[-1].headers["host"] == "store.invalid"
