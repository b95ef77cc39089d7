"""Fault injection with `AsyncCluster`, on the test's own event loop."""

import asyncio
import socket
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from pathlib import Path

import pytest

from jepsen_like.cluster.members import free_ports
from kvraft.client.client import Client
from kvraft.client.errors import ClientError, KeyNotFound
from kvraft.client.model import WatchEvent
from kvraft.core.raft.election import become_follower
from kvraft.embedded.cluster import Cluster
from kvraft.testing import control
from kvraft.testing.control import AsyncCluster, ControlError, NoLeader
from tests.support.loops import until

pytestmark = pytest.mark.asyncio


@asynccontextmanager
async def running(size: int = 3) -> AsyncIterator[tuple[AsyncCluster, Client]]:
    async with AsyncCluster(size) as cluster, cluster.client(timeout_s=30) as client:
        yield cluster, client


def client_of(cluster: AsyncCluster, name: str, timeout_s: float = 10) -> Client:
    return Client(cluster.url(name), timeout_s=timeout_s)


def others(cluster: AsyncCluster, name: str) -> list[str]:
    return [member for member in cluster.members if member != name]


async def holds(cluster: AsyncCluster, name: str, key: str, value: str | None) -> bool:
    async with client_of(cluster, name) as client:
        try:
            return (await client.get(key)).value == value
        except KeyNotFound:
            return value is None


async def until_holds(cluster: AsyncCluster, name: str, key: str, value: str | None) -> None:
    async with asyncio.timeout(10):
        while not await holds(cluster, name, key, value):  # noqa: ASYNC110
            await asyncio.sleep(0.002)


async def test_cluster_serves_at_real_urls() -> None:
    async with running() as (cluster, client):
        assert cluster.members == ("m1", "m2", "m3")
        assert len(set(cluster.urls)) == 3
        assert cluster.leader in cluster.members
        await client.set("/a", "1")
        for name in cluster.members:
            await until_holds(cluster, name, "/a", "1")
            status = cluster.status(name)
            assert status.state == ("leader" if name == cluster.leader else "follower")
            assert status.url == cluster.url(name)
            assert status.term >= 2
            assert status.applied > 3
        assert await client.health()


async def test_killed_leader_restarts_with_its_data_and_catches_up() -> None:
    async with running() as (cluster, client):
        await client.set("/a", "1")
        killed = await cluster.kill_leader()
        assert cluster.status(killed) == (killed, cluster.url(killed), "stopped", 0, 0)
        assert not cluster.status(killed).running
        async with client_of(cluster, killed, timeout_s=0.1) as killed_client:
            with pytest.raises(ClientError):
                await killed_client.get("/a")
        assert await cluster.wait_leader() != killed
        await client.set("/b", "2")
        await cluster.restart(killed)
        await until_holds(cluster, killed, "/a", "1")
        await until_holds(cluster, killed, "/b", "2")


async def test_data_survives_killing_all_members() -> None:
    async with running() as (cluster, client):
        await client.set("/a", "1")
        for name in cluster.members:
            await cluster.kill(name)
        assert cluster.leader is None
        with pytest.raises(NoLeader, match="m1 stopped"):
            await cluster.wait_leader(timeout_s=0.01)
        for name in cluster.members:
            await cluster.restart(name)
        await cluster.wait_leader()
        assert (await client.get("/a", quorum=True)).value == "1"


async def test_stop_and_restart_transfer_leadership_first() -> None:
    async with running() as (cluster, client):
        leader = await cluster.wait_leader()
        term = cluster.status(leader).term
        await cluster.stop(leader)
        # another member began to take over before it stopped, not after an election timeout
        assert max(cluster.status(name).term for name in cluster.members) > term
        assert await cluster.wait_leader() != leader
        await cluster.restart(leader)
        second = await cluster.wait_leader()
        await cluster.restart(second)
        await cluster.wait_leader()
        assert all(cluster.status(name).running for name in cluster.members)
        await client.set("/a", "1")


async def test_an_isolated_leader_is_replaced_and_serves_old_data_until_it_is_healed() -> None:
    async with running() as (cluster, client):
        await client.set("/a", "1")
        old = await cluster.wait_leader()
        await until_holds(cluster, old, "/a", "1")
        rest = tuple(others(cluster, old))
        assert await cluster.partition() == ((old,), rest)
        new = await cluster.wait_leader()
        assert new != old
        async with client_of(cluster, new) as majority_client:
            await majority_client.set("/a", "2")
        assert await holds(cluster, old, "/a", "1")
        async with client_of(cluster, old, timeout_s=0.1) as isolated_client:
            with pytest.raises(ClientError):
                await isolated_client.get("/a", quorum=True)
        await cluster.heal()
        await until_holds(cluster, old, "/a", "2")


