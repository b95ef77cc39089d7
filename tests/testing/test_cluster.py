"""A cluster in a background thread: blocking and awaitable calls, third-party clients, cleanup."""

import asyncio
import enum
import gc
import json
import threading
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import etcd
import pytest

from jepsen_like.cluster.members import wait_until
from kvraft.client.errors import KeyNotFound
from kvraft.testing import Cluster, ControlError, Server


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with Cluster(3) as cluster:
        yield cluster


def get(url: str, key: str) -> Any:
    with urllib.request.urlopen(f"{url}/v2/keys{key}", timeout=10) as response:
        return json.load(response)["node"]


@pytest.mark.parametrize("style", ["blocking", "awaited"])
def test_every_operation_works_in_sync_and_async_style(cluster: Cluster, style: str) -> None:
    def do(name: str, *args: object) -> Any:
        if style == "blocking":
            return getattr(cluster, name)(*args)
        return asyncio.run(getattr(cluster.aio, name)(*args))

    assert cluster.members == ("m1", "m2", "m3")
    client = cluster.client()
    client.set("/a", "1", ttl=30)
    assert get(cluster.urls[0], "/a")["value"] == "1"
    leader = do("wait_leader")
    assert cluster.leader == leader
    assert cluster.status(leader).state == "leader"
    assert cluster.url(leader) in cluster.urls
    assert do("partition")[0] == (leader,)
    second = do("wait_leader")
    assert second != leader
    do("heal")
    paused = do("pause")
    assert paused in (leader, second)
    do("wait_leader")
    assert do("resume") == (paused,)
    killed = do("kill_leader")
    do("wait_leader")
    do("restart", killed)
    do("stop", killed)
    do("restart", killed)
    assert do("kill", killed) == killed
    assert cluster.observers == ()
    observer = do("add_observer")
    assert cluster.source(observer) in cluster.members
    written = client.set("/b", "1")
    do("wait_observers")
    assert cluster.index(observer) == written.etcd_index
    do("advance", 31)
    with pytest.raises(KeyNotFound):
        client.get("/a", quorum=True)
    with pytest.raises(ControlError, match="unknown member 'm7'"):
        cluster.url("m7")


def test_an_awaited_operation_does_not_block_the_loop(cluster: Cluster) -> None:
    async def scenario() -> None:
        await cluster.aio.partition()
        waiting = asyncio.ensure_future(cluster.aio.wait_leader())
        await asyncio.sleep(0)
        assert not waiting.done()
        async with cluster.async_client() as client:
            assert (await client.get("/")).node.dir
        assert await waiting in cluster.members

    asyncio.run(scenario())


def test_failed_cluster_start_leaks_no_threads() -> None:
    threads = set(threading.enumerate())
    with Server() as server:
        with pytest.raises(OSError, match=f"127.0.0.1:{server.port}"):
            Cluster(2, ports=[0, server.port])
        with pytest.raises(ControlError):
            Cluster(0)
    assert set(threading.enumerate()) <= threads


def test_garbage_collected_cluster_stops_its_threads() -> None:
    threads = set(threading.enumerate())
    cluster = Cluster(1)
    cluster.shared_client.set("/a", "1")
    del cluster
    gc.collect()
    assert set(threading.enumerate()) <= threads


def test_close_is_idempotent_and_later_calls_raise() -> None:
    cluster = Cluster(1)
    cluster.close()
    cluster.close()
    with pytest.raises(RuntimeError, match="closed"):
        cluster.wait_leader()


def test_server_supports_kill_pause_and_advancing_time() -> None:
    with Server() as server:
        assert server.url == f"http://{server.host}:{server.port}"
        server.shared_client.set("/a", "1", ttl=30)
        server.kill()
        server.restart()
        assert server.client().get("/a").value == "1"
        server.pause()
        server.resume()
        server.advance(31)
        with pytest.raises(KeyNotFound):
            server.client().get("/a", quorum=True)

        async def scenario() -> None:
            async with server.async_client() as client:
                await client.set("/b", "2")

        asyncio.run(scenario())
        assert server.shared_client.get("/b").value == "2"


@pytest.mark.unix
def test_server_with_a_data_directory_keeps_its_data(tmp_path: Path) -> None:
    with Server(data_dir=str(tmp_path)) as server:
        server.shared_client.set("/a", "1")
        port = server.port
    with Server(data_dir=str(tmp_path), port=port) as server:
        assert server.shared_client.get("/a").value == "1"


# --- third-party clients ------------------------------------------------------------------


def test_python_etcd_client_survives_a_leader_failure(cluster: Cluster) -> None:
    hosts = tuple(("127.0.0.1", int(url.rpartition(":")[2])) for url in cluster.urls)
    client = etcd.Client(host=hosts, allow_reconnect=True, read_timeout=10)
    client.write("/a", "1", ttl=30)

    def urls() -> set[str]:
        """A member that has just started may not have published its URLs yet."""
        return {url for member in client.members.values() for url in member["clientURLs"]}

    wait_until("all are published", lambda: urls() == set(cluster.urls))
    cluster.kill_leader()
    cluster.wait_leader()
    assert client.read("/a", quorum=True).value == "1"
    cluster.advance(30)
    with pytest.raises(etcd.EtcdKeyNotFound):
        client.read("/a", quorum=True)


def test_numbers_of_the_callers_own_classes_reach_the_server() -> None:
    class Seconds(float): ...

    with Server() as server:
        for seconds in (enum.IntEnum("Ttl", {"LONG": 61}).LONG, Seconds(61)):
            server.client().set("/a", "1", ttl=60)
            server.advance(seconds)
            with pytest.raises(KeyNotFound):
                server.client().get("/a")


def test_subclass_keeps_its_own_username_and_password() -> None:
    class Own(Server):
        username = "alice"
        password = property(lambda self: "secret")

    with Own() as server:
        assert (server.username, server.password, server.ca_file) == ("alice", "secret", None)
        assert server.client().set("/a", "1").value == "1"
