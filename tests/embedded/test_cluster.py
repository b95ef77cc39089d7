"""In-process clusters: start and stop, failover, restarts, and membership changes."""

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from jepsen_like.cluster.members import free_ports
from kvraft.client.client import Client
from kvraft.client.errors import DidNotHappen, MembershipError
from kvraft.embedded.cluster import Cluster
from kvraft.embedded.errors import NodeFailed, NodeRemoved, NodeStopped, StartFailed
from kvraft.embedded.node import Node
from tests.support.loops import each_loop, until
from tests.support.sockets import free_url


@pytest.mark.ci
@pytest.mark.parametrize("kind", [str, Path])
@each_loop
async def test_cluster_creates_its_missing_data_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, kind: Callable[[str], Any]
) -> None:
    """All members start concurrently, and each tries to create the directory."""
    monkeypatch.chdir(tmp_path)

    async with Cluster(5, kind("new/dir"), sockets=False) as cluster:
        await cluster.leader().set("/a", "1")
    assert len(list((tmp_path / "new" / "dir").iterdir())) == 5


def test_new_cluster_elects_a_leader_before_the_election_timeout() -> None:
    async def main() -> None:
        cluster = Cluster(3, sockets=False, election_ticks=20_000)  # 200 s
        await cluster.start()
        assert cluster.leader() is cluster.nodes[0]
        await cluster.leader().set("/a", "1")
        for node in cluster.nodes:
            await node.kill()  # a graceful stop could wait 200 s for a leadership transfer

    asyncio.run(main())


@each_loop
async def test_clients_reach_every_member_by_its_real_url() -> None:
    async with Cluster(3) as cluster:
        first, second, third = map(Client, cluster.client_urls)
        async with first, second, third:
            assert (await first.set("/a", "1")).created
            assert (await second.get("/a", quorum=True)).value == "1"
            shown = {url for member in await third.members() for url in member.client_urls}
            assert shown == set(cluster.client_urls)


@pytest.mark.ci
@pytest.mark.parametrize("peer_sockets", [False, True])
@each_loop
async def test_another_member_leads_when_the_leader_is_killed(peer_sockets: bool) -> None:
    cluster = Cluster(3, peer_sockets=peer_sockets, tick_ms=10)
    async with cluster:
        killed = cluster.leader()
        url = killed.client_url
        await cluster.kill(killed)
        successor = await cluster.wait_leader(10)
        assert successor is not killed
        async with Client(successor.client_url) as client:
            assert (await client.set("/a", "1")).created
        await cluster.restart(killed)
        assert killed.client_url == url
        await cluster.wait_ready(10)
        async with Client(url) as client:
            assert (await client.get("/a", quorum=True)).value == "1"


@pytest.mark.ci
@pytest.mark.asyncio
@pytest.mark.parametrize("peer_sockets", [False, True])
async def test_a_cluster_with_a_directory_keeps_its_data(
    tmp_path: Path, peer_sockets: bool
) -> None:
    urls = [f"http://127.0.0.1:{port}" for port in free_ports(3)] if peer_sockets else None
    for number in range(2):
        async with Cluster(3, tmp_path, peer_sockets=peer_sockets, peer_urls=urls) as cluster:
            leader = cluster.leader()
            if not number:
                await leader.set("/a", "1")
            assert (await leader.get("/a")).value == "1"
        await asyncio.sleep(0.005)


@pytest.mark.asyncio
async def test_follower_behind_the_compacted_log_gets_a_snapshot() -> None:
    async with Cluster(3, snapshot_count=20, client_urls=[free_url() for _ in range(3)]) as cluster:
        leader = cluster.leader()
        follower = next(node for node in cluster.nodes if node is not leader)
        leader.running_member.replica.snapshots._keep_entries = 0
        await follower.kill()
        for number in range(60):
            await leader.set("/a", str(number))
        await until(lambda: leader.running_member.replica.core.log.first >= 40)
        await cluster.restart(follower)
        await until(lambda: follower.raft_index == leader.raft_index)
        assert follower.running_member.member.metrics.snapshots_received == 1
        assert (await follower.get("/a")).value == "59"


