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


class Site:
    """A store, machines that are there, and some engines."""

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
        """End an engine without any farewell."""
        self.links[name].cut = True
        self.tasks[name].cancel()
        await asyncio.wait((self.tasks.pop(name),))

    async def place_two_units(self, machines):
        await self.submit("1.service", "2.service")
        await self.placed(("1.service", "2.service"), machines)

    def leaders(self):
        return [name for name, engine in self.engines.items() if engine.is_leader]

    def targets(self):
        """Which unit has which machine."""
        found = {}
        for key in self.store.keys(f"{KEYS.root}/job"):
            if key.endswith("/target"):
                found[key.split("/")[-2]] = self.store.nodes[key].value
        return found

    async def placed(self, units, machines):
        """Wait until these units are on these machines, and no others; when that was so."""
        async with asyncio.timeout(300):
            while set(self.targets()) != set(units) or set(self.targets().values()) - set(machines):
                await self.store.wait_for_news()
        return now()


@pytest_asyncio.fixture
async def site(store):
    site = Site(store)
    yield site
    for name in list(site.tasks):
        await site.kill(name)


async def test_units_are_spread_and_nothing_is_written_afterwards(site):
    site.add_machines("a", "b")
    engine = site.start("a")
    await site.submit("1.service", "2.service", "3.service", "4.service")
    await site.placed(("1.service", "2.service", "3.service", "4.service"), "ab")
    assert sorted(site.targets().values()) == ["a", "a", "b", "b"]
    assert site.store.nodes[KEYS.engine_version].value == "1"
    await asyncio.sleep(1)
    before, passes = len(site.store.calls), engine.metrics.passes
    await asyncio.sleep(60)
    assert engine.metrics.passes - passes >= 25
    calls = set(site.store.calls[before:])
    assert calls == {f"refresh {KEYS.lease}", f"get {KEYS.engine_version}"}
    assert engine.metrics.done == {"schedule": 4}


async def test_a_new_unit_does_not_wait_for_the_next_interval(site):
    site.add_machines("a")
    site.start("a")
    for number in range(5):
        await asyncio.sleep(3.3)
        began_s = now()
        await site.submit(f"{number}.service")
        assert await site.placed([f"{n}.service" for n in range(number + 1)], "a") < began_s + 1


async def test_another_engine_takes_over(site):
    """At once after an orderly stop, within the lease after a crash, a cut, or a lost lease."""
    site.add_machines("a")
    for name in "abcd":
        site.start(name)
        await asyncio.sleep(1)
    for count, end in enumerate(("stop", "kill", "cut"), 1):
        (leader,) = site.leaders()
        began_s = now()
        if end == "stop":
            site.tasks[leader].cancel()
            await asyncio.wait((site.tasks.pop(leader),))
        elif end == "kill":
            await site.kill(leader)
        else:
            site.links[leader].cut = True
        await site.submit(f"{count}.service")
        placed_s = await site.placed([f"{n}.service" for n in range(1, count + 1)], "a")
        assert placed_s - began_s < (2 if end == "stop" else LEASE_S + 2)
        assert len(site.leaders()) == 1
        assert leader not in site.leaders()
    site.links[leader].cut = False
    await asyncio.sleep(30)
    assert len(site.leaders()) == 1


async def test_an_engine_that_leads_already_is_respected_unless_it_is_older(site):
    site.add_machines("a")
    await site.submit("1.service")
    theirs = '{"MachineID":"x","Version":%d}'
    for version, leads in ((2, False), (1, False), (0, True)):
        site.store.put("set", KEYS.lease, theirs % version, LEASE_S * 3)
        site.start(f"beside {version}")
        await asyncio.sleep(LEASE_S)
        assert not site.leaders(), "an older one has its time, too"
        await asyncio.sleep(LEASE_S * 2 + 2 if leads else 1)
        assert bool(site.leaders()) == leads
        assert bool(site.targets()) == leads


async def test_in_a_fleet_of_newer_engines_this_one_is_idle(site):
    site.store.put("set", KEYS.engine_version, "2", None)
    engine = site.start("a")
    await asyncio.sleep(60)
    assert not engine.is_leader
    assert KEYS.lease not in site.store.nodes


