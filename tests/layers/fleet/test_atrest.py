"""A fleet at rest leaves the store alone."""

import asyncio

import pytest

from jepsen_like.sim.layers.fakes import Host, unit
from kvraft.layers.fleet import engine
from kvraft.layers.fleet.model import DesiredState
from kvraft.layers.fleet.records import Keys
from kvraft.layers.fleet.registry import Registry

MACHINES = 12
UNITS = 170
REQUESTS_PER_S = 5
LOOK_S = 300  # longer than any entry goes without a refresh


@pytest.mark.asyncio(loop_factories=["virtual"])
async def test_twelve_machines_at_rest_ask_five_times_a_second(store, monkeypatch):
    monkeypatch.setattr(engine, "MAX_UNITS_PLANNED_INLINE", UNITS)  # threads know no virtual time
    hosts = [Host(store, f"m{number}") for number in range(MACHINES)]
    for host in hosts:
        host.start()
    registry = Registry(store, Keys())
    for number in range(UNITS):
        await registry.submit(f"u{number}.service", unit(), DesiredState.LAUNCHED)
    await asyncio.sleep(20)
    assert sum(len(host.backend.running) for host in hosts) == UNITS
    before, events = len(store.calls), len(store.events)
    await asyncio.sleep(LOOK_S)
    assert len(store.calls) - before <= REQUESTS_PER_S * LOOK_S
    assert len(store.events) == events, "refreshes wake no watcher"
    for host in hosts:
        await host.kill()
