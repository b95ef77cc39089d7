"""Unit state keys in a real store, and their removal when units are unloaded."""

import pytest

from jepsen_like.sim.layers.fakes import DEAD, FakeBackend
from kvraft.embedded.node import Node
from kvraft.layers.fleet.agent import Agent
from kvraft.layers.fleet.backend import BAD_UNIT_STATE
from kvraft.layers.fleet.heartbeats import Heartbeat, Heartbeats
from kvraft.layers.fleet.model import Machine
from kvraft.layers.fleet.registry_cache import RegistryCache
from kvraft.layers.fleet.state_reporter import StateReporter, build_heartbeats
from tests.layers.fleet.fleets import KEYS, a_fleet, a_unit


def fleet(*names):
    return a_fleet(Machine("m1"), *(a_unit(name, target="m1") for name in names))


async def state_keys(store):
    """All keys and directories under `states`."""
    tree = (await store.get(KEYS.root, recursive=True)).node
    return sorted(
        node.key.removeprefix(f"{KEYS.root}/states/")
        for node in tree.walk()
        if node.key.startswith(f"{KEYS.root}/states/")
    )


@pytest.mark.asyncio
async def test_state_directory_is_removed_unless_another_machine_uses_it():
    async with Node() as store:
        backend = FakeBackend()
        agent = Agent("m1", backend)
        live = RegistryCache(store, KEYS)
        reporter = StateReporter("m1", KEYS, store, Heartbeats(store, 30), agent, backend, live)
        await agent.reconcile(fleet("a.service", "b.service", "c.service"))
        await reporter.report()
        await store.set(KEYS.state("b.service", "m2"), "theirs")
        assert len(await state_keys(store)) == 7
        await agent.reconcile(fleet("c.service"))
        await reporter.report()
        c = ["c.service", "c.service/m1"]
        assert await state_keys(store) == ["b.service", "b.service/m2", *c]
        await reporter.leave()
        assert await state_keys(store) == ["b.service", "b.service/m2"]


def test_invalid_unit_gets_a_job_state_heartbeat_but_dead_unit_does_not():
    agent = Agent("m1", FakeBackend())
    agent.loaded = {"a.service": "a1", "b.service": "b1"}
    agent.assigned = fleet("a.service", "b.service").units
    heartbeats = build_heartbeats(
        KEYS, "m1", agent, {"a.service": BAD_UNIT_STATE, "b.service": DEAD}
    )
    assert heartbeats[KEYS.job("a.service", "job-state")] == Heartbeat("m1", shared=True)
    assert KEYS.job("b.service", "job-state") not in heartbeats
