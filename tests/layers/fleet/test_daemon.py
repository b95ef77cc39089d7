"""Machines of a fleet from their first to their last moment, in virtual time.

There is no engine here: the tests give units to machines.
"""

import asyncio
import logging

import pytest
import pytest_asyncio

from jepsen_like.sim.layers.fakes import RUNNING, Host, unit, until
from kvraft.client.model import KeyNode, Resync, WatchEvent
from kvraft.layers.fleet import records
from kvraft.layers.fleet.agent import LEAVE_TIMEOUT_S, TrustedRegistry
from kvraft.layers.fleet.daemon import HEARTBEAT_TTLS
from kvraft.layers.fleet.model import DesiredState, Fleet
from kvraft.layers.fleet.registry import Registry
from kvraft.layers.fleet.registry_view import RegistryView
from kvraft.layers.fleet.unit_file import parse
from kvraft.testing.fakekeys import Fault
from kvraft.testing.virtual import now
from tests.layers.fleet.fleets import KEYS, read_fleet

pytestmark = pytest.mark.asyncio(loop_factories=["virtual"])

TTL = 30
BOUND = parse("[Unit]\nBindsTo=web.service\n[Service]\nExecStart=/bin/true\n")


class World:
    """A store with machines."""

    def __init__(self, store):
        self.store = store
        self.registry = Registry(store, KEYS)
        words = ("--disable-engine", "--log-tail", "2")
        self.hosts = [Host(store, name, *words) for name in ("m1", "m2")]

    async def give(self, host, name, file=None, desired=DesiredState.LAUNCHED):
        await self.registry.submit(name, file or unit(), desired)
        if host is not None:
            await self.registry.schedule(name, host.name)

    async def run(self, host, name):
        await self.give(host, name)
        await until(lambda: name in host.backend.running)

    async def move(self, name, source, target):
        await self.registry.unschedule(name, source.name)
        await self.registry.schedule(name, target.name)

    def active(self, name, host):
        """The state of a unit on a machine, as the registry has it."""
        node = self.store.nodes.get(KEYS.state(name, host.name))
        return "" if node is None else records.decode_state(name, node.value).active

    def keys_about(self, host):
        """The keys that tell of a machine."""
        keys = self.store.keys(KEYS.root)
        return {key for key in keys if host.name in self.store.nodes[key].value}

    def started_by(self, name):
        self.store.expire()
        node = self.store.nodes.get(KEYS.job(name, "job-state"))
        return "" if node is None else node.value


@pytest_asyncio.fixture
async def world(store):
    world = World(store)
    for host in world.hosts:
        host.start()
    await until(lambda: all(host.daemon.ready for host in world.hosts))
    yield world
    for host in world.hosts:
        await host.kill()


@pytest.fixture
def one(world):
    return world.hosts[0]


@pytest.fixture
def two(world):
    return world.hosts[1]


async def test_a_unit_is_loaded_started_stopped_and_unloaded(world, one):
    began_s = now()
    await world.give(one, "a.service")
    await until(lambda: world.active("a.service", one) == "active")
    assert now() - began_s < 1
    assert world.started_by("a.service") == "m1"
    await world.registry.set_desired_state("a.service", DesiredState.LOADED)
    await until(lambda: world.active("a.service", one) == "inactive")
    assert world.started_by("a.service") == ""
    await world.registry.set_desired_state("a.service", DesiredState.INACTIVE)
    await until(lambda: not one.backend.files)
    await until(lambda: not world.store.keys(f"{KEYS.root}/states"))
    assert one.backend.calls == [
        *("load a.service", "reload", "start a.service"),
        *("stop a.service", "unload a.service", "reload"),
    ]


async def test_units_that_need_each_other_are_all_loaded_before_one_is_started(world, one):
    await one.kill()
    names = [f"{name}.service" for name in "cab"]
    for name in names:
        await world.give(one, name)
    one.start()
    await until(lambda: one.backend.running == sorted(names))
    assert one.backend.calls == [
        *(f"load {name}" for name in sorted(names)),
        "reload",
        *(f"start {name}" for name in sorted(names)),
    ]


async def test_new_content_replaces_the_old(world, one):
    await world.run(one, "a.service")
    file = unit("Conflicts=b*")
    await world.registry.submit("a.service", file, DesiredState.LAUNCHED)
    await until(lambda: one.backend.files.get("a.service") == file and one.backend.running)


