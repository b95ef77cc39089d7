"""Listeners and connections on the default event loop, which on Windows is the proactor."""

import asyncio
import socket
import struct
from contextlib import ExitStack

import pytest

import kvraft
from jepsen_like.cluster.members import free_ports
from kvraft.lib import system
from kvraft.lib.net.addresses import server_address
from kvraft.lib.net.sockets import connect, connect_streams
from kvraft.lib.system import loops
from kvraft.server.http.listener import close_after_pending_accepts, listen
from kvraft.testing import Server
from tests.server.transport.authority import Authority
from tests.support.loops import TIMEOUT_S


class Echo(asyncio.Protocol):
    """Responds with the type of what it receives."""

    def connection_made(self, transport):
        self.transport = transport

    def data_received(self, data):
        self.transport.write(type(data).__name__.encode())
        self.transport.close()


@pytest.mark.asyncio
@pytest.mark.parametrize("tls", [False, True])
async def test_listener_delivers_bytes_after_a_reset_and_a_pause(tls, tmp_path):
    authority = Authority(tmp_path)
    sock = socket.create_server(("127.0.0.1", *free_ports(1)))
    sock.setblocking(False)
    where = sock.getsockname()
    address = server_address(f"http://127.0.0.1:{where[1]}")
    context = authority.server_context() if tls else None
    listener = await listen(asyncio.get_running_loop(), Echo, [sock], context)
    with socket.create_connection(where) as impatient:
        linger = struct.pack("HH" if system.WINDOWS else "ii", 1, 0)
        impatient.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, linger)
    for _ in range(2):
        reader, writer = await connect_streams(
            address, TIMEOUT_S, authority.context() if tls else None
        )
        writer.write(b"hello")
        assert await reader.read() == b"bytes"
        writer.close()
        listener.pause()
        await listener.resume()
    await close_after_pending_accepts([listener])
    with pytest.raises(ConnectionRefusedError, match="Connection refused"):
        await connect(address, Echo, TIMEOUT_S, None)


@pytest.mark.asyncio
async def test_nodes_replicate_over_tcp():
    ports = free_ports(2)
    urls = {name: f"http://127.0.0.1:{port}" for name, port in zip("ab", ports, strict=True)}
    a, b = (
        kvraft.Node(name=name, peer_url=url, initial_cluster=urls) for name, url in urls.items()
    )
    try:
        await asyncio.gather(a.start(), b.start())
        await asyncio.gather(a.wait_ready(TIMEOUT_S), b.wait_ready(TIMEOUT_S))
        await a.set("/a", "x" * 200_000)
        assert (await b.get("/a", quorum=True)).value == "x" * 200_000
    finally:
        await asyncio.gather(a.stop(), b.stop())


@pytest.mark.parametrize("tls", [True, "mutual"])
def test_fixture_serves_tls_with_auth(tls):
    with Server(enable_v3=True, tls=tls, auth=True) as server:
        server.restart()
        assert server.client(timeout_s=TIMEOUT_S).set("/a", "1").value == "1"


def test_own_event_loop_serves_more_sockets_than_select_takes():
    system.raise_descriptor_limit(2000)
    loop = loops.new_event_loop()
    with ExitStack() as stack:
        stack.callback(loop.close)
        socks = [stack.enter_context(socket.socket(type=socket.SOCK_DGRAM)) for _ in range(600)]
        readable = loop.create_future()
        for sock in socks:
            sock.bind(("127.0.0.1", 0))
            loop.add_reader(sock, lambda sock=sock: readable.set_result(sock.recv(9)))
            stack.callback(loop.remove_reader, sock)
        socks[0].sendto(b"last", socks[-1].getsockname())
        assert loop.run_until_complete(asyncio.wait_for(readable, TIMEOUT_S)) == b"last"
