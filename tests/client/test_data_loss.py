"""The recipes on a store that has lost its data, and so uses its indices again."""

import asyncio

import pytest

from kvraft import Client
from kvraft.client.claim import Claim
from kvraft.client.election import Election
from kvraft.client.lock import Lock
from kvraft.testing.fakekeys import FakeKeys
from kvraft.testing.virtual import now
from tests.client.fakecluster import FakeCluster, Faults
from tests.support.loops import until

VIRTUAL = pytest.mark.asyncio(loop_factories=["virtual"])
TTL = 3


def wipe(keys):
    keys.index, keys.nodes, keys.events = FakeKeys().index, {}, []


@VIRTUAL
@pytest.mark.parametrize("kind", [Lock, Election, Claim])
async def test_holder_does_not_mistake_its_successors_key_for_its_own(kind):
    keys = FakeKeys()
    old, new = (
        kind(keys, "x", *([] if kind is Lock else [value]), ttl=TTL, clock=now) for value in "ab"
    )
    acquire = kind.campaign if kind is Election else kind.acquire
    release = kind.resign if kind is Election else kind.release
    await acquire(old)
    wipe(keys)
    await acquire(new)
    assert old.key == new.key
    await asyncio.sleep(TTL / 2)
    assert not old.held
    await release(old)
    await asyncio.sleep(TTL)
    assert new.held
    await release(new)


@VIRTUAL
async def test_holder_may_change_the_value_of_its_key():
    keys = FakeKeys()
    async with Lock(keys, "x", ttl=TTL, clock=now) as lock:
        await keys.update(lock.key, "half done", ttl=TTL)
        await asyncio.sleep(2 * TTL)
        assert lock.held
    assert not keys.keys()


@VIRTUAL
async def test_mapping_shows_its_write_before_its_watch_has_noticed_the_loss():
    keys = FakeKeys()
    async with keys.mapping("/m") as mapping:
        await mapping.set("a", "old")
        wipe(keys)
        await mapping.set("a", "new")
        assert mapping["a"] == "new"


@pytest.mark.asyncio
async def test_mapping_follows_a_store_that_has_caught_up():
    async with FakeCluster(streams=True) as cluster, Client(cluster.urls) as client:
        await cluster.change("/m/a", "1")
        async with client.mapping("/m") as mapping:
            cluster.faults = Faults(close=1)
            await cluster.wipe()
            await cluster.change("/m/a", "2")
            await until(lambda: any(watch.problem for watch in client._watches))
            cluster.faults = Faults()
            await until(lambda: mapping["a"] == 2)


@VIRTUAL
@pytest.mark.parametrize("value", ["short", "long" * 100])
async def test_an_immediate_release_leaves_the_successors_key(value):
    keys = FakeKeys()
    old, new = (Election(keys, "x", value, ttl=TTL, clock=now) for _ in "ab")
    await old.campaign()
    wipe(keys)
    await new.campaign()
    assert old.key == new.key
    await old.resign()
    assert keys.keys() == [new.key]
    await new.resign()
    assert not keys.keys()
