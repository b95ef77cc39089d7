"""The id of this machine, and its key in the registry."""

import asyncio
import logging
from contextlib import asynccontextmanager

import pytest

from jepsen_like.sim.layers.fakes import until
from kvraft.layers.fleet import machine
from kvraft.layers.fleet.machine import (
    ADDRESS_INTERVAL_S,
    NoMachineId,
    Registration,
    default_device,
    local_machine_id,
)
from kvraft.layers.fleet.model import Machine
from kvraft.testing.virtual import now

pytestmark = pytest.mark.asyncio(loop_factories=["virtual"])
KEY = "/machines/m1/object"
ROUTES = """\
Iface Destination Gateway Flags RefCnt Use Metric Mask MTU Window IRTT
docker0 000011AC 00000000 0001 0 0 0 0000FFFF 0 0 0
wlan0 00000000 0100A8C0 0003 0 0 600 00000000 0 0 0
eth0 00000000 0100A8C0 0003 0 0 100 00000000 0 0 0
"""


async def test_machine_id_comes_from_setting_or_machine_id_file(tmp_path, monkeypatch):
    file = tmp_path / "machine-id"
    monkeypatch.setattr(machine, "ID_FILE", str(file))
    assert local_machine_id("m1") == "m1"
    with pytest.raises(NoMachineId, match=r"No such file.*set FLEET_MACHINE_ID"):
        local_machine_id()
    file.write_text("\n")
    with pytest.raises(NoMachineId, match="machine-id is empty"):
        local_machine_id()
    file.write_text("0682a8f2b6f04ae5a1bbdc6ce4a49a65\n")
    assert local_machine_id() == "0682a8f2b6f04ae5a1bbdc6ce4a49a65"
    with pytest.raises(NoMachineId, match='"a/b" in FLEET_MACHINE_ID is not a valid ID'):
        local_machine_id("a/b")


async def test_default_device_is_default_route_with_lowest_metric():
    assert default_device(ROUTES) == "eth0"
    assert default_device(ROUTES.splitlines()[0]) == ""


@asynccontextmanager
async def registered(store, describe=lambda: Machine("m1")):
    """A machine that has its key, until it leaves at the end of the block."""
    registration = Registration(store, KEY, 30, describe, clock=now)
    work = asyncio.create_task(registration.run())
    await until(lambda: registration.registered)
    yield registration
    work.cancel()
    await registration.leave()


async def test_key_of_previous_daemon_is_taken_over_immediately(store):
    store.put("set", KEY, "old", 30)
    registration = Registration(store, KEY, 30, lambda: Machine("m1"), clock=now)
    work = asyncio.create_task(registration.run())
    await until(lambda: registration.registered)
    assert now() < 1002
    assert "m1" in store.nodes[KEY].value
    await asyncio.sleep(100)
    assert store.keys() == [KEY]
    assert {event.action for event in store.events} == {"set"}
    work.cancel()
    registration.close()
    await asyncio.sleep(20)
    assert store.keys() == [KEY]
    await asyncio.sleep(20)
    assert store.keys() == []


async def test_expired_key_is_rewritten_after_store_outage(store):
    async with registered(store) as registration:
        store.down = True
        await asyncio.sleep(100)
        assert store.keys() == []
        assert not registration.registered
        store.down = False
        back_s = now()
        await until(lambda: registration.registered)
        assert now() - back_s < 5
    assert store.keys() == []


async def test_outage_long_enough_to_expire_a_key_resets_uptime(store):
    """Another machine may have refreshed its key a third of the TTL before."""
    async with registered(store) as registration:
        await asyncio.sleep(100)
        assert registration.uptime_s() > 89  # up to the last refresh
        for phase_s in range(10):
            store.down = True
            await asyncio.sleep(21)
            store.down = False
            await asyncio.sleep(5)
            assert registration.uptime_s() < 8, phase_s
            await asyncio.sleep(60 + phase_s)
            assert registration.uptime_s() > 45, phase_s


async def test_uptime_excludes_time_since_last_refresh(store):
    """The store may have failed right after the refresh, hiding other machines' heartbeats."""
    async with registered(store) as registration:
        store.down = True
        await asyncio.sleep(14)
        assert registration.uptime_s() < 1


async def test_machine_key_is_updated_when_the_ip_address_changes(store):
    addresses = ["10.0.0.1"]
    async with registered(store, lambda: Machine("m1", addresses[-1])):
        addresses.append("10.0.0.2")
        await until(lambda: "10.0.0.2" in store.nodes[KEY].value, within_s=ADDRESS_INTERVAL_S + 1)


async def test_duplicate_machine_id_is_logged(store, caplog):
    async with registered(store):
        store.put("set", KEY, "the other one", 30)
        await until(lambda: "the other one" not in store.nodes[KEY].value)
    (lines,) = [record for record in caplog.records if record.levelno == logging.ERROR]
    assert lines.getMessage().startswith(
        "another machine has the same ID, and is registered as the other one; each machine "
        "needs a unique ID"
    )
