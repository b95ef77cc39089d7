"""Heartbeats: writing, refreshing and removing keys with a TTL."""

import asyncio

import pytest

from kvraft.layers.fleet.heartbeats import Heartbeat, Heartbeats, heartbeat_interval_s
from kvraft.testing.fakekeys import FakeKeys, Fault
from kvraft.testing.virtual import now

pytestmark = pytest.mark.asyncio(loop_factories=["virtual"])
TTL = 30


@pytest.fixture
def heartbeats(store):
    return Heartbeats(store, TTL, clock=now)


async def keep_for(heartbeats, desired, seconds):
    for _ in range(seconds):
        await heartbeats.sync(desired)
        await asyncio.sleep(1)


async def test_unchanged_entry_is_refreshed_when_due(store, heartbeats):
    await keep_for(heartbeats, {"/a": Heartbeat("1")}, 100)
    assert store.calls == ["set /a", *["refresh /a"] * 4]
    assert store.nodes["/a"].value == "1"
    await heartbeats.sync({"/a": Heartbeat("2")})
    assert store.calls[-1] == "set /a"
    await heartbeats.sync({})
    assert store.keys() == []
    await heartbeats.sync({})
    assert len(store.calls) == 7


async def test_expired_entry_is_written_again(store, heartbeats):
    await heartbeats.sync({"/a": Heartbeat("1")})
    store.down = True
    await keep_for(heartbeats, {"/a": Heartbeat("1")}, 60)
    assert store.keys() == []
    store.down = False
    await heartbeats.sync({"/a": Heartbeat("1")})
    assert store.keys() == ["/a"]


async def test_shared_key_overwritten_by_another_writer_is_kept(store, heartbeats):
    desired = {"/own": Heartbeat("1"), "/shared": Heartbeat("1", shared=True)}
    await heartbeats.sync(desired)
    for key in desired:
        store.put("set", key, "theirs", None)
    await keep_for(heartbeats, desired, 40)
    assert store.nodes["/own"].value == "1"
    assert store.nodes["/shared"].value == "theirs"
    await heartbeats.sync({})
    assert store.keys() == ["/shared"]


async def test_refresh_recovers_from_lost_response(store, heartbeats):
    store.faults = {1: Fault.UNANSWERED}
    await keep_for(heartbeats, {"/a": Heartbeat("1", shared=True)}, 60)
    assert store.calls == ["set /a", "refresh /a", "refresh /a", "swap /a", "refresh /a"]


async def test_sync_gives_up_early_if_store_is_unreachable(store, heartbeats):
    store.down = True
    desired = {f"/{number}": Heartbeat("1") for number in range(100)}
    before = now()
    await heartbeats.sync(desired)
    assert now() - before < 2
    assert len(store.calls) <= 16
    store.down = False
    await heartbeats.sync(desired)
    assert len(store.keys()) == 100


async def test_adopted_key_is_removed_unless_desired_or_changed(store, heartbeats):
    for key in ("/ours", "/wanted", "/as-told", "/theirs"):
        store.put("set", key, "1", None)
    heartbeats.adopt({"/ours": None, "/wanted": None, "/as-told": "1", "/theirs": "2"})
    await heartbeats.sync({"/wanted": Heartbeat("1")})
    assert store.keys() == ["/theirs", "/wanted"]


async def test_unacknowledged_write_is_retried():
    for fault in Fault:
        store = FakeKeys({0: fault})
        heartbeats = Heartbeats(store, TTL, clock=now)
        await keep_for(heartbeats, {"/a": Heartbeat("1")}, 5)
        await store.settle()
        assert store.nodes["/a"].value == "1", fault


async def test_heartbeat_interval_leaves_time_for_a_retry():
    assert [heartbeat_interval_s(ttl) for ttl in (2, 10, 30)] == [1, 5, 24]