@pytest.mark.ci
async def test_only_a_majority_partition_elects_a_leader() -> None:
    async with running(5) as (cluster, client):
        assert await cluster.partition(["m1", "m2"]) == (("m1", "m2"), ("m3", "m4", "m5"))
        assert await cluster.wait_leader() in ("m3", "m4", "m5")
        assert await cluster.partition("m3", ["m4"]) == (("m3",), ("m4",), ("m1", "m2", "m5"))
        assert await cluster.wait_leader() in ("m1", "m2", "m5")
        await cluster.partition(["m1", "m2"], ["m3", "m4"])
        with pytest.raises(NoLeader):
            await cluster.wait_leader(timeout_s=0.3)
        await cluster.heal()
        await cluster.wait_leader()
        await client.set("/a", "1")


async def test_partition_still_applies_to_a_restarted_member() -> None:
    async with running() as (cluster, _):
        await cluster.partition("m1")
        await cluster.kill("m1")
        await cluster.wait_leader()
        await cluster.restart("m1")
        assert await cluster.wait_leader() != "m1"
        term = cluster.status("m1").term
        await asyncio.sleep(0.2)
        assert cluster.status("m1").term == term  # it is alone, and the others ignore it
        assert cluster.leader != "m1"


async def test_a_paused_leader_is_replaced_and_its_clients_wait() -> None:
    async with running() as (cluster, client):
        await client.set("/a", "1")
        paused = await cluster.pause()
        assert await cluster.pause(paused) == paused
        assert cluster.status(paused).state == "paused"
        assert cluster.leader is None
        async with Client(cluster.url(paused), timeout_s=10) as waiting:
            write = asyncio.ensure_future(waiting.set("/b", "2"))
            assert await cluster.wait_leader() != paused
            async with client_of(cluster, await cluster.wait_leader()) as elsewhere:
                await elsewhere.set("/a", "3")
            assert not write.done()
            assert await cluster.resume() == (paused,)
            assert await cluster.resume() == ()
            await write
        await until_holds(cluster, paused, "/a", "3")
        assert cluster.status(paused).state == "follower"


async def test_a_paused_member_can_be_killed_and_stopped() -> None:
    async with running() as (cluster, client):
        for end in (cluster.kill, cluster.stop):
            async with client_of(cluster, "m2") as connected:
                await connected.get("/")
                await cluster.pause("m2")
                await end("m2")
            assert cluster.status("m2").state == "stopped"
            assert await cluster.resume() == ()
            await cluster.restart("m2")
            await cluster.wait_leader()
        await client.set("/a", "1")


async def test_time_advances_and_keys_expire_on_all_members() -> None:
    async with running() as (cluster, client):
        await client.set("/short", "1", ttl=30)
        await client.set("/long", "1", ttl=3600)
        await client.set("/ever", "1")
        async with client.watch("/short") as events:
            began = time.monotonic()
            await cluster.advance(30)
            assert time.monotonic() - began < 5
            for name in cluster.members:
                assert await holds(cluster, name, "/short", None)
                assert await holds(cluster, name, "/long", "1")
            event = await anext(events)
            assert isinstance(event, WatchEvent)
            assert event.action == "expire"
        ttl = (await client.get("/long")).node.ttl
        assert ttl is not None
        assert 3560 < ttl <= 3570
        await cluster.advance(3570)
        for name in cluster.members:
            assert await holds(cluster, name, "/long", None)
            assert await holds(cluster, name, "/ever", "1")


@pytest.mark.ci
async def test_advance_causes_no_request_timeout_and_no_election() -> None:
    async with running() as (cluster, client):
        leader = await cluster.wait_leader()
        term = cluster.status(leader).term
        writes = [asyncio.ensure_future(client.set(f"/{n}", "1", ttl=90)) for n in range(30)]
        for _ in range(20):
            await cluster.advance(3)
            await asyncio.sleep(0)
        await asyncio.gather(*writes)
        assert (cluster.leader, cluster.status(leader).term) == (leader, term)


async def test_advance_also_applies_to_killed_members() -> None:
    async with running() as (cluster, client):
        await client.set("/a", "1", ttl=30)
        for name in cluster.members:
            await until_holds(cluster, name, "/a", "1")
        followers = others(cluster, await cluster.wait_leader())
        await cluster.kill(followers[0])
        await cluster.advance(31)
        await cluster.restart(followers[0])
        await until_holds(cluster, followers[0], "/a", None)
        await client.set("/b", "1", ttl=30)
        await cluster.kill_leader()
        await cluster.advance(20)  # the next leader continues from this time
        assert (await client.get("/b", quorum=True)).value == "1"
        await cluster.advance(20)
        with pytest.raises(KeyNotFound):
            await client.get("/b", quorum=True)


async def test_keys_do_not_expire_until_the_quorum_is_restored() -> None:
    async with running() as (cluster, client):
        await client.set("/a", "1", ttl=30)
        for name in cluster.members:
            await until_holds(cluster, name, "/a", "1")
        await cluster.kill("m1")
        await cluster.kill("m2")
        await cluster.advance(31)
        assert await holds(cluster, "m3", "/a", "1")
        await cluster.restart("m1")
        await cluster.wait_leader()
        await until_holds(cluster, "m3", "/a", None)