async def test_a_bad_unit_does_not_affect_others(world, one, caplog):
    one.backend.refused = {"load bad.service": "no ExecStart", "start worse.service": "no"}
    for name in ("bad.service", "good.service", "worse.service"):
        await world.give(one, name)
    await until(lambda: one.backend.running == ["good.service"])
    await asyncio.sleep(20)
    assert one.backend.calls.count("load bad.service") in (4, 5)
    one.backend.refused.clear()
    await until(lambda: len(one.backend.running) == 3)
    assert one.backend.calls.count("start good.service") == 1
    messages = [record.getMessage() for record in caplog.records if record.levelno >= logging.ERROR]
    assert sorted(messages) == [
        "cannot load bad.service: no ExecStart",
        "cannot start worse.service: no",
    ]


async def test_other_units_do_not_wait_for_one_that_ends_slowly(world, one):
    await world.run(one, "slow.service")
    one.backend.slow_s["slow.service"] = 15
    await world.registry.destroy("slow.service")
    await asyncio.sleep(1)
    await world.give(one, "a.service")
    await until(lambda: "a.service" in one.backend.running, within_s=5)
    assert world.active("slow.service", one) == "deactivating"
    await until(lambda: one.backend.alive == ["a.service"])
    await until(lambda: world.active("slow.service", one) == "", within_s=3)
    assert one.backend.calls.count("unload slow.service") == 1


async def test_a_unit_that_failed_or_ended_is_not_started_again(world, one):
    for name in ("failed.service", "ended.service"):
        await world.give(one, name)
    await until(lambda: len(one.backend.running) == 2)
    one.backend.fail("failed.service")
    await one.backend.stop("ended.service")
    one.backend.lines["failed.service"] = [f"line {number}" for number in range(5)]
    await until(lambda: world.active("failed.service", one) == "failed")
    await asyncio.sleep(10)
    await one.kill()
    one.start()
    await asyncio.sleep(10)
    assert one.backend.running == []
    assert world.store.nodes[KEYS.tail("failed.service")].value == "line 3\nline 4"
    assert world.started_by("ended.service") == "m1"


async def test_a_daemon_that_was_killed_finds_its_units_again(world, one):
    await world.give(one, "a.service")
    await world.give(None, "everywhere.service", unit("Global=true"))
    await until(lambda: len(one.backend.running) == 2)
    await one.kill()
    await asyncio.sleep(10)
    one.backend.calls.clear()
    one.start()
    await asyncio.sleep(10)
    assert one.backend.calls == []
    assert world.active("a.service", one) == "active"
    assert world.started_by("a.service") == "m1"


async def test_changes_while_a_daemon_was_down_are_made_up_for(world, one, two):
    for name in ("destroyed.service", "moved.service", "stopped.service", "kept.service"):
        await world.give(one, name)
    await until(lambda: len(one.backend.running) == 4)
    await one.kill()
    await world.registry.destroy("destroyed.service")
    await world.move("moved.service", one, two)
    await world.registry.set_desired_state("stopped.service", DesiredState.LOADED)
    await asyncio.sleep(TTL)  # it is no machine any more, and its units are said to be nowhere
    one.start()
    await until(lambda: one.backend.running == ["kept.service"])
    assert sorted(one.backend.files) == ["kept.service", "stopped.service"]
    assert one.backend.calls.count("start kept.service") == 1
    assert two.backend.running == ["moved.service"]


async def test_a_machine_that_was_cut_off_keeps_its_units_until_it_knows_better(world, one, two):
    for name in ("a.service", "b.service", "kept.service"):
        await world.give(one, name)
    await world.give(None, "everywhere.service", unit("Global=true"))
    await until(lambda: len(one.backend.running) == 4)
    one.link.cut = True
    await asyncio.sleep(TTL + 1)
    assert world.store.keys(f"{KEYS.root}/machines") == [KEYS.machine("m2")]
    for name in ("a.service", "b.service"):
        await world.move(name, one, two)
    await until(lambda: len(two.backend.running) == 3)
    assert len(one.backend.running) == 4
    one.backend.calls.clear()
    one.link.cut = False
    back_s = now()
    await until(lambda: one.backend.running == ["everywhere.service", "kept.service"])
    assert now() - back_s < 3
    assert one.backend.calls == ["unload a.service", "unload b.service", "reload"]
    await until(lambda: world.started_by("kept.service") == "m1")
    assert world.started_by("a.service") == "m2"
    assert world.active("a.service", two) == "active"
    assert world.active("a.service", one) == ""


