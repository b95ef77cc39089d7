"""The engine: leaders, tasks and takeovers, in virtual time."""

import asyncio
import math

import pytest
import pytest_asyncio

from jepsen_like.sim.layers.fakes import Host, Link, unit
from kvraft.client.errors import Unauthorized
from kvraft.layers.fleet import engine, records
from kvraft.layers.fleet.engine import Engine
from kvraft.layers.fleet.model import DesiredState, Machine
from kvraft.layers.fleet.records import KeyLayout
from kvraft.layers.fleet.registry import Registry
from kvraft.layers.fleet.registry_cache import RegistryCache
from kvraft.layers.fleet.scheduler import LostMachines
from kvraft.layers.fleet.unit_file import parse
from kvraft.testing.virtual import now
from tests.layers.fleet.fleets import KEYS, NOTHING

pytestmark = pytest.mark.asyncio(loop_factories=["virtual"])

LEASE_S = 10


class Cluster:
    """A store, registered machines, and some engines."""

    def __init__(self, store):
        self.store = store
        self.registry = Registry(store, KEYS)
        self.tasks = {}
        self.links = {}
        self.engines = {}

    def add_machines(self, *names, ttl=None):
        for name in names:
            self.store.put("set", KEYS.machine(name), records.encode_machine(Machine(name)), ttl)

    async def submit(self, *names):
        for name in names:
            await self.registry.submit(name, NOTHING, DesiredState.LAUNCHED)

    def start(self, name, lost=None, uptime_s=lambda: math.inf):
        link = self.links[name] = Link(self.store)
        live = RegistryCache(link, KEYS)
        registry = Registry(link, KEYS)
        engine = Engine(live, registry, name, link, KEYS, lost=lost, uptime_s=uptime_s, clock=now)
        self.engines[name] = engine

        async def both():
            async with asyncio.TaskGroup() as group:
                group.create_task(live.run())
                group.create_task(engine.run())

        self.tasks[name] = asyncio.create_task(both())
        return engine

    async def kill(self, name):
        """Kill an engine without releasing its lease."""
        self.links[name].cut = True
        self.tasks[name].cancel()
        await asyncio.wait((self.tasks.pop(name),))

    async def place_two_units(self, machines):
        await self.submit("1.service", "2.service")
        await self.wait_for_placement(("1.service", "2.service"), machines)

    def leaders(self):
        return [name for name, engine in self.engines.items() if engine.is_leader]

    def targets(self):
        """The target machine of each unit."""
        found = {}
        for key in self.store.keys(f"{KEYS.root}/job"):
            if key.endswith("/target"):
                found[key.split("/")[-2]] = self.store.nodes[key].value
        return found

    async def wait_for_placement(self, units, machines):
        """Wait until exactly these units are scheduled on these machines; return the time."""
        async with asyncio.timeout(300):
            while set(self.targets()) != set(units) or set(self.targets().values()) - set(machines):
                await self.store.wait_for_news()
        return now()


@pytest_asyncio.fixture
async def cluster(store):
    cluster = Cluster(store)
    yield cluster
    for name in list(cluster.tasks):
        await cluster.kill(name)


async def test_engine_spreads_units_evenly_and_then_only_refreshes_its_lease(cluster):
    cluster.add_machines("a", "b")
    engine = cluster.start("a")
    await cluster.submit("1.service", "2.service", "3.service", "4.service")
    await cluster.wait_for_placement(("1.service", "2.service", "3.service", "4.service"), "ab")
    assert sorted(cluster.targets().values()) == ["a", "a", "b", "b"]
    assert cluster.store.nodes[KEYS.engine_version].value == "1"
    await asyncio.sleep(1)
    before, passes = len(cluster.store.calls), engine.metrics.passes
    await asyncio.sleep(60)
    assert engine.metrics.passes - passes >= 25
    calls = set(cluster.store.calls[before:])
    assert calls == {f"refresh {KEYS.lease}", f"get {KEYS.engine_version}"}
    assert engine.metrics.done == {"schedule": 4}


async def test_new_unit_is_scheduled_before_the_next_reconcile_interval(cluster):
    cluster.add_machines("a")
    cluster.start("a")
    for number in range(5):
        await asyncio.sleep(3.3)
        started_s = now()
        await cluster.submit(f"{number}.service")
        assert (
            await cluster.wait_for_placement([f"{n}.service" for n in range(number + 1)], "a")
            < started_s + 1
        )


