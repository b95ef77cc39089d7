"""The registry cache behind a real client, whose connection ends."""

import asyncio

import pytest

from kvraft import Client
from kvraft.layers.fleet.records import KeyLayout
from kvraft.layers.fleet.registry_cache import RegistryCache
from tests.client.fakecluster import FakeCluster, Faults
from tests.support.loops import until


@pytest.mark.asyncio
async def test_registry_is_read_again_after_a_lost_connection():
    keys = KeyLayout("/w")
    # Each stream ends after one event.
    cluster = FakeCluster(1, streams=True, faults=Faults(overflow=1))
    async with cluster, Client(cluster.urls) as client, asyncio.TaskGroup() as group:
        cache = RegistryCache(client, keys)
        task = group.create_task(cache.run())
        await cache.wait_for_index(0)
        first_read_s = cache.replaced_s
        await cluster.change(keys.registry, "one")
        await until(lambda: cache.replaced_s > first_read_s)
        assert cache.fleet().registry == "one"
        task.cancel()
