"""Regressions in which flannel hosts lost their routes to each other."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import pytest_asyncio

from jepsen_like.sim.layers.flannel import COMPLETE_S, CONFIG, PREFIX, SHORT_S, FlannelSim, Host
from jepsen_like.sim.layers.run import LayerRun
from kvraft.layers.flannel.daemon import LOST_LEASE_HOLD_S
from kvraft.testing.fakekeys import Fault

pytestmark = pytest.mark.asyncio(loop_factories=["virtual"])


@pytest_asyncio.fixture
async def sim(tmp_path: Path) -> AsyncIterator[FlannelSim]:
    sim = FlannelSim(LayerRun("flannel", 1), tmp_path)
    await sim.store.set(f"{PREFIX}/config", CONFIG % "host-gw")
    sim.hosts = [Host(sim, number) for number in (1, 2, 3)]
    await sim.complete(COMPLETE_S)
    yield sim
    for host in sim.hosts:
        await host.kill()


async def test_lost_lease_is_reacquired_soon_after_a_failed_attempt(
    sim: FlannelSim,
) -> None:
    first = len(sim.store.calls) + len(sim.hosts)
    sim.store.faults = dict.fromkeys(range(first, first + 6), Fault.REFUSED)
    await sim.lose_leases(spread_s=2)
    await asyncio.sleep(2 * LOST_LEASE_HOLD_S)
    assert not sim.problems


async def test_new_daemon_waits_for_leases_that_are_being_reacquired(sim: FlannelSim) -> None:
    one, *others = sim.hosts
    for key in sim.store.keys(f"{PREFIX}/subnets"):
        await sim.store.refresh(key, SHORT_S)
    await one.kill()
    for host in others:
        host.link.cut = True
    await asyncio.sleep(2 * SHORT_S)
    one.start()
    await asyncio.sleep(LOST_LEASE_HOLD_S / 2)
    for host in others:
        host.link.cut = False
    await asyncio.sleep(2 * LOST_LEASE_HOLD_S)
    assert not sim.problems
    assert not await sim.incomplete()


async def test_routes_are_restored_while_the_lost_leases_cannot_be_written(sim: FlannelSim) -> None:
    for key in sim.store.keys(f"{PREFIX}/subnets"):
        await sim.store.refresh(key, SHORT_S)
    sim.store.down = True
    await asyncio.sleep(2 * SHORT_S)
    assert not sim.store.keys(f"{PREFIX}/subnets")
    await sim.remove_routes(sim.hosts[0])
    assert not sim.problems