async def test_another_engine_takes_over_when_the_leader_stops_or_fails(cluster):
    """Immediately after a clean stop, and within the lease TTL after a crash or a partition."""
    cluster.add_machines("a")
    for name in "abcd":
        cluster.start(name)
        await asyncio.sleep(1)
    for count, end in enumerate(("stop", "kill", "cut"), 1):
        (leader,) = cluster.leaders()
        started_s = now()
        if end == "stop":
            cluster.tasks[leader].cancel()
            await asyncio.wait((cluster.tasks.pop(leader),))
        elif end == "kill":
            await cluster.kill(leader)
        else:
            cluster.links[leader].cut = True
        await cluster.submit(f"{count}.service")
        placed_s = await cluster.wait_for_placement(
            [f"{n}.service" for n in range(1, count + 1)], "a"
        )
        assert placed_s - started_s < (2 if end == "stop" else LEASE_S + 2)
        assert len(cluster.leaders()) == 1
        assert leader not in cluster.leaders()
    cluster.links[leader].cut = False
    await asyncio.sleep(30)
    assert len(cluster.leaders()) == 1


async def test_existing_leader_is_replaced_only_if_its_version_is_older(cluster):
    cluster.add_machines("a")
    await cluster.submit("1.service")
    theirs = '{"MachineID":"x","Version":%d}'
    for version, leads in ((2, False), (1, False), (0, True)):
        cluster.store.put("set", KEYS.lease, theirs % version, LEASE_S * 3)
        cluster.start(f"beside {version}")
        await asyncio.sleep(LEASE_S)
        assert not cluster.leaders(), "even an older leader's lease is waited out"
        await asyncio.sleep(LEASE_S * 2 + 2 if leads else 1)
        assert bool(cluster.leaders()) == leads
        assert bool(cluster.targets()) == leads


async def test_engine_stays_idle_if_cluster_version_is_newer(cluster):
    cluster.store.put("set", KEYS.engine_version, "2", None)
    engine = cluster.start("a")
    await asyncio.sleep(60)
    assert not engine.is_leader
    assert KEYS.lease not in cluster.store.nodes


async def test_store_outage_does_not_move_units(cluster):
    cluster.add_machines("a", "b", ttl=30)
    engines = [cluster.start("a"), cluster.start("b")]
    await cluster.place_two_units("ab")
    before = cluster.targets()
    cluster.store.down = True
    await asyncio.sleep(120)
    assert not any(engine.is_leader for engine in engines)
    cluster.store.down = False
    await asyncio.sleep(7)
    cluster.add_machines("a")
    await asyncio.sleep(3)
    cluster.add_machines("b")
    await asyncio.sleep(30)
    assert len(cluster.leaders()) == 1
    assert cluster.targets() == before
    await cluster.submit("3.service")
    await cluster.wait_for_placement(("1.service", "2.service", "3.service"), "ab")


async def test_engine_delays_rescheduling_after_its_own_outage(cluster):
    """An outage that ended before the next request to the store looks like a lost machine."""
    cluster.add_machines("a")
    cluster.add_machines("b", ttl=30)
    reachable_since_s = now()
    cluster.start("x", LostMachines(ttl_s=30), lambda: now() - reachable_since_s)
    await cluster.place_two_units("ab")
    reachable_since_s = now() + 28
    await asyncio.sleep(42)
    assert set(cluster.targets().values()) == {"a", "b"}
    await cluster.wait_for_placement(("1.service", "2.service"), "a")
    assert now() - reachable_since_s < 18


async def test_unreferenced_unit_contents_are_deleted(cluster):
    cluster.add_machines("a")
    cluster.start("a")
    await cluster.submit("1.service", "2.service")
    secret = parse("[Service]\nEnvironment=PASSWORD=x\n")
    await cluster.registry.submit("3.service", secret, DesiredState.LAUNCHED)
    await cluster.wait_for_placement(("1.service", "2.service", "3.service"), "a")
    await cluster.registry.destroy("1.service")
    await cluster.registry.destroy("3.service")
    await asyncio.sleep(20)
    assert cluster.store.keys(f"{KEYS.root}/unit") == [KEYS.content(NOTHING.hash)]