@pytest.mark.ci
@pytest.mark.asyncio
async def test_leaders_corrupt_snapshot_does_not_stop_its_receiver(tmp_path: Path) -> None:
    async with Cluster(3, tmp_path) as cluster:
        leader = cluster.leader()
        follower = next(node for node in cluster.nodes if node is not leader)
        replica = leader.running_member.replica
        replica.snapshots._keep_entries = 0
        await follower.kill()
        await leader.set("/a", "1")
        replica.core.snapshot_requested = True
        await until(lambda: replica.core.log.compacted == replica.core.log.last)
        (path,) = await asyncio.to_thread(lambda: list(tmp_path.rglob("*.snap")))
        path.write_bytes(path.read_bytes()[:-1])
        await cluster.restart(follower)
        await until(lambda: follower.raft_index == leader.raft_index)
        assert (await follower.get("/a")).value == "1"


@pytest.mark.asyncio
async def test_starting_a_running_cluster_or_node_raises() -> None:
    async with Cluster(1) as cluster:
        with pytest.raises(RuntimeError, match="already running"):
            await cluster.start()
        with pytest.raises(RuntimeError, match="'m1' is already running"):
            await cluster.nodes[0].start()


@pytest.mark.asyncio
async def test_address_in_use_fails_the_start_and_stops_all_nodes() -> None:
    async with Cluster(1) as cluster:
        taken = cluster.client_urls[0]
        with pytest.raises(StartFailed, match="address already in use"):
            await Node(client_url=taken).start()
        other = Cluster(2, client_urls=["http://127.0.0.1:0", taken])
        with pytest.raises(StartFailed):
            await other.start()
        assert not any(node.running for node in other.nodes)


@pytest.mark.asyncio
async def test_call_on_a_stopped_node_raises_node_stopped() -> None:
    node = Node()
    with pytest.raises(NodeStopped, match="'default' is not running"):
        await node.health()
    assert issubclass(NodeStopped, DidNotHappen)
    await node.stop()


@pytest.mark.asyncio
async def test_removed_member_stops_and_cannot_restart() -> None:
    async with Cluster(3, sockets=False) as cluster:
        leader = cluster.leader()
        removed = next(node for node in cluster.nodes if node is not leader)
        async with leader.client() as client:
            await client.remove_member(removed.id)
        await until(lambda: not removed.running)
        assert isinstance(removed.failed, NodeRemoved)
        with pytest.raises(NodeFailed, match="removed from its cluster"):
            await removed.get("/")
        with pytest.raises(StartFailed, match=f"'{removed.name}': it was removed from its cluster"):
            await cluster.restart(removed)
        assert cluster.is_removed(removed)
        await cluster.wait_ready(5)
        await cluster.stop()
        await cluster.start()
        assert [node for node in cluster.nodes if not node.running] == [removed]


@pytest.mark.ci
@pytest.mark.parametrize("peer_sockets", [False, True])
@each_loop
async def test_members_can_be_added_and_removed(peer_sockets: bool) -> None:
    async with Cluster(1, peer_sockets=peer_sockets, tick_ms=10) as cluster:
        await cluster.nodes[0].set("/a", "1")
        for size in (2, 3):
            added = await cluster.add()
            assert added.name == f"m{size}"
            assert (await added.get("/a", quorum=True)).value == "1"
            assert len(await added.members()) == size
        await cluster.wait_ready(10)
        await until(lambda: len(cluster.leader().running_member.status().voters) == 3)
        old = cluster.leader()
        await cluster.remove(old)
        assert old not in cluster.nodes
        assert not old.running
        leader = await cluster.wait_leader(10)
        assert (await leader.set("/a", "2")).prev_node is not None
        with pytest.raises(MembershipError):
            await cluster.remove(old)
    await asyncio.sleep(0.005)
