"""Starting and stopping leaves nothing behind: no tasks, timers, threads, descriptors, memory."""

import asyncio
import gc
import threading
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any

import aiohttp
import pytest

from jepsen_like.cluster.members import free_ports
from kvraft.embedded.cluster import Cluster
from kvraft.embedded.node import Node
from tests.support.loops import LOOPS
from tests.support.sockets import descriptors

CLUSTERS = 100


def timers(loop: asyncio.AbstractEventLoop) -> int:
    """The number of pending timers; only asyncio's own loop exposes them."""
    scheduled: list[asyncio.TimerHandle] = getattr(loop, "_scheduled", [])
    return sum(not handle.cancelled() for handle in scheduled)


async def exercise(cluster: Cluster) -> None:
    """Use everything that could leak: writes, a watch, a client over TCP."""
    leader = cluster.leader()
    async with leader.watch("/a") as events, leader.client() as client:
        await client.set("/a", "1", ttl=60)
        await anext(events)
    if cluster.client_urls:
        async with (
            aiohttp.ClientSession() as session,
            session.get(f"{cluster.client_urls[-1]}/v2/keys/a?quorum=true") as response,
        ):
            assert response.status == 200


async def stop_during_v3_watch(cluster: Cluster) -> None:
    url = cluster.client_urls[-1]
    async with (
        aiohttp.ClientSession() as session,
        session.post(f"{url}/v3/watch", json={"create_request": {"key": "YQ=="}}) as watch,
    ):
        assert b'"created":true' in await watch.content.readline()
        await cluster.stop()


@pytest.mark.ci
@pytest.mark.parametrize("v3", [False, pytest.param(True, marks=pytest.mark.slow)])
@pytest.mark.parametrize("loop_factory", LOOPS.values(), ids=LOOPS)
def test_starting_and_stopping_100_clusters_leaks_no_resources(
    record_property: Any, loop_factory: Callable[[], asyncio.AbstractEventLoop], v3: bool
) -> None:
    """Without debug mode of asyncio, which keeps the origin of each task."""
    starts_ms: list[float] = []

    async def one() -> None:
        began_s = time.perf_counter()
        async with Cluster(3, enable_v3=v3) as cluster:
            starts_ms.append((time.perf_counter() - began_s) * 1000)
            await exercise(cluster)
            if v3:
                await stop_during_v3_watch(cluster)

    async def main() -> None:
        loop = asyncio.get_running_loop()
        for _ in range(3):
            await one()
        await asyncio.sleep(0.01)
        gc.collect()
        before = descriptors(), threading.active_count(), len(asyncio.all_tasks()), timers(loop)
        objects = len(gc.get_objects())
        for _ in range(CLUSTERS):
            await one()
        await asyncio.sleep(0.01)
        gc.collect()
        after = descriptors(), threading.active_count(), len(asyncio.all_tasks()), timers(loop)
        assert after == before
        growth = len(gc.get_objects()) - objects
        assert growth < 10 * CLUSTERS, Counter(
            type(each).__name__ for each in gc.get_objects()
        ).most_common(20)
        record_property("objects left behind by 100 clusters", growth)

    with asyncio.Runner(debug=False, loop_factory=loop_factory) as runner:
        runner.run(main())
    typical = sorted(starts_ms)[len(starts_ms) // 2]
    record_property("start of a cluster of three, median ms", round(typical, 1))


@pytest.mark.asyncio
@pytest.mark.parametrize("where", ["memory", "disk"])
@pytest.mark.linux
async def test_stopped_node_leaves_no_threads_files_or_timers(where: str, tmp_path: Path) -> None:
    loop = asyncio.get_running_loop()
    data_dir = None if where == "memory" else tmp_path
    async with Node(data_dir) as node:  # the first start also loads modules
        await node.set("/a", "1")
    before = descriptors(), timers(loop)
    names = {thread.name for thread in threading.enumerate()}
    for ending in ("stop", "kill"):
        node = Node(data_dir, client_url="http://127.0.0.1:0")
        await node.start()
        await node.set("/a", "1")
        assert any("kvraft" in t.name for t in threading.enumerate()) == (where == "disk")
        await getattr(node, ending)()
        await asyncio.sleep(0.01)
        assert (descriptors(), timers(loop)) == before
        assert {thread.name for thread in threading.enumerate()} <= names
        assert asyncio.all_tasks() == {asyncio.current_task()}


async def start_and_cancel(thing: Cluster | Node, turns: int) -> None:
    starting = asyncio.ensure_future(thing.start())
    for _ in range(turns):
        await asyncio.sleep(0)
    starting.cancel()
    await asyncio.gather(starting, return_exceptions=True)
    await thing.stop()


@pytest.mark.ci
@pytest.mark.asyncio
@pytest.mark.parametrize("peer_sockets", [False, True])
@pytest.mark.parametrize("turns", [0, 1, 2, 3, 5, 10, 30])
async def test_cancelled_start_leaks_no_descriptors_timers_or_tasks(
    turns: int, peer_sockets: bool
) -> None:
    loop = asyncio.get_running_loop()
    # Chosen ports: the cluster must get the same ones at the second start.
    urls = [f"http://127.0.0.1:{port}" for port in free_ports(6)]
    before = descriptors(), timers(loop)
    cluster = Cluster(
        3,
        client_urls=urls[:3],
        peer_sockets=peer_sockets,
        peer_urls=urls[3:] if peer_sockets else None,
    )
    await start_and_cancel(cluster, turns)
    await asyncio.sleep(0.01)
    assert not any(node.running for node in cluster.nodes)
    assert (descriptors(), timers(loop)) == before
    assert asyncio.all_tasks() == {asyncio.current_task()}
    async with cluster:  # the cluster can still be started
        assert cluster.leader().is_leader
    await asyncio.sleep(0.01)


@pytest.mark.ci
@pytest.mark.asyncio
async def test_cancelled_start_unlocks_the_data_directory(tmp_path: Path) -> None:
    for turns in (0, 1, 2, 5, 20):
        node = Node(tmp_path)
        await start_and_cancel(node, turns)
        async with Node(tmp_path) as other:
            await other.set("/a", "1")