async def test_a_store_that_is_unreachable_changes_nothing(site):
    site.add_machines("a", "b", ttl=30)
    engines = [site.start("a"), site.start("b")]
    await site.place_two_units("ab")
    before = site.targets()
    site.store.down = True
    await asyncio.sleep(120)
    assert not any(engine.is_leader for engine in engines)
    site.store.down = False
    await asyncio.sleep(7)
    site.add_machines("a")
    await asyncio.sleep(3)
    site.add_machines("b")
    await asyncio.sleep(30)
    assert len(site.leaders()) == 1
    assert site.targets() == before
    await site.submit("3.service")
    await site.placed(("1.service", "2.service", "3.service"), "ab")


async def test_an_engine_that_was_not_heard_itself_waits_for_the_others(site):
    """An outage that ended before the store was asked looks like a lost machine."""
    site.add_machines("a")
    site.add_machines("b", ttl=30)
    reachable_since_s = now()
    site.start("x", LostMachines(ttl_s=30), lambda: now() - reachable_since_s)
    await site.place_two_units("ab")
    reachable_since_s = now() + 28
    await asyncio.sleep(42)
    assert set(site.targets().values()) == {"a", "b"}
    await site.placed(("1.service", "2.service"), "a")
    assert now() - reachable_since_s < 18


async def test_contents_go_when_no_unit_has_them_any_more(site):
    site.add_machines("a")
    site.start("a")
    await site.submit("1.service", "2.service")
    secret = parse("[Service]\nEnvironment=PASSWORD=x\n")
    await site.registry.submit("3.service", secret, DesiredState.LAUNCHED)
    await site.placed(("1.service", "2.service", "3.service"), "a")
    await site.registry.destroy("1.service")
    await site.registry.destroy("3.service")
    await asyncio.sleep(20)
    assert site.store.keys(f"{KEYS.root}/unit") == [KEYS.content(NOTHING.hash)]


async def test_one_rejected_task_does_not_stop_the_others(site, caplog):
    create = site.store.create

    async def reject(key, value, **options):
        if key == KEYS.job("2.service", "target"):
            raise Unauthorized(110, "The request requires user authentication")
        return await create(key, value, **options)

    site.store.create = reject
    site.add_machines("a")
    engine = site.start("a")
    await site.submit("1.service", "2.service", "3.service")
    await site.placed(("1.service", "3.service"), "a")
    await asyncio.sleep(10)
    assert engine.metrics.failed["schedule"] > 2
    (line,) = (record.getMessage() for record in caplog.records if "2.service" in record.message)
    assert line.startswith("cannot schedule 2.service: 110: ")


async def test_units_of_a_silent_machine_wait_also_for_a_new_leader(site, caplog):
    site.add_machines("a")
    site.add_machines("b", ttl=30)
    for name in "xy":
        site.start(name, LostMachines(ttl_s=30, move_after_s=120))
    await site.place_two_units("ab")
    began_s = now()
    await asyncio.sleep(70)
    (leader,) = site.leaders()
    await site.kill(leader)
    moved_s = await site.placed(("1.service", "2.service"), "a") - began_s
    assert 115 < moved_s < 125
    lines = [
        record.getMessage() for record in caplog.records if "unreachable for" in record.message
    ]
    assert lines[0] == "b unreachable for 30s, 1 unit moves in 90s"
    assert len(lines) == 2, "once by each leader"


async def test_units_of_a_machine_that_has_left_move_at_once(site):
    site.add_machines("a", "b")
    site.start("x", LostMachines(move_after_s=120))
    await site.place_two_units("ab")
    began_s = now()
    await site.store.delete(KEYS.machine("b"))
    assert await site.placed(("1.service", "2.service"), "a") - began_s < 1


async def test_a_unit_that_never_starts_holds_up_a_drained_machine_for_a_while_only(site):
    site.add_machines("a")
    site.start("a")
    await site.place_two_units("a")
    began_s = now()
    site.add_machines("b")
    await site.registry.set_metadata("a", "drain", "yes")
    await asyncio.sleep(60)
    assert site.targets() == {"1.service": "b", "2.service": "a"}
    assert 90 <= await site.placed(["1.service", "2.service"], "b") - began_s < 100


# --- A fleet at rest leaves the store alone -------------------------------------------------------


MACHINES = 12
UNITS = 170
REQUESTS_PER_S = 5
OBSERVE_S = 300  # longer than any entry goes without a refresh


@pytest.mark.ci
async def test_twelve_machines_at_rest_ask_five_times_a_second(store, monkeypatch):
    monkeypatch.setattr(engine, "MAX_UNITS_PLANNED_INLINE", UNITS)  # threads know no virtual time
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
