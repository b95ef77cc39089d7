"""Observers of an `AsyncCluster` under faults: what they serve, and when."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from jepsen_like.cluster.members import call, free_ports
from kvraft.client.client import Client
from kvraft.client.errors import ClientError, KeyNotFound
from kvraft.core.replica.limits import KEPT_LOG_BYTES
from kvraft.server.api.client_port import ClientPort
from kvraft.server.observer import follower
from kvraft.testing import control
from kvraft.testing.control import AsyncCluster, ControlError
from tests.support.loops import until

pytestmark = pytest.mark.asyncio


@asynccontextmanager
async def observed(size: int = 3) -> AsyncIterator[tuple[AsyncCluster, Client, Client]]:
    """A cluster with the observer o1; a client of the members, and one of the observer alone."""
    async with AsyncCluster(size) as cluster, cluster.client() as members:
        await members.set("/a", "1")
        assert await cluster.add_observer() == "o1"
        async with Client(cluster.url("o1")) as client:
            yield cluster, members, client


async def test_new_observer_serves_existing_data() -> None:
    async with observed() as (cluster, _, client):
        assert (await client.get("/a")).value == "1"
        assert cluster.observers == ("o1",)
        assert cluster.members == ("m1", "m2", "m3")
        assert cluster.url("o1") not in cluster.urls
        status = cluster.status("o1")
        assert (status.state, status.url) == ("observer", cluster.url("o1"))
        assert status.term == cluster.status("m1").term
        assert cluster.source("o1") in cluster.members
        written = await client.set("/a", "2")
        assert cluster.index("o1") == written.etcd_index
        assert cluster.status("o1").applied > status.applied


async def test_first_response_has_the_cluster_id(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ClientPort, "start", lambda port: None)  # no periodic refresh
    async with observed(1) as (cluster, _, _):
        ours, theirs = [
            await asyncio.to_thread(call, cluster.url(name), "GET", "/v2/keys/a")
            for name in ("o1", "m1")
        ]
        assert ours.headers["x-etcd-cluster-id"] == theirs.headers["x-etcd-cluster-id"]


@pytest.mark.ci
async def test_observer_frees_removed_directories_and_old_entries() -> None:
    async with observed(1) as (cluster, members, _):
        replica = cluster._observers["o1"]._running_server().state.replica
        nodes = replica.store.count_nodes()
        for number in range(36):
            await members.set(f"/large/{number}", "x" * 1_000_000)
        await members.delete("/large", recursive=True)
        await cluster.wait_observers()
        await until(lambda: replica.store.count_nodes() == nodes)
        log = replica.core.log
        assert log.size_between(log.first - 1, log.last) <= 2 * KEPT_LOG_BYTES


@pytest.mark.ci
async def test_isolated_observer_serves_stale_reads_and_then_catches_up() -> None:
    async with observed() as (cluster, members, client):
        assert await cluster.partition("o1") == (("o1",), ("m1", "m2", "m3"))
        assert cluster.source("o1") is None
        await members.set("/a", "2")
        await cluster.wait_observers()  # waits only for connected observers
        assert (await client.get("/a")).value == "1"
        rejected = await asyncio.to_thread(
            call, cluster.url("o1"), "PUT", "/v2/keys/a", {"value": "3"}
        )
        assert rejected.status == 503
        await cluster.heal()
        await cluster.wait_observers()
        assert (await client.get("/a")).value == "2"
        await client.set("/a", "3")


@pytest.mark.ci
async def test_observer_follows_a_member_in_its_own_partition() -> None:
    async with observed() as (cluster, members, client):
        old = await cluster.wait_leader()
        await cluster.partition([old, "o1"])
        await until(lambda: cluster.source("o1") == old)
        new = await cluster.wait_leader()
        async with Client(cluster.url(new)) as majority:
            await majority.set("/a", "2")
        assert (await client.get("/a")).value == "1"
        await cluster.heal()
        await cluster.wait_observers()
        assert (await client.get("/a")).value == "2"


async def test_observer_watch_misses_no_events_when_its_source_is_killed() -> None:
    async with observed() as (cluster, members, client), client.watch("/jobs", recursive=True) as w:
        for number in range(4):
            await members.set(f"/jobs/{number}", "x")
            await until(lambda: cluster.source("o1") is not None)
            source = await cluster.kill(cluster.source("o1"))
            await cluster.wait_leader()
            await cluster.restart(source)
        assert [(await anext(w)).key for _ in range(4)] == [
            f"/jobs/{number}" for number in range(4)
        ]


@pytest.mark.ci
async def test_observer_restarts_at_the_same_url() -> None:
    async with observed() as (cluster, members, client):
        for number, end in enumerate((cluster.kill, cluster.stop, cluster.restart)):
            await end("o1")
            assert cluster.status("o1").running == (end == cluster.restart)
            await members.set("/a", str(number))
            await cluster.restart("o1")
            assert (await client.get("/a")).value == str(number)


async def test_observer_can_be_paused_and_resumed() -> None:
    async with observed() as (cluster, members, client):
        assert await cluster.pause("o1") == "o1"
        assert cluster.status("o1").state == "paused"
        await members.set("/a", "2")
        await cluster.heal()  # does not resume it
        async with Client(cluster.url("o1"), timeout_s=0.1) as impatient:
            with pytest.raises(ClientError):
                await impatient.get("/a")
        assert await cluster.resume() == ("o1",)
        await cluster.wait_observers()
        assert (await client.get("/a")).value == "2"
        for end in (cluster.kill, cluster.stop):
            await cluster.pause("o1")
            await end("o1")
            assert cluster.status("o1").state == "stopped"
            assert cluster.source("o1") is None
            await cluster.restart("o1")


async def test_time_advances_for_observers() -> None:
    async with observed() as (cluster, members, client):
        await members.set("/short", "1", ttl=30)
        await cluster.advance(31)
        with pytest.raises(KeyNotFound):
            await client.get("/short")


async def test_observer_survives_a_restart_of_all_members() -> None:
    async with observed() as (cluster, _, client):
        for name in cluster.members:
            await cluster.kill(name)
        assert (await client.get("/a")).value == "1"
        for name in cluster.members:
            await cluster.restart(name)
        await cluster.wait_leader()
        await client.set("/a", "2")
        assert (await client.get("/a")).value == "2"


async def test_wait_observers_timeout_names_the_lagging_observer(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(follower, "SOURCE_SILENCE_S", 600)  # keep waiting for a paused source
    async with observed() as (cluster, _, _):
        source = cluster.source("o1")
        await cluster.pause(source)
        await cluster.wait_leader()
        async with Client([cluster.url(n) for n in cluster.members if n != source]) as others:
            await others.set("/a", "2")
        with pytest.raises(ControlError, match=r"observers did not catch up within 0\.01 s: o1"):
            await cluster.wait_observers(timeout_s=0.01)


async def test_failed_observer_reports_the_cause_and_can_restart() -> None:
    async with observed(1) as (cluster, _, client):
        cluster._observers["o1"]._fail(RuntimeError("a defect"))
        assert cluster.failure("o1") == "a defect"
        assert cluster.status("o1").state == "stopped"
        with pytest.raises(ControlError, match="o1 is not running"):
            await cluster.pause("o1")
        await cluster.restart("o1")
        assert cluster.failure("o1") == ""
        assert (await client.get("/a")).value == "1"


async def test_invalid_operations_are_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    (port,) = free_ports(1)
    async with AsyncCluster(1) as cluster:
        assert await cluster.add_observer(port) == "o1"
        assert cluster.url("o1") == f"http://127.0.0.1:{port}"
        with pytest.raises(OSError, match=f"cannot listen on 127.0.0.1:{port}"):
            await cluster.add_observer(port)
        assert cluster.observers == ("o1",)
        with pytest.raises(ControlError, match="unknown observer 'm1'"):
            cluster.source("m1")
        with pytest.raises(ControlError, match="unknown member 'o2'; choose from m1, o1"):
            await cluster.kill("o2")
        monkeypatch.setattr(control, "MAX_OBSERVERS", 1)
        with pytest.raises(ControlError, match="cannot add an observer: the limit is 1"):
            await cluster.add_observer()