async def test_a_store_that_is_unreachable_changes_nothing(world, one, two):
    await world.give(one, "a.service")
    await world.give(two, "b.service")
    await until(lambda: one.backend.running and two.backend.running)
    one.backend.calls.clear()
    for host in (one, two):
        host.link.cut = True
    await asyncio.sleep(3 * TTL)
    for host in (one, two):
        host.link.cut = False
    await until(lambda: world.active("a.service", one) and world.active("b.service", two))
    await until(lambda: world.started_by("a.service"))
    assert one.backend.calls == []


async def test_of_global_units_in_conflict_the_first_one_runs(world, one, two):
    await world.give(None, "b.service", unit("Global=true\nConflicts=a*"))
    await until(lambda: one.backend.running == two.backend.running == ["b.service"])
    await world.give(None, "a.service", unit("Global=true"))
    await until(lambda: one.backend.running == two.backend.running == ["a.service"])
    await world.registry.destroy("a.service")
    await until(lambda: one.backend.running == two.backend.running == ["b.service"])


@pytest.mark.ci
async def test_a_machine_that_leaves_takes_its_units_and_keys_along(world, one, two):
    await world.give(one, "a.service")
    await world.give(two, "b.service")
    await world.give(one, "stuck.service")
    await until(lambda: len(one.backend.running) == 2 and two.backend.running)
    await until(lambda: world.started_by("stuck.service") and world.started_by("b.service"))
    one.backend.slow_s["stuck.service"] = 1000
    began_s = now()
    await one.stop()
    assert now() - began_s < LEAVE_TIMEOUT_S + 5, "systemd kills it after 90 s"
    assert one.backend.alive == ["stuck.service"]
    assert world.keys_about(one) >= {KEYS.machine("m1"), KEYS.state("stuck.service", "m1")}
    assert KEYS.state("a.service", "m1") not in world.store.nodes
    assert world.started_by("b.service") == "m2"
    await asyncio.sleep(TTL * HEARTBEAT_TTLS)
    targets = {KEYS.job(name, "target") for name in ("a.service", "stuck.service")}
    assert world.keys_about(one) == targets, "the rest has gone with its TTL"


async def test_a_machine_that_leaves_has_its_units_until_they_have_ended(world, one):
    await world.give(one, "quick.service")
    await world.give(one, "slow.service")
    await until(lambda: len(one.backend.running) == 2)
    one.backend.slow_s["slow.service"] = 2 * TTL
    leaving = asyncio.create_task(one.stop())
    await until(lambda: one.backend.alive == ["slow.service"])
    await asyncio.sleep(2 * TTL - 5)
    assert world.keys_about(one) >= {KEYS.machine("m1"), KEYS.state("slow.service", "m1")}
    assert records.decode_machine(world.store.nodes[KEYS.machine("m1")].value).is_leaving
    assert KEYS.state("quick.service", "m1") not in world.store.nodes
    await leaving
    assert not one.backend.alive
    assert KEYS.machine("m1") not in world.store.nodes


async def test_a_machine_that_leaves_is_heard_until_its_units_have_ended(world, one):
    """Even if the store does not answer at first: else they would be started elsewhere."""
    await world.run(one, "slow.service")
    one.backend.slow_s["slow.service"] = 2 * TTL
    calls = len(world.store.calls)
    world.store.faults = dict.fromkeys(range(calls, calls + 4), Fault.LOST)
    leaving = asyncio.create_task(one.stop())
    await until(lambda: not one.backend.running)
    while one.backend.alive:
        world.store.expire()
        assert KEYS.machine("m1") in world.store.nodes
        await asyncio.sleep(1)
    await leaving
    assert KEYS.machine("m1") not in world.store.nodes


