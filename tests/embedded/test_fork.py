"""A forked child holds nothing of its parent's nodes and clients, and cannot harm them."""

import asyncio
import contextlib
import multiprocessing
import os
import socket
import subprocess
import sys
import textwrap
from concurrent.futures import ProcessPoolExecutor
from io import FileIO

import pytest

from kvraft import Client, Cluster, Node, SyncCluster, SyncNode
from kvraft.errors import Locked
from kvraft.lib.net.addresses import server_address
from kvraft.lib.net.sockets import connect
from kvraft.testing import AsyncCluster
from tests.client.conftest import raised_in_fork
from tests.core.replica.machines import Adder
from tests.support.loops import each_loop
from tests.support.sockets import free_url

pytestmark = [pytest.mark.unix, pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")]
ANY_PORT = "http://127.0.0.1:0"


@contextlib.contextmanager
def idle_child():
    """A fork that lives until the block ends; the block does not wait for it to start."""
    reading, writing = os.pipe()
    if (pid := os.fork()) == 0:
        os.close(writing)
        os.read(reading, 1)
        os._exit(0)
    try:
        yield
    finally:
        os.close(writing)
        os.close(reading)
        os.waitpid(pid, 0)


def port_of(url):
    return int(url.rpartition(":")[2])


def without_loop(call):
    """Run a coroutine that must not wait, since the parent's event loop does not run in a fork."""
    with pytest.raises(StopIteration):
        call().send(None)


def outcome_of(call):
    try:
        return repr((call, asyncio.run(asyncio.wait_for(call(), 10))))
    except Exception as error:
        return repr((call, error))


@each_loop
@pytest.mark.parametrize("is_paused", [False, True])
async def test_node_restarts_while_a_child_lives(tmp_path, is_paused):
    async with Node(tmp_path, client_url=free_url(), peer_url=free_url()) as node:
        if is_paused:
            node.pause()
        with idle_child():
            with pytest.raises(Locked):
                await Node(tmp_path).start()
            await node.kill()
            await node.start()


@pytest.mark.ci
def test_sync_members_restart_beside_a_process_pool(tmp_path):
    node = SyncNode(tmp_path / "node", client_url=free_url())
    with node, SyncCluster(3, tmp_path / "cluster") as cluster:
        with ProcessPoolExecutor(2, multiprocessing.get_context("fork")) as pool:
            assert pool.submit(abs, -1).result() == 1
            for each in (node, cluster):
                each.stop()
                each.start()
        assert node.set("/a", "1").value == cluster.wait_leader().set("/a", "1").value


@each_loop
@pytest.mark.parametrize("host", ["127.0.0.1", "0.0.0.0"])
async def test_client_sees_the_end_of_an_accepted_connection(host):
    async with Node(client_url=ANY_PORT, listen_client_urls=f"http://{host}:0") as node:
        reader, writer = await asyncio.open_connection("127.0.0.1", port_of(node.client_url))
        writer.write(b"GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n")
        await reader.readuntil(b"}")
        with idle_child(), contextlib.closing(writer), contextlib.suppress(ConnectionResetError):
            await node.kill()
            assert await asyncio.wait_for(reader.read(), 10) == b""


@each_loop
async def test_server_sees_the_end_of_an_outgoing_connection():
    accepted = asyncio.Queue()
    server = await asyncio.start_server(lambda *pair: accepted.put_nowait(pair), "127.0.0.1")
    with contextlib.closing(server):
        client = Client(f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}")
        waiting = asyncio.ensure_future(anext(client.watch("/a", after_index=1), None))
        reader, writer = await accepted.get()
        await reader.readuntil(b"\r\n\r\n")
        with idle_child(), contextlib.closing(writer), contextlib.suppress(ConnectionResetError):
            await client.close()
            await waiting
            assert await asyncio.wait_for(reader.read(), 10) == b""


@pytest.mark.asyncio
async def test_child_keeps_the_descriptors_of_the_application(tmp_path):
    async with Node(tmp_path, client_url=free_url()) as stopped:
        pass
    address = ("127.0.0.1", port_of(stopped.client_url))
    with socket.create_server(address) as own, FileIO(tmp_path / "own", "w") as file:

        def use():
            file.write(b"child")
            raise RuntimeError(own.getsockname())

        async with Node(client_url=ANY_PORT):
            socket.setdefaulttimeout(1)
            try:
                assert raised_in_fork(use) == str(address)
            finally:
                socket.setdefaulttimeout(None)
        assert os.get_blocking(own.fileno())
    assert (tmp_path / "own").read_bytes() == b"child"


@pytest.mark.asyncio
async def test_child_keeps_a_file_that_has_reused_the_descriptor_of_a_connection(tmp_path):
    """uvloop closes a descriptor before it detaches the socket; a thread may fork in between."""
    with socket.create_server(("127.0.0.1", 0)) as server, FileIO(tmp_path / "own", "w") as file:
        address = server_address(f"http://127.0.0.1:{server.getsockname()[1]}")
        transport, _ = await connect(address, asyncio.Protocol, 10, None)
        handle = transport.get_extra_info("socket").fileno()
        original = os.dup(handle)
        os.dup2(file.fileno(), handle)
        try:
            raised_in_fork(lambda: os.write(handle, b"child"))
        finally:
            os.dup2(original, handle, inheritable=False)
            os.close(original)
            transport.abort()
    assert (tmp_path / "own").read_bytes() == b"child"


@pytest.mark.ci
@pytest.mark.asyncio
async def test_calls_in_a_child_raise_and_leaving_a_block_does_nothing():
    async with (
        Cluster(1, state_machine=Adder) as cluster,
        cluster.client() as client,
        client.lease(60) as lease,
        client.lock("lock") as lock,
        client.mapping("/mapping") as mapping,
        client.watch("/a") as watch,
        (node := cluster.leader()).watch("/a") as node_watch,
        node.client() as memory_client,
    ):
        await lease.set("/leased", "1")
        await node.submit(b"1")
        calls = [node.start, node.wait_ready, cluster.start, cluster.wait_ready, cluster.add]
        calls += [lease.revoke, lock.release, mapping.refresh, watch.__anext__, client.members]
        calls += [node_watch.__anext__, lambda: node.set("/a", "1"), lambda: node.submit(b"1")]
        calls += [lambda: memory_client.get("/"), lambda: node.get("/")]

        def in_child():
            others = [each for each in map(outcome_of, calls) if "is a fork of" not in each]
            for each in (node_watch, watch, mapping, lease, client, node, cluster):
                without_loop(each.__aexit__)
            raise RuntimeError(others, node.running, node.state_machine.added)

        assert raised_in_fork(in_child) == "([], False, [1])"
        await node.set("/a", "2")
        assert (await anext(watch)).node.value == (await anext(node_watch)).node.value == "2"
        assert (lock.held, (await client.get("/leased")).value) == (True, "1")


@pytest.mark.asyncio
async def test_child_may_start_a_node_that_its_parent_has_stopped():
    async with Node() as node:
        await node.set("/a", "1")

    async def read():
        async with node:
            raise RuntimeError((await node.get("/a")).value)

    assert raised_in_fork(lambda: asyncio.run(read())) == "1"


@pytest.mark.ci
@pytest.mark.asyncio
async def test_child_neither_closes_a_test_cluster_nor_holds_its_reserved_ports():
    async with AsyncCluster(1, tls=True) as cluster:
        port = port_of(cluster.urls[0])
        raised_in_fork(lambda: (without_loop(cluster.close), cluster._temporary_files.close()))
        assert os.path.exists(cluster.credentials.ca_file)  # noqa: ASYNC240
        with idle_child(), socket.socket() as successor:
            await cluster.close()
            successor.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            successor.bind(("127.0.0.1", port))
            successor.listen()
    assert not os.path.exists(cluster.credentials.ca_file)  # noqa: ASYNC240


@pytest.mark.ci
@pytest.mark.parametrize("ending", ["sys.exit()", "return", "del node, cluster; return"])
def test_exit_of_a_child_leaves_the_sync_members_of_its_parent_intact(tmp_path, ending):
    program = f"""
        import gc, os, sys, kvraft

        def main():
            node = kvraft.SyncNode(sys.argv[1], client_url="{ANY_PORT}")
            with node, kvraft.SyncCluster(3, peer_sockets=True) as cluster:
                with cluster.client() as client, client.lock("a") as lock, node.lease(60) as lease:
                    lease.set("/leased", "1")
                    if os.fork() == 0:
                        {ending}
                    assert os.wait()[1] == 0
                    try:
                        kvraft.SyncNode(sys.argv[1]).start()
                    except kvraft.errors.Locked:
                        print(lock.held, client.set("/a", "2").value, node.get("/leased").value)
                    node.stop()
                    node.start()

        try:
            main()
        except kvraft.LockLost as error:  # the child has run a part of the block without the lock
            assert "is a fork of" in str(error)
        gc.collect()
    """
    command = [sys.executable, "-Wignore::DeprecationWarning", "-c", textwrap.dedent(program)]
    done = subprocess.run(
        [*command, tmp_path], capture_output=True, text=True, timeout=60, check=False
    )
    assert (done.returncode, done.stderr, done.stdout) == (0, "", "True 2 1\n")
