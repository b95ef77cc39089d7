"""The members of a lab, as clients outside see them."""

from __future__ import annotations

import asyncio
import os
import socket

import pytest

from kvraft.lib.http.user_gate import UserGate, open_netlink
from kvraft.tools.lab.port_forward import ExternalAccess, forward

INSIDE = b'{"clientURLs":["http://172.17.8.101:2379"]}'
OUTSIDE = b'{"clientURLs":["http://127.0.0.1:9"]}'


async def member(reader, writer):
    """Sends the same answer to all requests, in two pieces."""
    while request := await reader.readuntil(b"\r\n\r\n"):
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % len(INSIDE) + INSIDE[:20])
        await writer.drain()
        writer.write(INSIDE[20:])
        if b"close" in request:
            writer.close()
            return


@pytest.mark.asyncio
async def test_clients_are_sent_to_ports_outside():
    """Other answers with such an address are not changed."""
    with open_netlink() as kernel:
        urls = {b"http://172.17.8.101:2379": b"http://127.0.0.1:9"}
        outside = ExternalAccess(UserGate(os.getuid(), kernel), urls)
        async with await asyncio.start_server(member, "127.0.0.1", 0) as server:
            port = server.sockets[0].getsockname()[1]
            listening = socket.create_server(("127.0.0.1", 0))
            async with await forward(listening, "127.0.0.1", (1, port), outside):
                reader, writer = await asyncio.open_connection(*listening.getsockname())
                for path, body in (
                    (b"/v2/members", OUTSIDE),
                    (b"/v2/keys/a", INSIDE),
                    (b"/v2/machines?a=b", OUTSIDE),
                ):
                    writer.write(b"GET %b HTTP/1.1\r\n\r\n" % path)
                    head = await reader.readuntil(b"\r\n\r\n")
                    assert b"Content-Length: %d\r\n" % len(body) in head
                    assert await reader.readexactly(len(body)) == body
                writer.write(b"GET / HTTP/1.1\r\nConnection: close\r\n\r\n")
                assert (await reader.read()).endswith(INSIDE)
                writer.close()
                await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()})