@pytest.mark.ci
async def test_advance_counts_once_if_a_paused_member_wins_the_election() -> None:
    async with running() as (cluster, client):
        await client.set("/short", "1", ttl=60)
        await client.set("/long", "1", ttl=7200)
        await cluster.advance(0)
        leader = await cluster.wait_leader()
        followers = others(cluster, leader)
        for name in followers:
            await cluster.pause(name)
        # The followers have unread heartbeats by the time that their leader steps down.
        await until(lambda: cluster.status(leader).state != "leader")
        await cluster.kill(leader)
        await cluster.advance(3600)
        await cluster.resume()
        await cluster.advance(0)
        with pytest.raises(KeyNotFound):
            await client.get("/short", quorum=True)
        assert 3000 < (await client.get("/long", quorum=True)).node.ttl <= 3601


async def test_advance_expires_more_keys_than_one_batch(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kvraft.core.store.store.EXPIRE_BATCH", 10)
    async with running() as (cluster, client):
        await asyncio.gather(*(client.set(f"/a/{n}", "1", ttl=5) for n in range(35)))
        await cluster.advance(6)
        assert (await client.get("/a")).node.nodes == ()


async def test_advance_waits_for_a_follower_without_a_known_leader() -> None:
    async with running() as (cluster, client):
        await client.set("/a", "1", ttl=5)
        leader = await cluster.wait_leader()
        late = (others(cluster, leader))[0]
        await until_holds(cluster, late, "/a", "1")
        replica = cluster._nodes[late].running_member.replica
        cluster._cluster.links.block(leader, late)
        become_follower(replica.core, replica.core.term, 0)
        advancing = asyncio.ensure_future(cluster.advance(6))
        (prompt,) = set(cluster.members) - {leader, late}
        await until_holds(cluster, prompt, "/a", None)
        assert not advancing.done()
        cluster._cluster.links.heal()
        await advancing
        assert not replica.store.has_ttls()


@pytest.mark.unix
async def test_removed_members_stay_stopped_and_the_cluster_stays_available(tmp_path: Path) -> None:
    # Use m2: a request on a connection to a member that has just stopped would get no response.
    async with (
        AsyncCluster(3, data_dir=tmp_path) as cluster,
        Client(cluster.url("m2")) as client,
    ):
        assert cluster.leader == "m1"
        ids = {member.name: member.id for member in await client.members()}
        for name in ("m3", "m1"):  # a follower, and then the leader
            await client.remove_member(ids[name])
            await until(lambda name=name: cluster.status(name).state == "removed")
            for operation in (cluster.restart, cluster.kill, cluster.stop, cluster.pause):
                with pytest.raises(ControlError, match=f"{name} was removed from the cluster"):
                    await operation(name)
            await until(lambda name=name: not cluster._nodes[name].running)
        assert await cluster.wait_leader() == "m2"
        await cluster.advance(1)
        result = await client.set("/a", "1")
        assert cluster.index("m2") == result.etcd_index
    async with AsyncCluster(3, data_dir=tmp_path) as cluster:
        assert cluster.leader == "m2"
        assert [cluster.status(name).running for name in cluster.members] == [False, True, False]


async def test_invalid_operations_are_rejected() -> None:
    with pytest.raises(ControlError, match="at least one"):
        AsyncCluster(0)
    async with running(2) as (cluster, _):
        with pytest.raises(ControlError, match="unknown member 'm9'; choose from m1, m2"):
            await cluster.kill("m9")
        with pytest.raises(ControlError, match="unknown member 'x'"):
            await cluster.partition("m1", "x")
        with pytest.raises(ControlError, match="only one group"):
            await cluster.partition(["m1", "m2"], "m1")
        await cluster.kill("m1")
        for operation in (cluster.kill, cluster.pause, cluster.resume, cluster.stop):
            with pytest.raises(ControlError, match="m1 is not running"):
                await operation("m1")
        for seconds in (-1, 1e10, float("nan")):
            with pytest.raises(ControlError, match="cannot advance time"):
                await cluster.advance(seconds)


async def test_given_ports_are_used_and_a_port_in_use_is_an_error() -> None:
    (port,) = free_ports(1)
    async with AsyncCluster(1, ports=[port]) as cluster:
        assert cluster.urls == (f"http://127.0.0.1:{port}",)
        for _ in range(3):
            await cluster.kill("m1")
            await cluster.restart("m1")
        with pytest.raises(OSError, match=f"cannot listen on 127.0.0.1:{port}"):
            await AsyncCluster(2, ports=[0, port]).start()
        assert await cluster.wait_leader() == "m1"


@pytest.mark.linux
async def test_port_taken_just_before_listen_is_an_error(monkeypatch: pytest.MonkeyPatch) -> None:
    """Another socket is bound to the same port, and listens before the member does."""
    with closing(socket.socket()) as rival:
        rival.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        rival.bind(("127.0.0.1", 0))
        port = rival.getsockname()[1]

        def late(*args: object, **options: object) -> object:
            rival.listen()
            return Cluster(*args, **options)

        monkeypatch.setattr(control, "EmbeddedCluster", late)
        with pytest.raises(OSError, match=f"127.0.0.1:{port}: bind: address already in use"):
            await AsyncCluster(1, ports=[port]).start()