async def test_one_rejected_task_does_not_stop_the_others(cluster, caplog):
    create = cluster.store.create

    async def reject(key, value, **options):
        if key == KEYS.job("2.service", "target"):
            raise Unauthorized(110, "The request requires user authentication")
        return await create(key, value, **options)

    cluster.store.create = reject
    cluster.add_machines("a")
    engine = cluster.start("a")
    await cluster.submit("1.service", "2.service", "3.service")
    await cluster.wait_for_placement(("1.service", "3.service"), "a")
    await asyncio.sleep(10)
    assert engine.metrics.failed["schedule"] > 2
    (line,) = (record.getMessage() for record in caplog.records if "2.service" in record.message)
    assert line.startswith("cannot schedule 2.service: 110: ")


async def test_leader_change_does_not_reset_the_rescheduling_delay(cluster, caplog):
    cluster.add_machines("a")
    cluster.add_machines("b", ttl=30)
    for name in "xy":
        cluster.start(name, LostMachines(ttl_s=30, move_after_s=120))
    await cluster.place_two_units("ab")
    started_s = now()
    await asyncio.sleep(70)
    (leader,) = cluster.leaders()
    await cluster.kill(leader)
    moved_s = await cluster.wait_for_placement(("1.service", "2.service"), "a") - started_s
    assert 115 < moved_s < 125
    lines = [
        record.getMessage() for record in caplog.records if "unreachable for" in record.message
    ]
    assert lines[0] == "b unreachable for 30s, 1 unit moves in 90s"
    assert len(lines) == 2, "once by each leader"


async def test_units_of_a_machine_that_has_left_move_at_once(cluster):
    cluster.add_machines("a", "b")
    cluster.start("x", LostMachines(move_after_s=120))
    await cluster.place_two_units("ab")
    started_s = now()
    await cluster.store.delete(KEYS.machine("b"))
    assert await cluster.wait_for_placement(("1.service", "2.service"), "a") - started_s < 1


async def test_unit_that_never_starts_delays_drain_only_for_grace_period(cluster):
    cluster.add_machines("a")
    cluster.start("a")
    await cluster.place_two_units("a")
    started_s = now()
    cluster.add_machines("b")
    await cluster.registry.set_metadata("a", "drain", "yes")
    await asyncio.sleep(60)
    assert cluster.targets() == {"1.service": "b", "2.service": "a"}
    assert 90 <= await cluster.wait_for_placement(["1.service", "2.service"], "b") - started_s < 100


# --- Store load of an idle fleet ------------------------------------------------------------------


MACHINES = 12
UNITS = 170
REQUESTS_PER_S = 5
OBSERVE_S = 300  # longer than any entry goes without a refresh


@pytest.mark.ci
async def test_twelve_idle_machines_send_at_most_five_requests_per_second(store, monkeypatch):
    monkeypatch.setattr(engine, "MAX_UNITS_PLANNED_INLINE", UNITS)  # threads use real time
    hosts = [Host(store, f"m{number}") for number in range(MACHINES)]
    for host in hosts:
        host.start()
    registry = Registry(store, KeyLayout())
    for number in range(UNITS):
        await registry.submit(f"u{number}.service", unit(), DesiredState.LAUNCHED)
    await asyncio.sleep(20)
    assert sum(len(host.backend.running) for host in hosts) == UNITS
    before, events = len(store.calls), len(store.events)
    await asyncio.sleep(OBSERVE_S)
    assert len(store.calls) - before <= REQUESTS_PER_S * OBSERVE_S
    assert len(store.events) == events, "refreshes wake no watcher"
    for host in hosts:
        await host.kill()


@pytest.mark.parametrize(("restart", "expected"), [(False, "loaded"), (True, "launched")])
async def test_unit_launched_once_is_not_started_on_its_next_machine(cluster, restart, expected):
    cluster.add_machines("a")
    cluster.start("a")
    await cluster.place_two_units("a")
    await cluster.registry.launch_once("1.service")
    keys = [KEYS.job(name, "target-state") for name in ("1.service", "2.service")]
    await asyncio.sleep(10)
    assert cluster.store.nodes[keys[0]].value == "launched"
    for desired in (DesiredState.LOADED, DesiredState.LAUNCHED) if restart else ():
        await cluster.registry.set_desired_state("1.service", desired)
    cluster.add_machines("b")
    await cluster.store.delete(KEYS.machine("a"))
    await cluster.wait_for_placement(("1.service", "2.service"), "b")
    assert [cluster.store.nodes[key].value for key in keys] == [expected, "launched"]
    await cluster.registry.destroy("1.service")
    assert not [key for key in cluster.store.keys(KEYS.root) if "1.service" in key]