async def test_a_unit_begins_only_when_it_has_ended_elsewhere(world, one, two):
    await world.run(one, "a.service")
    one.backend.slow_s["a.service"] = 20
    await world.move("a.service", one, two)
    await until(lambda: "load a.service" in two.backend.calls)
    while one.backend.alive:
        assert not two.backend.alive
        await asyncio.sleep(0.1)
    await until(lambda: two.backend.running == ["a.service"], within_s=3)
    two.backend.slow_s["a.service"] = 20
    await world.registry.destroy("a.service")
    await world.give(one, "a.service")
    while two.backend.alive:
        assert not one.backend.alive, "a new unit of the same name waits, too"
        await asyncio.sleep(0.1)
    await until(lambda: one.backend.running == ["a.service"], within_s=3)


async def test_a_unit_whose_machine_is_lost_waits_no_longer_than_its_key_lives(world, one, two):
    await world.run(one, "a.service")
    await one.kill()
    await world.move("a.service", one, two)
    await until(lambda: two.backend.running == ["a.service"], within_s=TTL + 3)


async def test_a_unit_begins_only_when_its_rival_has_ended_here(world, one):
    await world.run(one, "old.service")
    one.backend.slow_s["old.service"] = 10
    await world.registry.unschedule("old.service", "m1")
    await world.give(one, "new.service", unit("Conflicts=old*"))
    await until(lambda: one.backend.alive == ["new.service"])
    assert one.backend.calls[-1] == "start new.service"
    assert now() > 1010


async def test_a_machine_still_has_a_unit_that_was_ending_when_fleetd_was_killed(world, one, two):
    await world.run(one, "a.service")
    one.backend.slow_s["a.service"] = 20
    await world.move("a.service", one, two)
    await until(lambda: not one.backend.running)
    await one.kill()
    one.start()
    while one.backend.alive:
        assert not two.backend.alive
        await asyncio.sleep(0.1)
    await until(lambda: two.backend.running == ["a.service"], within_s=3)


async def test_a_machine_that_leaves_does_not_wait_for_a_store_that_is_unreachable(world, one):
    await world.run(one, "a.service")
    one.link.cut = True
    began_s = now()
    await one.stop()
    assert now() - began_s < 5
    assert not one.backend.files


async def test_after_a_reboot_all_is_started_again(world, one):
    await world.give(one, "a.service")
    await until(lambda: world.started_by("a.service"))
    await one.kill()
    one.backend.reboot()
    one.start()
    await until(lambda: one.backend.running == ["a.service"])


async def test_a_unit_that_was_ending_before_a_reboot_does_not_end_after_it(world, one):
    await world.run(one, "a.service")
    one.backend.slow_s["a.service"] = 10
    await one.backend.stop("a.service")
    await one.kill()
    one.backend.reboot()
    one.start()
    await until(lambda: one.backend.running == ["a.service"], within_s=5)
    await asyncio.sleep(10)
    assert one.backend.running == ["a.service"]


async def test_a_unit_that_had_ended_is_started_again_only_after_a_reboot(world, one):
    await world.give(one, "once.service")
    await until(lambda: world.started_by("once.service"))
    one.backend.lose("once.service")
    await one.kill()
    one.start()
    await asyncio.sleep(10)
    assert not one.backend.running, "it had run to its end"
    await one.kill()
    one.backend.changed_s["once.service"] = -1  # before the machine has booted
    one.start()
    await until(lambda: one.backend.running == ["once.service"])


@pytest.mark.ci
async def test_a_bound_unit_runs_again_after_the_other_one(world, one):
    """After a restart, with new content, and if that has failed; not if it had ended itself."""
    bound = "[Unit]\nBindsTo=web@%i.service else.where\n[Service]\nType={}\nExecStart=/bin/true\n"
    await world.give(one, "web@1.service")
    await world.give(one, "side@1.service", parse(bound.format("simple")))
    await world.give(one, "once@1.service", parse(bound.format("oneshot")))
    await until(lambda: len(one.backend.running) == 3)
    await one.backend.stop("once@1.service")
    await asyncio.sleep(2)
    one.backend.slow_s = {"web@1.service": 2, "side@1.service": 3}
    both = ["side@1.service", "web@1.service"]
    await world.registry.set_desired_state("web@1.service", DesiredState.LOADED)
    await until(lambda: not one.backend.alive)
    await asyncio.sleep(20)
    assert not one.backend.alive, "one that is to be stopped is not started for others"
    await world.registry.set_desired_state("web@1.service", DesiredState.LAUNCHED)
    await until(lambda: one.backend.running == both)
    await world.registry.submit("web@1.service", unit("Avoid=x*"), DesiredState.LAUNCHED)
    await until(lambda: not one.backend.running)
    await until(lambda: one.backend.running == both)
    one.backend.slow_s = {}
    await asyncio.sleep(20)
    one.backend.crash("web@1.service")
    assert one.backend.running == ["web@1.service"]
    await until(lambda: one.backend.running == both, within_s=5)
    await asyncio.sleep(20)
    await one.backend.stop("side@1.service")
    await asyncio.sleep(20)
    assert one.backend.running == ["web@1.service"], "it has ended by itself"
    one.backend.fail("web@1.service")
    await asyncio.sleep(20)
    await world.registry.set_desired_state("web@1.service", DesiredState.LOADED)
    await until(lambda: world.active("web@1.service", one) == "inactive")
    await world.registry.set_desired_state("web@1.service", DesiredState.LAUNCHED)
    await until(lambda: one.backend.running == both)


