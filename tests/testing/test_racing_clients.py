"""A fault also affects the connections and requests that arrive just before it."""

import asyncio
import socket
from contextlib import asynccontextmanager, suppress

import pytest

from kvraft.testing import AsyncCluster
from tests.support.loops import TIMEOUT_S, each_loop

# Each stage of accepting a connection and of serving a write takes an event loop iteration.
pytestmark = [each_loop, pytest.mark.parametrize("iterations", range(8))]

READ = b"GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n"
WRITE = b"PUT /v2/keys/a HTTP/1.1\r\nHost: localhost\r\n\r\n"


@asynccontextmanager
async def connecting(iterations, request=b"", name="m1"):
    async with AsyncCluster(1) as cluster:
        if name == "o1":
            await cluster.add_observer()
        port = int(cluster.url(name).rpartition(":")[2])
        with socket.create_connection(("127.0.0.1", port)) as sock:
            sock.sendall(request)
            sock.setblocking(False)
            for _ in range(iterations):
                await asyncio.sleep(0)
            yield cluster, sock


async def status(sock):
    """Return the status of the response; None if the connection ends without one."""
    with suppress(ConnectionError):
        async with asyncio.timeout(TIMEOUT_S):
            if response := await asyncio.get_running_loop().sock_recv(sock, 4096):
                return int(response.split()[1])
    return None


@pytest.mark.parametrize("name", ["m1", pytest.param("o1", marks=pytest.mark.ci)])
@pytest.mark.parametrize("paused", [False, True])
async def test_kill_ends_a_new_connection(iterations, name, paused):
    async with connecting(iterations, name=name) as (cluster, sock):
        if paused:
            await cluster.pause(name)
        await cluster.kill(name)
        assert await status(sock) is None


async def test_killed_server_sends_no_error_for_a_write(iterations):
    async with connecting(iterations, WRITE) as (cluster, sock):
        await cluster.kill("m1")
        assert await status(sock) in (None, 201)


async def test_paused_server_serves_a_new_connection_only_after_the_resume(iterations):
    async with connecting(iterations) as (cluster, sock):
        await cluster.pause("m1")
        sock.send(READ)
        for _ in range(20):
            await asyncio.sleep(0)
        with pytest.raises(BlockingIOError):
            sock.recv(1)
        await cluster.resume()
        assert await status(sock) == 200
