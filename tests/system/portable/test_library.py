"""The client, `kvraftctl`, the fixtures and nodes, with nothing but pytest and our plugin.

`make test` also runs this file with the features of Linux hidden, so it has to stay quick.
"""

import asyncio
import json

import pytest

import kvraft
from kvraft.client.errors import KeyNotFound, LockTimeout
from kvraft.errors import KvraftError
from kvraft.lib import system
from tests.system.portable.clients import TIMEOUT_S, fetch, kvraftctl


def test_blocking_client_writes_watches_and_locks(kvraft_server):
    client = kvraft_server.client(timeout_s=TIMEOUT_S)
    with client.watch("/a") as events:
        client.set("/a", "é" * 100_000, ttl=600)
        assert next(events).value == "é" * 100_000
    with client.lock("job"), pytest.raises(LockTimeout):
        client.lock("job").acquire(timeout_s=0)
    kvraft_server.advance(601)
    with pytest.raises(KeyNotFound):
        client.get("/a", quorum=True)


def test_cluster_fixture_fails_over_and_restarts_a_member(kvraft_cluster):
    cluster = kvraft_cluster(3)
    cluster.client(timeout_s=TIMEOUT_S).set("/a", "1")
    old = cluster.kill_leader()
    assert cluster.wait_leader() != old
    cluster.restart(old)
    cluster.wait_leader()
    with kvraft.SyncClient(cluster.url(old), timeout_s=TIMEOUT_S) as client:
        assert client.get("/a", quorum=True).value == "1"


def test_v3_fixture_serves_the_gateway(kvraft_v3_server):
    fetch(f"{kvraft_v3_server.url}/v3/kv/put", {"key": "YQ==", "value": "Yg=="})
    found = json.loads(fetch(f"{kvraft_v3_server.url}/v3/kv/range", {"key": "YQ=="}))
    assert found["kvs"][0]["value"] == "Yg=="


def test_kvraftctl_key_commands(kvraft_server):
    url = kvraft_server.url
    assert kvraftctl(url, "set", "/d/a", "é") == (0, "é\n")
    assert kvraftctl(url, "get", "/d/a") == (0, "é\n")
    assert kvraftctl(url, "watch", "--after-index", "1", "/d/a") == (0, "é\n")
    assert kvraftctl(url, "ls", "--recursive") == (0, "/d\n/d/a\n")
    assert kvraftctl(url, "rm", "--recursive", "/d")[0] == 0
    kvraft_server.kill()
    assert "connect: connection refused" in kvraftctl(url, "get", "/d/a")[1]


def test_node_serves_clients_on_the_default_event_loop():
    async def main():
        node = kvraft.Node(name="a", client_url="http://127.0.0.1:0")
        async with node, kvraft.Client(node.client_url, timeout_s=TIMEOUT_S) as client:
            async with client.watch("/a") as events, client.lock("job"):
                await client.set("/a", "x" * 300_000)
                assert (await anext(events)).value == "x" * 300_000
            assert b"memstats" in await asyncio.to_thread(fetch, f"{node.client_url}/debug/vars")

    asyncio.run(main())


def test_node_cannot_take_the_port_of_another_server(kvraft_server):
    with pytest.raises((OSError, KvraftError), match="address already in use"):
        asyncio.run(kvraft.Node(name="a", client_url=kvraft_server.url).start())


def test_data_directory_works_except_on_windows(tmp_path):
    if system.WINDOWS:
        with pytest.raises(ValueError, match="data_dir is not supported on Windows; omit it"):
            kvraft.Node(name="a", data_dir=tmp_path)
        return
    with kvraft.SyncNode(name="a", data_dir=tmp_path) as node:
        node.client().set("/a", "1")
    with kvraft.SyncNode(name="a", data_dir=tmp_path) as node:
        assert node.client().get("/a", quorum=True).value == "1"