async def test_units_that_cannot_be_looked_at_are_still_here(world, one):
    await world.give(one, "a.service")
    await until(lambda: world.active("a.service", one) == "active")
    one.backend.refused["states"] = "systemd does not answer"
    await asyncio.sleep(3 * TTL)
    world.store.expire()
    assert world.active("a.service", one) == "active"


async def test_a_service_of_the_machine_is_restarted_and_so_are_units(world, one):
    bound = parse("[Unit]\nBindsTo=docker.service\n[Service]\nExecStart=/bin/sleep 1000\n")
    one.backend.run_states["docker.service"] = RUNNING
    await world.give(one, "a.service", bound)
    both = ["a.service", "docker.service"]
    await until(lambda: one.backend.running == both)
    await asyncio.sleep(5)
    one.backend.crash("docker.service")
    assert one.backend.running == ["docker.service"]
    await until(lambda: one.backend.running == both, within_s=6)
    await asyncio.sleep(5)
    one.backend.lose("docker.service")
    await asyncio.sleep(20)
    assert not one.backend.running, "nobody starts what is the machine's own"
    one.backend.crash("docker.service")
    await until(lambda: one.backend.running == both, within_s=6)
    assert one.backend.calls.count("start a.service") == 3


@pytest.mark.ci
async def test_a_bound_unit_runs_again_if_the_other_one_comes_back_while_it_ends(world, one):
    both = ["side.service", "web.service"]
    await world.give(one, "web.service")
    await world.give(one, "side.service", BOUND)
    await until(lambda: one.backend.running == both)
    for slow_s in (5.0, 5.3, 5.6, 5.9):  # whatever is looked at when it has ended
        one.backend.slow_s["web.service"] = slow_s
        for name in both:
            await world.registry.unschedule(name, one.name)
        await until(lambda: one.backend.alive == ["web.service"])
        for name in both:
            await world.registry.schedule(name, one.name)
        await asyncio.sleep(slow_s + 8)
        assert one.backend.running == both


async def test_a_crash_while_the_states_are_asked_for_is_noticed(world, one):
    """The states say that the bound unit is active, but it has ended when they are read."""
    await world.give(one, "web.service")
    await world.give(one, "side.service", BOUND)
    await until(lambda: len(one.backend.running) == 2)
    await asyncio.sleep(5)
    states = one.backend.states
    crashed = False

    async def slow(names):
        nonlocal crashed
        found = await states(names)
        if not crashed and "side.service" in found:
            crashed = True
            await asyncio.sleep(0.1)
            one.backend.crash("web.service")
            await asyncio.sleep(0.1)
        return found

    one.backend.states = slow
    await until(lambda: crashed and len(one.backend.running) == 2, within_s=6)


async def test_a_crash_while_fleetd_was_down_is_made_up_for(world, one):
    await world.give(one, "web.service")
    await world.give(one, "side.service", BOUND)
    await world.give(one, "ended.service", BOUND)
    await until(lambda: len(one.backend.running) == 3)
    one.backend.lose("ended.service")
    await asyncio.sleep(100)
    await one.kill()
    one.backend.crash("web.service")
    await asyncio.sleep(5)
    assert one.backend.running == ["web.service"]
    one.start()
    await until(lambda: one.backend.running == ["side.service", "web.service"])
    await asyncio.sleep(20)
    assert one.backend.running == ["side.service", "web.service"]


