"""All workloads at once on real members."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from jepsen_like.check.coverage import merge
from jepsen_like.cluster.members import ETCD, KVRAFT
from jepsen_like.cluster.process_cluster import ProcessCluster
from jepsen_like.workloads.clients import ROOT, Recorder
from jepsen_like.workloads.load import DEFAULT, SHARES, Load
from jepsen_like.workloads.watchers import ServerWatcher

FLAGS = ("--heartbeat-interval=100", "--election-timeout=1000", "--snapshot-count=500")


@contextlib.asynccontextmanager
async def started(directory: Path, kind: tuple[str, ...] = KVRAFT) -> AsyncIterator[ProcessCluster]:
    with ProcessCluster(3, directory, FLAGS, kind=kind) as cluster:
        cluster.start(cluster.numbers())
        await asyncio.to_thread(cluster.wait_ready)
        yield cluster


async def ends(load: Load, stopped: asyncio.Event, task: asyncio.Task[None]) -> None:
    stopped.set()
    await task
    await load.finish()
    findings = load.check()
    assert set(findings) == set(DEFAULT)
    wrong = [one for one in findings.values() if one.verdict != "passed"]
    assert not wrong


async def until_acknowledged(recorder: Recorder, count: int, limit_s: float = 60.0) -> None:
    goal = recorder.acknowledged + count
    deadline_s = time.monotonic() + limit_s
    while recorder.acknowledged < goal:
        assert time.monotonic() < deadline_s, f"only {recorder.acknowledged} of {goal} writes"
        await asyncio.sleep(0.05)


def test_every_workload_of_clients_has_a_share() -> None:
    assert set(DEFAULT) <= set(SHARES)


@pytest.mark.asyncio
async def test_all_workloads_on_three_members(tmp_path: Path, seed: int) -> None:
    async with started(tmp_path) as cluster:
        recorder = Recorder()
        load = Load(cluster, recorder, seed, timeout_s=2.0, late_s=10.0)
        watcher = ServerWatcher(cluster, 0)
        following = asyncio.create_task(watcher.run())
        stopped = asyncio.Event()
        task = asyncio.create_task(load.run(stopped))
        await until_acknowledged(recorder, 400)
        await ends(load, stopped, task)
        following.cancel()
        await asyncio.gather(following, return_exceptions=True)
        coverage = merge(watcher.sessions)
        assert list(coverage.roots) == [ROOT]
        assert len(coverage.events) > 300


@pytest.mark.slow
@pytest.mark.asyncio
@pytest.mark.timeout(240)
async def test_all_workloads_while_the_leader_is_killed(tmp_path: Path, seed: int) -> None:
    async with started(tmp_path) as cluster:
        recorder = Recorder()
        load = Load(cluster, recorder, seed, late_s=10.0)
        stopped = asyncio.Event()
        task = asyncio.create_task(load.run(stopped))
        for _ in range(2):
            await until_acknowledged(recorder, 400)
            leader = await cluster.leader()
            if leader is not None:
                await cluster.kill([leader])
                await until_acknowledged(recorder, 200)
                cluster.start([leader])
        await asyncio.to_thread(cluster.wait_ready)
        await until_acknowledged(recorder, 200)
        await ends(load, stopped, task)


@pytest.mark.slow
@pytest.mark.realetcd
@pytest.mark.asyncio
@pytest.mark.timeout(240)
async def test_all_workloads_on_a_real_etcd(tmp_path: Path, seed: int) -> None:
    async with started(tmp_path, ETCD) as cluster:
        recorder = Recorder()
        load = Load(
            cluster,
            recorder,
            seed,
            timeout_s=2.0,
            late_s=10.0,
            resuming_streams=False,
        )
        stopped = asyncio.Event()
        task = asyncio.create_task(load.run(stopped))
        await until_acknowledged(recorder, 1000)
        await ends(load, stopped, task)
