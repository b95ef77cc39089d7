"""fleet acts on the current registry, even if local reads or watches lag."""

import asyncio

import pytest

from jepsen_like.sim.layers.fakes import Link, until
from kvraft.layers.fleet.engine import Engine
from kvraft.layers.fleet.machine import Registration
from kvraft.layers.fleet.model import DesiredState, Machine
from kvraft.layers.fleet.records import encode_machine
from kvraft.layers.fleet.registry import Registry
from kvraft.layers.fleet.registry_cache import IDLE_PROBE_S, RegistryCache
from kvraft.testing.virtual import now
from tests.client.lagging import LaggingKeys, lagging_member
from tests.layers.fleet.ctl.fakes import run
from tests.layers.fleet.fleets import KEYS, NOTHING

VIRTUAL = pytest.mark.asyncio(loop_factories=["virtual"])
NAME = "web.service"


@pytest.fixture
def store():
    return LaggingKeys()


@VIRTUAL
async def test_unit_is_launched_again_right_after_it_was_stopped(store):
    registry = Registry(store, KEYS)
    await registry.submit(NAME, NOTHING, DesiredState.LAUNCHED)
    store.catch_up()
    await registry.set_desired_state(NAME, DesiredState.LOADED)
    await registry.set_desired_state(NAME, DesiredState.LAUNCHED)
    assert store.nodes[KEYS.job(NAME, "target-state")].value == "launched"


@VIRTUAL
async def test_new_leader_does_not_schedule_to_a_machine_that_has_left(store):
    registry, link, target = Registry(store, KEYS), Link(store), KEYS.job(NAME, "target")
    cache = RegistryCache(link, KEYS)
    engine = Engine(cache, registry, "new", store, KEYS, clock=now)
    await registry.submit(NAME, NOTHING, DesiredState.LAUNCHED)
    await store.set(KEYS.machine("old"), encode_machine(Machine("old")))
    async with asyncio.TaskGroup() as group:
        watching = group.create_task(cache.run())
        await cache.wait_for_index(0)
        # Only the cache uses the link, so the engine can still acquire the lease and write.
        link.cut = True
        await store.delete(KEYS.machine("old"))
        await store.set(KEYS.machine("new"), encode_machine(Machine("new")))
        leading = group.create_task(engine.run())
        await asyncio.sleep(IDLE_PROBE_S / 2)
        assert engine.is_leader
        link.cut = False
        await until(lambda: target in store.nodes)
        watching.cancel()
        leading.cancel()
    assert [event.value for event in store.events if event.key == target] == ["new"]


@VIRTUAL
async def test_cache_is_disconnected_while_the_store_has_no_quorum(store):
    cache = RegistryCache(store, KEYS)
    watching = asyncio.create_task(cache.run())
    await until(lambda: cache.connected)
    store.down = True
    await asyncio.sleep(2 * IDLE_PROBE_S)
    watching.cancel()
    assert not cache.connected


@VIRTUAL
async def test_record_of_the_previous_daemon_is_not_reported_as_a_duplicate_id(store, caplog):
    key = KEYS.machine("m1")
    await store.set(key, encode_machine(Machine("m1", "10.0.0.1")))
    store.catch_up()
    registration = Registration(store, key, 30, lambda: Machine("m1", "10.0.0.2"), clock=now)
    registering = asyncio.create_task(registration.run())
    await until(lambda: registration.registered)
    await store.delete(key)
    await until(lambda: key in store.nodes)
    registering.cancel()
    await registration.leave()
    assert "same ID" not in caplog.text


def test_etcd_driver_lists_the_current_address_of_a_machine():
    stale, current = (encode_machine(Machine("m1", ip)) for ip in ("10.0.0.1", "10.0.0.2"))
    with lagging_member(KEYS.root, KEYS.machine("m1"), stale=stale, current=current) as member:
        result = run("--driver=etcd", f"--endpoint={member.url}", "list-machines", "--fields=ip")
    assert result == (0, "IP\n10.0.0.2\n", "")