pytestmark = pytest.mark.asyncio(loop_factories=["virtual"])
A = "a.service on m1"


def fleet(registry, *units, replaces=""):
    return Fleet(read_fleet("\n".join(units)).units, registry=registry, replaces=replaces)


async def test_only_the_registry_that_gave_the_units_takes_them_away(tmp_path):
    path = f"{tmp_path}/units/.registry"
    there = ("a.service", "b.service")
    assert not TrustedRegistry(path).orphans(fleet(""), there), "no registry has an id yet"
    assert not TrustedRegistry(path).orphans(fleet("one", A), there)
    for other in ("", "two"):
        assert TrustedRegistry(path).orphans(fleet(other, A, "b.service"), there) == {"b.service"}
    assert not TrustedRegistry(path).orphans(fleet("one"), there), "the old one is back"
    assert not TrustedRegistry(path).orphans(fleet("two", A, "b.service on m2"), there), (
        "it knows them all"
    )
    assert not TrustedRegistry(path).orphans(fleet("two", A), there)
    assert not TrustedRegistry(path).orphans(fleet("three", replaces="two"), there), "people say so"
    assert not TrustedRegistry(path).orphans(fleet("three"), there)
    TrustedRegistry(path).forget()
    assert not TrustedRegistry(path).orphans(fleet("four"), there), (
        "a machine that had no units any more"
    )


async def test_an_id_counts_until_the_registry_is_emptied_or_set_back():
    def node(key, value, index):
        return KeyNode(key, value, value is None, index, index)

    view = RegistryView(KEYS)
    view.apply(Resync(None, 10, "initial"))
    named = WatchEvent("set", node(KEYS.registry, "one", 11), None, 11)
    view.apply(named)
    view.apply(WatchEvent("delete", node(KEYS.job("a.service"), None, 12), None, 12))
    assert view.fleet().registry == "one"
    for key in (f"{KEYS.root}/job", KEYS.root, "/_coreos.com"):
        view.apply(WatchEvent("delete", node(key, None, 13), None, 13))
        assert view.fleet().registry == "", key
        view.apply(WatchEvent("set", node(KEYS.registry, "two", 14), None, 14))
        assert view.fleet().registry == "two"
    view.apply(Resync(node(KEYS.registry, "one", 11), 12, "a backup was restored"))
    assert view.fleet().registry == ""


@pytest_asyncio.fixture
async def hosts(store):
    hosts = [Host(store, name) for name in ("m1", "m2")]
    for host in hosts:
        host.start()
    yield hosts
    for host in hosts:
        await host.kill()


@pytest.mark.ci
async def test_units_run_on_when_the_registry_is_empty_until_people_say_otherwise(
    store, hosts, caplog
):
    registry = Registry(store, KEYS)
    names = [f"u{number}.service" for number in range(4)]
    for name in names:
        await registry.submit(name, unit(), DesiredState.LAUNCHED)
    await until(lambda: all(len(host.backend.running) == 2 for host in hosts))
    await until(lambda: KEYS.registry in store.nodes)
    for host in hosts:
        host.backend.calls.clear()
    await store.delete(KEYS.root, recursive=True)
    await asyncio.sleep(60)
    await hosts[0].kill()
    hosts[0].start()
    await asyncio.sleep(60)
    assert [host.backend.calls for host in hosts] == [[], []]
    messages = {
        record.getMessage() for record in caplog.records if "keep running" in record.getMessage()
    }
    assert len(messages) == 2
    # Submitted again, they run where they are.
    for name in names[:2]:
        await registry.submit(name, unit(), DesiredState.LAUNCHED)
    await asyncio.sleep(60)
    assert [host.backend.calls for host in hosts] == [[], []]
    _, key, value = messages.pop().rsplit(" ", 2)
    await store.set(key, value)
    await until(lambda: sorted(sum((host.backend.running for host in hosts), [])) == names[:2])


async def test_a_unit_whose_content_is_lost_runs_on(store, hosts):
    registry = Registry(store, KEYS)
    await registry.submit("a.service", unit(), DesiredState.LAUNCHED)
    await until(lambda: hosts[0].backend.running)
    await store.delete(KEYS.content(unit().hash))
    await asyncio.sleep(60)
    assert hosts[0].backend.running == ["a.service"]
