"""The v3 API of embedded members and test clusters: leases in virtual time, and faults."""

import asyncio
from base64 import b64encode
from pathlib import Path
from typing import Any

import pytest

import kvraft
from jepsen_like.cluster.members import call
from kvraft.core.mvcc.messages import ANONYMOUS, LeaseGrantRequest, PutRequest
from kvraft.core.mvcc.store import EXPIRE_LEASES
from kvraft.embedded.settings import memory_peer_url
from kvraft.testing import AsyncCluster, Cluster
from tests.support.loops import TIMEOUT_S, until


def post(url: str, path: str, **request: Any) -> Any:
    response = call(url, "POST", f"/v3/{path}", timeout_s=TIMEOUT_S, document=request)
    assert response.status == 200, response
    return response.body


def put(url: str, key: str, ttl_s: int = 0) -> None:
    lease = post(url, "lease/grant", TTL=ttl_s)["ID"] if ttl_s else 0
    post(url, "kv/put", key=b64encode(key.encode()).decode(), lease=lease)


def local_count(url: str) -> int:
    """The number of keys that a member has at this moment."""
    return int(
        post(url, "kv/range", key="AA==", range_end="AA==", serializable=True).get("count", 0)
    )


async def put_leased(node: kvraft.Node, ttls_s: list[int]) -> None:
    """Write one key per lease, without sockets."""
    backend = node.running_member.v3.backend
    leases = list(enumerate(ttls_s, 1))
    for requests in (
        [{"grant": LeaseGrantRequest(ttl_s, lease)} for lease, ttl_s in leases],
        [{"put": PutRequest(b"%d" % lease, lease=lease)} for lease, _ in leases],
    ):
        command = backend.command(ANONYMOUS)
        await asyncio.gather(*(backend.propose(command._replace(**r)) for r in requests))


def leased(nodes: Any) -> list[int]:
    """The number of leases with keys on each running member."""
    return [len(n.running_member.replica.store.v3.keyspace.lease_keys) for n in nodes if n.running]


@pytest.mark.parametrize("fault", ["none", "kill", "pause", "partition"])
def test_leases_expire_on_all_connected_members(fault: str) -> None:
    with Cluster(3, enable_v3=True) as cluster:
        assert [f"http://{address}" for address in cluster.addresses] == list(cluster.urls)
        put(cluster.urls[0], "short", 600)
        put(cluster.urls[1], "long", 6000)
        if fault == "none":
            cluster.add_observer()  # `advance` waits until it has applied the v3 entries
        else:
            getattr(cluster, fault)("m1")
        cluster.advance(300)  # during the election
        assert [local_count(url) for url in cluster.urls[1:]] == [2, 2]
        cluster.advance(301)
        assert [local_count(url) for url in cluster.urls[1:]] == [1, 1]
        cluster.heal()
        cluster.restart("m1")
        cluster.advance(6001)
        assert [local_count(url) for url in cluster.urls] == [0, 0, 0]


@pytest.mark.ci
@pytest.mark.asyncio
async def test_advance_expires_several_batches_of_leases_right_after_an_election() -> None:
    async with AsyncCluster(3, enable_v3=True) as cluster:
        nodes = cluster._nodes
        await put_leased(nodes["m1"], [600] * (2 * EXPIRE_LEASES + 1) + [6000])
        await cluster.kill_leader()
        await cluster.advance(601)
        assert leased(nodes.values()) == [1, 1]


def test_leases_do_not_expire_while_the_cluster_has_no_quorum() -> None:
    with Cluster(3, enable_v3=True) as cluster:
        put(cluster.urls[0], "a", 600)
        cluster.partition("m1", "m2", "m3")
        cluster.advance(6000)  # m1 has not stepped down yet
        cluster.heal()
        cluster.advance(0)
        assert [local_count(url) for url in cluster.urls] == [1, 1, 1]


@pytest.mark.asyncio
async def test_advance_waits_for_a_leadership_transfer() -> None:
    """The leader rejects proposals meanwhile, so a retry must let the event loop run."""
    async with AsyncCluster(3, enable_v3=True) as cluster:
        nodes = cluster._nodes
        await put_leased(nodes["m1"], [600])
        nodes["m1"].running_member.replica.transfer_leadership()
        await cluster.advance(601)
        assert leased(nodes.values()) == [0, 0, 0]


@pytest.mark.ci
@pytest.mark.asyncio(loop_factories=["virtual"])
async def test_restarting_an_in_memory_v3_cluster_leaks_no_tasks() -> None:
    cluster = kvraft.Cluster(3, sockets=False, enable_v3=True)
    async with cluster:
        await put_leased(cluster.leader(), [600])
        await cluster.kill("m2")
        await cluster.restart("m2")
        await cluster.add()
        await asyncio.sleep(3)  # some rounds of upkeep
    async with cluster:
        await until(lambda: leased(cluster.nodes) == [1, 1, 1, 1])
    assert asyncio.all_tasks() == {asyncio.current_task()}


@pytest.mark.ci
@pytest.mark.unix
def test_v3_data_survives_a_restart_with_v3_disabled(tmp_path: Path) -> None:
    for start, enable_v3 in enumerate((False, True, False, True)):
        with kvraft.SyncNode(
            tmp_path, client_url="http://127.0.0.1:0", enable_v3=enable_v3
        ) as node:
            url = node.client_url
            assert node.version() == call(url, "GET", "/version").body
            if enable_v3:
                put(url, str(start))
                assert local_count(url) == (start + 1) // 2
            else:
                assert "--enable-v3" in call(url, "POST", "/v3/kv/put").body["message"]


@pytest.mark.unix
def test_cluster_starts_while_an_absent_member_delays_v3_activation(tmp_path: Path) -> None:
    with kvraft.SyncCluster(3, tmp_path) as cluster:
        added = {"peerURLs": [memory_peer_url("m9")]}
        assert call(cluster.client_urls[0], "POST", "/v2/members", document=added).status == 201
    with kvraft.SyncCluster(3, tmp_path, enable_v3=True) as cluster:
        assert cluster.wait_leader().node.running_member.replica.store.v3 is None
