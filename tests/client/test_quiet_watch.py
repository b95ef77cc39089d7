"""A watch leaves a member that has lost its quorum in time, however long it was quiet."""

import asyncio

import pytest

import kvraft
from kvraft.server import running_member
from tests.client.conftest import InOrder
from tests.support.loops import LoopClock

pytestmark = [pytest.mark.ci, pytest.mark.asyncio(loop_factories=["virtual"])]


@pytest.mark.parametrize("quiet_s", range(80, 96, 3))
async def test_mapping_gets_a_change_within_20_seconds(monkeypatch, quiet_s):
    monkeypatch.setattr(running_member, "SystemClock", LoopClock)
    async with (
        kvraft.Cluster(3, sockets=False, tick_ms=200) as cluster,
        cluster.client(rng=InOrder()) as client,
        client.mapping("/flags") as flags,
    ):
        await asyncio.sleep(quiet_s)
        changes = flags.changes()
        cluster.links.isolate(cluster.nodes[0])
        async with asyncio.timeout(20):
            while True:
                try:
                    await cluster.nodes[1].set("/flags/beta", "true")
                    break
                except kvraft.DidNotHappen, kvraft.OutcomeUnknown:
                    await asyncio.sleep(0.1)  # the isolated member was the leader
            assert await anext(changes) == {"beta"}
