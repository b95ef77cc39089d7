"""The registry cache is either current or marked as stale."""

import asyncio

import pytest
import pytest_asyncio

from kvraft.layers.fleet import records
from kvraft.layers.fleet.model import DesiredState, Machine
from kvraft.layers.fleet.registry import Registry
from kvraft.layers.fleet.registry_cache import IDLE_PROBE_S, RegistryCache
from kvraft.testing.fakekeys import CALLER_TIMEOUT_S
from tests.layers.fleet.fleets import KEYS, NOTHING

pytestmark = pytest.mark.asyncio(loop_factories=["virtual"])


@pytest_asyncio.fixture
async def live(store):
    live = RegistryCache(store, KEYS)
    task = asyncio.create_task(live.run())
    yield live
    task.cancel()
    await asyncio.wait((task,))


async def test_wait_for_index_returns_once_write_is_cached(store, live):
    assert not live.connected
    await live.wait_for_index(0)
    assert live.connected
    assert not live.fleet().units
    index = await Registry(store, KEYS).submit("a.service", NOTHING, DesiredState.LOADED)
    await live.wait_for_index(index)
    assert live.fleet().units["a.service"].desired == DesiredState.LOADED


async def test_wait_for_change_detects_change_made_before_the_call(store, live):
    await live.wait_for_index(0)
    seen, before = live.changes, live.fleet()
    await store.set(KEYS.machine("m1"), records.encode_machine(Machine("m1")))
    await asyncio.sleep(1)
    await live.wait_for_change(seen)
    assert (set(before.machines), set(live.fleet().machines)) == (set(), {"m1"})


async def test_refresh_does_not_count_as_change(store, live):
    await live.wait_for_index(0)
    key, value = KEYS.machine("m1"), records.encode_machine(Machine("m1"))
    await live.wait_for_index((await store.set(key, value, ttl=30)).node.modified_index)
    seen = live.changes
    await live.wait_for_index((await store.set(key, value, ttl=30)).node.modified_index)
    assert live.changes == seen
    await live.wait_for_change()
    assert not live.fleet().machines


async def test_cache_keeps_its_data_during_store_outage(store, live):
    await store.set(KEYS.machine("m1"), records.encode_machine(Machine("m1")))
    await live.wait_for_index(0)
    await asyncio.sleep(60)
    assert live.connected
    assert live.age_s() <= IDLE_PROBE_S + 1
    store.down = True
    await asyncio.sleep(2 * IDLE_PROBE_S + CALLER_TIMEOUT_S)
    assert not live.connected
    await asyncio.sleep(300)
    assert live.age_s() >= 300
    assert set(live.fleet().machines) == {"m1"}
    store.down = False
    await asyncio.sleep(3)
    assert live.connected


async def test_cache_restarts_its_watch_during_a_store_outage(store, live, monkeypatch):
    """The client logs errors when a watch starts; an idle watch would not detect the outage."""
    watches = []
    watch = store.watch

    def counted(key, *, recursive=False, initial=False):
        watches.append(store.down)
        return watch(key, recursive=recursive, initial=initial)

    await live.wait_for_index(0)
    monkeypatch.setattr(store, "watch", counted)
    store.down = True
    await asyncio.sleep(2 * IDLE_PROBE_S + CALLER_TIMEOUT_S)
    assert watches == [True]


async def test_invalid_record_is_logged_once(store, live, caplog):
    await live.wait_for_index(0)
    for number in range(3):
        await store.set(KEYS.machine("m1"), f"no record {number}")
        await store.set(KEYS.machine("m2"), records.encode_machine(Machine("m2")))
    await live.wait_for_index(store.index)
    (record,) = caplog.records
    assert record.getMessage() == f"skipping {KEYS.machine('m1')}: it is not a JSON object"
