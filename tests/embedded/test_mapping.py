"""A node's mapping without a quorum, and after the node has stopped."""

import asyncio
import gc

import pytest

import kvraft
from kvraft.server import running_member
from kvraft.testing.virtual import now
from tests.support.loops import LoopClock

pytestmark = [pytest.mark.ci, pytest.mark.asyncio(loop_factories=["virtual"])]


async def test_mapping_waits_for_a_quorum_as_long_as_its_timeout(monkeypatch):
    monkeypatch.setattr(running_member, "SystemClock", LoopClock)
    async with kvraft.Cluster(3, sockets=False, tick_ms=200) as cluster:
        node = cluster.nodes[0]
        await node.set("/s/a", "1")
        cluster.links.isolate(node)
        with pytest.raises(kvraft.ReadFailed):
            await asyncio.wait_for(node.mapping("/s").__aenter__(), 30)

        began_s = now()
        with pytest.raises(kvraft.MappingTimeout, match="within 30 s"):
            await node.mapping("/s", timeout_s=30).__aenter__()
        assert now() - began_s == pytest.approx(30)

        asyncio.get_running_loop().call_later(30, cluster.links.heal)
        async with node.mapping("/s", timeout_s=60) as settings:
            assert settings["a"] == 1


async def test_mapping_is_stale_while_its_node_has_no_leader(monkeypatch):
    monkeypatch.setattr(running_member, "SystemClock", LoopClock)
    async with kvraft.Cluster(3, sockets=False, tick_ms=200) as cluster:
        for node in cluster.nodes:
            async with node.mapping("/s") as settings:
                assert settings.stale == ""
                cluster.links.isolate(node)
                await asyncio.sleep(30)
                assert settings.stale == "the node has no leader"
                cluster.links.heal()
                await asyncio.sleep(30)
                assert settings.stale == ""


async def test_open_mapping_of_a_stopped_node_logs_nothing(caplog):
    async with kvraft.Node() as node:
        await node.mapping("/unused").__aenter__()
        settings = await node.mapping("/s").__aenter__()
    await asyncio.sleep(1)
    gc.collect()
    assert "never retrieved" not in caplog.text
    with pytest.raises(RuntimeError, match="is not running"):
        len(settings)
