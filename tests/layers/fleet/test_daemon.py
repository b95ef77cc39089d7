"""The fleet daemon from startup to shutdown, in virtual time.

Most tests disable the engine and schedule units themselves.
"""

import asyncio
import logging

import pytest
import pytest_asyncio

from jepsen_like.sim.layers.fakes import RUNNING, Host, unit, until
from kvraft.client.model import KeyNode, Resync, WatchEvent
from kvraft.layers.fleet import records
from kvraft.layers.fleet.agent import LEAVE_TIMEOUT_S
from kvraft.layers.fleet.daemon import HEARTBEAT_TTLS
from kvraft.layers.fleet.model import DesiredState, Fleet
from kvraft.layers.fleet.registry import Registry
from kvraft.layers.fleet.registry_view import RegistryView
from kvraft.layers.fleet.trusted_registry import TrustedRegistry
from kvraft.layers.fleet.unit_file import parse
from kvraft.testing.fakekeys import Fault
from kvraft.testing.virtual import now
from tests.layers.fleet.fleets import KEYS, read_fleet

pytestmark = pytest.mark.asyncio(loop_factories=["virtual"])

TTL = 30
BOUND = parse("[Unit]\nBindsTo=web.service\n[Service]\nExecStart=/bin/true\n")


class Cluster:
    """A store with machines."""

    def __init__(self, store):
        self.store = store
        self.registry = Registry(store, KEYS)
        words = ("--disable-engine", "--log-tail", "2")
        self.hosts = [Host(store, name, *words) for name in ("m1", "m2")]

    async def assign(self, host, name, file=None, desired=DesiredState.LAUNCHED):
        await self.registry.submit(name, file or unit(), desired)
        if host is not None:
            await self.registry.schedule(name, host.name)

    async def run(self, host, name):
        await self.assign(host, name)
        await until(lambda: name in host.backend.running)

    async def move(self, name, source, target):
        await self.registry.unschedule(name, source.name)
        await self.registry.schedule(name, target.name)

    def active(self, name, host):
        """The state of a unit on a machine, as the registry has it."""
        node = self.store.nodes.get(KEYS.state(name, host.name))
        return "" if node is None else records.decode_state(name, node.value).active

    def keys_about(self, host):
        """The keys whose values mention a machine."""
        keys = self.store.keys(KEYS.root)
        return {key for key in keys if host.name in self.store.nodes[key].value}

    def started_by(self, name):
        self.store.expire()
        node = self.store.nodes.get(KEYS.job(name, "job-state"))
        return "" if node is None else node.value


@pytest_asyncio.fixture
async def cluster(store):
    cluster = Cluster(store)
    for host in cluster.hosts:
        host.start()
    await until(lambda: all(host.daemon.ready for host in cluster.hosts))
    yield cluster
    for host in cluster.hosts:
        await host.kill()


@pytest.fixture
def m1(cluster):
    return cluster.hosts[0]


@pytest.fixture
def m2(cluster):
    return cluster.hosts[1]


async def test_a_unit_is_loaded_started_stopped_and_unloaded(cluster, m1):
    started_s = now()
    await cluster.assign(m1, "a.service")
    await until(lambda: cluster.active("a.service", m1) == "active")
    assert now() - started_s < 1
    assert cluster.started_by("a.service") == "m1"
    await cluster.registry.set_desired_state("a.service", DesiredState.LOADED)
    await until(lambda: cluster.active("a.service", m1) == "inactive")
    assert cluster.started_by("a.service") == ""
    await cluster.registry.set_desired_state("a.service", DesiredState.INACTIVE)
    await until(lambda: not m1.backend.files)
    await until(lambda: not cluster.store.keys(f"{KEYS.root}/states"))
    assert m1.backend.calls == [
        *("load a.service", "reload", "start a.service"),
        *("stop a.service", "unload a.service", "reload"),
    ]


async def test_a_rejected_load_is_retried_without_reloading_the_backend(cluster, m1):
    m1.backend.refused["load a.service"] = "this machine runs another unit of that name"
    await cluster.assign(m1, "a.service")
    await until(lambda: len(m1.backend.calls) >= 3)
    assert set(m1.backend.calls) == {"load a.service"}
    assert cluster.active("a.service", m1) == ""
    m1.backend.refused.clear()
    await until(lambda: cluster.active("a.service", m1) == "active")
    assert m1.backend.calls[-3:] == ["load a.service", "reload", "start a.service"]


async def test_all_units_are_loaded_before_any_is_started(cluster, m1):
    await m1.kill()
    names = [f"{name}.service" for name in "cab"]
    for name in names:
        await cluster.assign(m1, name)
    m1.start()
    await until(lambda: m1.backend.running == sorted(names))
    assert m1.backend.calls == [
        *(f"load {name}" for name in sorted(names)),
        "reload",
        *(f"start {name}" for name in sorted(names)),
    ]


async def test_resubmitted_unit_runs_with_its_new_unit_file(cluster, m1):
    await cluster.run(m1, "a.service")
    file = unit("Conflicts=b*")
    await cluster.registry.submit("a.service", file, DesiredState.LAUNCHED)
    await until(lambda: m1.backend.files.get("a.service") == file and m1.backend.running)


async def test_a_bad_unit_does_not_affect_others(cluster, m1, caplog):
    m1.backend.refused = {"load bad.service": "no ExecStart", "start worse.service": "no"}
    for name in ("bad.service", "good.service", "worse.service"):
        await cluster.assign(m1, name)
    await until(lambda: m1.backend.running == ["good.service"])
    await asyncio.sleep(20)
    assert m1.backend.calls.count("load bad.service") in (4, 5)
    m1.backend.refused.clear()
    await until(lambda: len(m1.backend.running) == 3)
    assert m1.backend.calls.count("start good.service") == 1
    messages = [record.getMessage() for record in caplog.records if record.levelno >= logging.ERROR]
    assert sorted(messages) == [
        "cannot load bad.service: no ExecStart",
        "cannot start worse.service: no",
    ]


async def test_slowly_stopping_unit_does_not_block_other_units(cluster, m1):
    await cluster.run(m1, "slow.service")
    m1.backend.slow_s["slow.service"] = 15
    await cluster.registry.destroy("slow.service")
    await asyncio.sleep(1)
    await cluster.assign(m1, "a.service")
    await until(lambda: "a.service" in m1.backend.running, within_s=5)
    assert cluster.active("slow.service", m1) == "deactivating"
    await until(lambda: m1.backend.alive == ["a.service"])
    await until(lambda: cluster.active("slow.service", m1) == "", within_s=3)
    assert m1.backend.calls.count("unload slow.service") == 1


async def test_failed_or_exited_unit_is_not_restarted(cluster, m1):
    for name in ("failed.service", "ended.service"):
        await cluster.assign(m1, name)
    await until(lambda: len(m1.backend.running) == 2)
    m1.backend.fail("failed.service")
    await m1.backend.stop("ended.service")
    m1.backend.lines["failed.service"] = [f"line {number}" for number in range(5)]
    await until(lambda: cluster.active("failed.service", m1) == "failed")
    await asyncio.sleep(10)
    await m1.kill()
    m1.start()
    await asyncio.sleep(10)
    assert m1.backend.running == []
    assert cluster.store.nodes[KEYS.tail("failed.service")].value == "line 3\nline 4"
    assert cluster.started_by("ended.service") == "m1"


async def test_restarted_daemon_adopts_its_units(cluster, m1):
    await cluster.assign(m1, "a.service")
    await cluster.assign(None, "everywhere.service", unit("Global=true"))
    await until(lambda: len(m1.backend.running) == 2)
    await m1.kill()
    await asyncio.sleep(10)
    m1.backend.calls.clear()
    m1.start()
    await asyncio.sleep(10)
    assert m1.backend.calls == []
    assert cluster.active("a.service", m1) == "active"
    assert cluster.started_by("a.service") == "m1"


def service(options):
    return parse(f"[Service]\nExecStart=/bin/true\n{options}\n")


async def restart(host, absent_s, is_upgrade, meanwhile=None):
    """Restart a daemon; return what the new one does. fleet's own daemon leaves no handover."""
    await asyncio.sleep(3)
    await host.kill()
    if is_upgrade:
        host.handover.remove()
    if meanwhile is not None:
        await meanwhile
    await asyncio.sleep(absent_s)
    host.backend.calls.clear()
    host.start()
    await asyncio.sleep(10)
    return host.backend.calls


LONG_S = TTL * HEARTBEAT_TTLS + 1  # all keys of the machine expire
EACH_SCOPE = pytest.mark.parametrize("scope", ["", "[X-Fleet]\nGlobal=true"], ids=["one", "global"])


@pytest.mark.ci
@pytest.mark.parametrize("is_upgrade", [False, True])
@pytest.mark.parametrize("absent_s", [1, LONG_S])
@EACH_SCOPE
async def test_restart_keeps_loaded_units_running_and_applies_a_stop(
    cluster, m1, scope, absent_s, is_upgrade
):
    target = None if scope else m1
    for name in ("db.service", "data.mount", "backup.service"):
        await cluster.assign(target, name, service(scope), DesiredState.LOADED)
    web = service(f"[Unit]\nRequires=db.service data.mount\n{scope}")
    await cluster.assign(target, "web.service", web)
    for name in ("backup.timer", "other.service"):
        await cluster.assign(target, name, service(scope))
    await until(lambda: len(m1.backend.running) == 5)
    m1.backend.fire()
    stop = cluster.registry.set_desired_state("other.service", DesiredState.LOADED)
    assert await restart(m1, absent_s, is_upgrade, stop) == ["stop other.service"]
    assert len(m1.backend.running) == 5
    assert await restart(m1, 1, is_upgrade=False) == []


@pytest.mark.ci
@pytest.mark.parametrize(("absent_s", "is_upgrade"), [(1, False), (1, True), (LONG_S, False)])
@EACH_SCOPE
async def test_restart_repeats_no_job_and_applies_a_start(cluster, m1, scope, absent_s, is_upgrade):
    target = None if scope else m1
    job = f"Type=oneshot\nRuntimeMaxSec=0.1\n[Unit]\nRequires=db.service\n{scope}"
    for name in ("db.service", "other.service"):
        await cluster.assign(target, name, service(scope))
    await cluster.assign(target, "job.service", service(job))
    await until(lambda: "start job.service" in m1.backend.calls)
    await cluster.registry.set_desired_state("other.service", DesiredState.LOADED)
    start = cluster.registry.set_desired_state("other.service", DesiredState.LAUNCHED)
    assert await restart(m1, absent_s, is_upgrade, start) == ["start other.service"]


@pytest.mark.parametrize("is_upgrade", [False, True])
async def test_bound_unit_returns_with_its_dependency_after_a_restart(cluster, m1, is_upgrade):
    await cluster.assign(m1, "web.service")
    await cluster.assign(m1, "side.service", BOUND)
    await until(lambda: len(m1.backend.running) == 2)
    await cluster.registry.set_desired_state("web.service", DesiredState.LOADED)
    assert await restart(m1, 2 * TTL, is_upgrade) == []
    await cluster.registry.set_desired_state("web.service", DesiredState.LAUNCHED)
    await until(lambda: len(m1.backend.running) == 2)


@pytest.mark.parametrize("has_started", [False, True])
async def test_daemon_killed_during_a_start_loses_no_command(cluster, m1, has_started):
    """The unit must start if it has not, and stop if it has and a stop was ordered."""
    start, called = m1.backend.start, asyncio.Event()

    async def hang(name):
        if has_started:
            await start(name)
        called.set()
        await asyncio.Event().wait()

    m1.backend.start = hang
    await cluster.assign(m1, "a.service")
    await called.wait()
    m1.backend.start = start
    desired = DesiredState.LOADED if has_started else DesiredState.LAUNCHED
    calls = await restart(m1, 1, False, cluster.registry.set_desired_state("a.service", desired))
    assert calls == ["stop a.service" if has_started else "start a.service"]


async def test_daemon_killed_during_a_start_repeats_no_finished_job(cluster, m1):
    start = m1.backend.start

    async def hang(name):
        await start(name)
        await asyncio.Event().wait()

    m1.backend.start = hang
    await cluster.assign(m1, "job.service", service("RuntimeMaxSec=1"))
    await until(lambda: m1.backend.running)
    m1.backend.start = start
    assert await restart(m1, 1, is_upgrade=False) == []


async def test_changes_made_while_daemon_was_down_are_applied(cluster, m1, m2):
    for name in ("destroyed.service", "moved.service", "stopped.service", "kept.service"):
        await cluster.assign(m1, name)
    await until(lambda: len(m1.backend.running) == 4)
    await m1.kill()
    await cluster.registry.destroy("destroyed.service")
    await cluster.move("moved.service", m1, m2)
    await cluster.registry.set_desired_state("stopped.service", DesiredState.LOADED)
    await asyncio.sleep(TTL)  # the machine's key and its unit states expire
    m1.start()
    await until(lambda: m1.backend.running == ["kept.service"])
    assert sorted(m1.backend.files) == ["kept.service", "stopped.service"]
    assert m1.backend.calls.count("start kept.service") == 1
    assert m2.backend.running == ["moved.service"]


async def test_partitioned_machine_keeps_its_units_until_it_reconnects(cluster, m1, m2):
    for name in ("a.service", "b.service", "kept.service"):
        await cluster.assign(m1, name)
    await cluster.assign(None, "everywhere.service", unit("Global=true"))
    await until(lambda: len(m1.backend.running) == 4)
    m1.link.cut = True
    await asyncio.sleep(TTL + 1)
    assert cluster.store.keys(f"{KEYS.root}/machines") == [KEYS.machine("m2")]
    for name in ("a.service", "b.service"):
        await cluster.move(name, m1, m2)
    await until(lambda: len(m2.backend.running) == 3)
    assert len(m1.backend.running) == 4
    m1.backend.calls.clear()
    m1.link.cut = False
    back_s = now()
    await until(lambda: m1.backend.running == ["everywhere.service", "kept.service"])
    assert now() - back_s < 3
    assert m1.backend.calls == ["unload a.service", "unload b.service", "reload"]
    await until(lambda: cluster.started_by("kept.service") == "m1")
    assert cluster.started_by("a.service") == "m2"
    assert cluster.active("a.service", m2) == "active"
    assert cluster.active("a.service", m1) == ""


async def test_store_outage_does_not_affect_running_units(cluster, m1, m2):
    await cluster.assign(m1, "a.service")
    await cluster.assign(m2, "b.service")
    await until(lambda: m1.backend.running and m2.backend.running)
    m1.backend.calls.clear()
    for host in (m1, m2):
        host.link.cut = True
    await asyncio.sleep(3 * TTL)
    for host in (m1, m2):
        host.link.cut = False
    await until(lambda: cluster.active("a.service", m1) and cluster.active("b.service", m2))
    await until(lambda: cluster.started_by("a.service"))
    assert m1.backend.calls == []


async def test_first_of_conflicting_global_units_runs(cluster, m1, m2):
    await cluster.assign(None, "b.service", unit("Global=true\nConflicts=a*"))
    await until(lambda: m1.backend.running == m2.backend.running == ["b.service"])
    await cluster.assign(None, "a.service", unit("Global=true"))
    await until(lambda: m1.backend.running == m2.backend.running == ["a.service"])
    await cluster.registry.destroy("a.service")
    await until(lambda: m1.backend.running == m2.backend.running == ["b.service"])


@pytest.mark.ci
async def test_shutdown_stops_units_and_gives_up_on_stuck_unit(cluster, m1, m2):
    await cluster.assign(m1, "a.service")
    await cluster.assign(m2, "b.service")
    await cluster.assign(m1, "stuck.service")
    await until(lambda: len(m1.backend.running) == 2 and m2.backend.running)
    await until(lambda: cluster.started_by("stuck.service") and cluster.started_by("b.service"))
    m1.backend.slow_s["stuck.service"] = 1000
    started_s = now()
    await m1.stop()
    assert now() - started_s < LEAVE_TIMEOUT_S + 5, "systemd kills it after 90 s"
    assert m1.backend.alive == ["stuck.service"]
    assert cluster.keys_about(m1) >= {KEYS.machine("m1"), KEYS.state("stuck.service", "m1")}
    assert KEYS.state("a.service", "m1") not in cluster.store.nodes
    assert cluster.started_by("b.service") == "m2"
    await asyncio.sleep(TTL * HEARTBEAT_TTLS)
    targets = {KEYS.job(name, "target") for name in ("a.service", "stuck.service")}
    assert cluster.keys_about(m1) == targets, "the other keys have expired"


async def test_leaving_machine_stays_registered_until_its_units_stop(cluster, m1):
    await cluster.assign(m1, "quick.service")
    await cluster.assign(m1, "slow.service")
    await until(lambda: len(m1.backend.running) == 2)
    m1.backend.slow_s["slow.service"] = 2 * TTL
    leaving = asyncio.create_task(m1.stop())
    await until(lambda: m1.backend.alive == ["slow.service"])
    await asyncio.sleep(2 * TTL - 5)
    assert cluster.keys_about(m1) >= {KEYS.machine("m1"), KEYS.state("slow.service", "m1")}
    assert records.decode_machine(cluster.store.nodes[KEYS.machine("m1")].value).is_leaving
    assert KEYS.state("quick.service", "m1") not in cluster.store.nodes
    await leaving
    assert not m1.backend.alive
    assert KEYS.machine("m1") not in cluster.store.nodes


async def test_leaving_machine_keeps_heartbeating_despite_store_errors(cluster, m1):
    """Otherwise its units would start elsewhere while they are still stopping."""
    await cluster.run(m1, "slow.service")
    m1.backend.slow_s["slow.service"] = 2 * TTL
    calls = len(cluster.store.calls)
    cluster.store.faults = dict.fromkeys(range(calls, calls + 4), Fault.LOST)
    leaving = asyncio.create_task(m1.stop())
    await until(lambda: not m1.backend.running)
    while m1.backend.alive:
        cluster.store.expire()
        assert KEYS.machine("m1") in cluster.store.nodes
        await asyncio.sleep(1)
    await leaving
    assert KEYS.machine("m1") not in cluster.store.nodes


async def test_moved_unit_starts_only_after_it_stops_on_old_machine(cluster, m1, m2):
    await cluster.run(m1, "a.service")
    m1.backend.slow_s["a.service"] = 20
    await cluster.move("a.service", m1, m2)
    await until(lambda: "load a.service" in m2.backend.calls)
    while m1.backend.alive:
        assert not m2.backend.alive
        await asyncio.sleep(0.1)
    await until(lambda: m2.backend.running == ["a.service"], within_s=3)
    m2.backend.slow_s["a.service"] = 20
    await cluster.registry.destroy("a.service")
    await cluster.assign(m1, "a.service")
    while m2.backend.alive:
        assert not m1.backend.alive, "a new unit of the same name waits, too"
        await asyncio.sleep(0.1)
    await until(lambda: m1.backend.running == ["a.service"], within_s=3)


async def test_unit_of_lost_machine_starts_elsewhere_within_ttl(cluster, m1, m2):
    await cluster.run(m1, "a.service")
    await m1.kill()
    await cluster.move("a.service", m1, m2)
    await until(lambda: m2.backend.running == ["a.service"], within_s=TTL + 3)


@pytest.mark.parametrize("outdated", [{"hash": "0" * 40}, {"active": "activating"}])
async def test_state_that_a_late_write_replaced_is_rewritten_once(cluster, m1, outdated):
    await cluster.run(m1, "a.service")
    await asyncio.sleep(2)
    store, key = cluster.store, KEYS.state("a.service", "m1")
    current = store.nodes[key].value
    late = records.decode_state("a.service", current)._replace(**outdated)
    await store.set(key, records.encode_state(late))
    await until(lambda: store.nodes[key].value == current, within_s=3)
    rewritten = store.nodes[key]
    await cluster.run(m1, "b.service")
    await asyncio.sleep(TTL)
    assert store.nodes[key] == rewritten


async def test_unit_starts_only_after_conflicting_unit_stops(cluster, m1):
    await cluster.run(m1, "old.service")
    m1.backend.slow_s["old.service"] = 10
    await cluster.registry.unschedule("old.service", "m1")
    await cluster.assign(m1, "new.service", unit("Conflicts=old*"))
    await until(lambda: m1.backend.alive == ["new.service"])
    assert m1.backend.calls[-1] == "start new.service"
    assert now() > 1010


async def test_moved_unit_waits_for_old_instance_across_fleetd_restart(cluster, m1, m2):
    await cluster.run(m1, "a.service")
    m1.backend.slow_s["a.service"] = 20
    await cluster.move("a.service", m1, m2)
    await until(lambda: not m1.backend.running)
    await m1.kill()
    m1.start()
    while m1.backend.alive:
        assert not m2.backend.alive
        await asyncio.sleep(0.1)
    await until(lambda: m2.backend.running == ["a.service"], within_s=3)


async def test_shutdown_does_not_wait_for_unreachable_store(cluster, m1):
    await cluster.run(m1, "a.service")
    m1.link.cut = True
    started_s = now()
    await m1.stop()
    assert now() - started_s < 5
    assert not m1.backend.files


async def test_units_are_restarted_after_reboot(cluster, m1):
    await cluster.assign(m1, "a.service")
    await until(lambda: cluster.started_by("a.service"))
    await m1.kill()
    m1.backend.reboot()
    m1.start()
    await until(lambda: m1.backend.running == ["a.service"])


async def test_stop_pending_before_reboot_does_not_affect_restarted_unit(cluster, m1):
    await cluster.run(m1, "a.service")
    m1.backend.slow_s["a.service"] = 10
    await m1.backend.stop("a.service")
    await m1.kill()
    m1.backend.reboot()
    m1.start()
    await until(lambda: m1.backend.running == ["a.service"], within_s=5)
    await asyncio.sleep(10)
    assert m1.backend.running == ["a.service"]


async def test_exited_unit_is_restarted_only_after_reboot(cluster, m1):
    await cluster.assign(m1, "once.service")
    await until(lambda: cluster.started_by("once.service"))
    m1.backend.lose("once.service")
    await m1.kill()
    m1.start()
    await asyncio.sleep(10)
    assert not m1.backend.running, "the unit had already completed"
    await m1.kill()
    m1.backend.changed_s["once.service"] = -1  # before the machine has booted
    m1.start()
    await until(lambda: m1.backend.running == ["once.service"])


async def test_job_of_run_is_not_repeated_after_a_reboot_until_it_is_restarted(cluster, m1):
    await cluster.run(m1, "job.service")
    m1.backend.lose("job.service")
    await cluster.registry.launch_once("job.service")
    await m1.kill()
    m1.backend.reboot()
    m1.start()
    await asyncio.sleep(10)
    assert ("job.service" in m1.backend.files, m1.backend.running) == (True, [])
    await cluster.registry.set_desired_state("job.service", DesiredState.LOADED)
    await until(lambda: not cluster.started_by("job.service"))
    await cluster.registry.set_desired_state("job.service", DesiredState.LAUNCHED)
    await until(lambda: m1.backend.running == ["job.service"])


async def test_job_of_run_that_remains_active_is_repeated_after_a_reboot(cluster, m1):
    job = parse("[Service]\nRemainAfterExit=yes\nExecStart=/bin/true\n")
    await cluster.assign(m1, "job.service", job)
    await until(lambda: m1.backend.running == ["job.service"])
    await cluster.registry.launch_once("job.service")
    await m1.kill()
    m1.backend.reboot()
    assert not m1.backend.running
    m1.start()
    await until(lambda: m1.backend.running == ["job.service"])


async def test_job_of_run_is_not_repeated_with_its_dependency(cluster, m1):
    await cluster.assign(m1, "db.service")
    job = parse("[Unit]\nRequires=db.service\n[Service]\nExecStart=/bin/true\n")
    await cluster.assign(m1, "job.service", job)
    await until(lambda: len(m1.backend.running) == 2)
    await cluster.registry.launch_once("job.service")
    m1.backend.lose("job.service")
    m1.backend.lose("db.service")
    for desired in (DesiredState.LOADED, DesiredState.LAUNCHED):
        await cluster.registry.set_desired_state("db.service", desired)
        await asyncio.sleep(5)
    assert m1.backend.running == ["db.service"]


@pytest.mark.ci
async def test_bound_unit_restarts_with_its_dependency(cluster, m1):
    """After the dependency restarts, is replaced or fails, but not after the bound unit exits."""
    bound = "[Unit]\nBindsTo=web@%i.service else.where\n[Service]\nType={}\nExecStart=/bin/true\n"
    await cluster.assign(m1, "web@1.service")
    await cluster.assign(m1, "side@1.service", parse(bound.format("simple")))
    await cluster.assign(m1, "once@1.service", parse(bound.format("oneshot")))
    await until(lambda: len(m1.backend.running) == 3)
    await m1.backend.stop("once@1.service")
    await asyncio.sleep(2)
    m1.backend.slow_s = {"web@1.service": 2, "side@1.service": 3}
    both = ["side@1.service", "web@1.service"]
    await cluster.registry.set_desired_state("web@1.service", DesiredState.LOADED)
    await until(lambda: not m1.backend.alive)
    await asyncio.sleep(20)
    assert not m1.backend.alive, "a stopped dependency is not started for a bound unit"
    await cluster.registry.set_desired_state("web@1.service", DesiredState.LAUNCHED)
    await until(lambda: m1.backend.running == both)
    await cluster.registry.submit("web@1.service", unit("Avoid=x*"), DesiredState.LAUNCHED)
    await until(lambda: not m1.backend.running)
    await until(lambda: m1.backend.running == both)
    m1.backend.slow_s = {}
    await asyncio.sleep(20)
    m1.backend.crash("web@1.service")
    assert m1.backend.running == ["web@1.service"]
    await until(lambda: m1.backend.running == both, within_s=5)
    await asyncio.sleep(20)
    await m1.backend.stop("side@1.service")
    await asyncio.sleep(20)
    assert m1.backend.running == ["web@1.service"], "the bound unit exited by itself"
    m1.backend.fail("web@1.service")
    await asyncio.sleep(20)
    await cluster.registry.set_desired_state("web@1.service", DesiredState.LOADED)
    await until(lambda: cluster.active("web@1.service", m1) == "inactive")
    await cluster.registry.set_desired_state("web@1.service", DesiredState.LAUNCHED)
    await until(lambda: m1.backend.running == both)


@pytest.mark.parametrize(
    ("kind", "crashes_again", "starts"),
    [("simple", True, 3), ("simple", False, 2), ("oneshot", True, 2)],
)
async def test_bound_unit_that_stops_before_its_restart_is_sampled(
    cluster, m1, kind, crashes_again, starts
):
    """It restarts again, unless it has exited by itself or may have completed its job."""
    await cluster.run(m1, "web.service")
    await cluster.assign(m1, "side.service", service(f"Type={kind}\n[Unit]\nBindsTo=web.service"))
    await until(lambda: cluster.active("side.service", m1) == "active")
    m1.backend.crash("web.service")

    def interrupt(name):
        m1.backend.on_begin = lambda _: None
        if crashes_again:
            m1.backend.crash("web.service")
        else:
            m1.backend.lose(name)

    m1.backend.on_begin = interrupt
    await asyncio.sleep(30)
    assert m1.backend.calls.count("start side.service") == starts


async def test_last_unit_state_is_kept_while_backend_fails(cluster, m1):
    await cluster.assign(m1, "a.service")
    await until(lambda: cluster.active("a.service", m1) == "active")
    m1.backend.refused["states"] = "systemd does not answer"
    await asyncio.sleep(3 * TTL)
    cluster.store.expire()
    assert cluster.active("a.service", m1) == "active"


async def test_bound_unit_restarts_with_host_service(cluster, m1):
    bound = parse("[Unit]\nBindsTo=docker.service\n[Service]\nExecStart=/bin/sleep 1000\n")
    m1.backend.run_states["docker.service"] = RUNNING
    await cluster.assign(m1, "a.service", bound)
    both = ["a.service", "docker.service"]
    await until(lambda: m1.backend.running == both)
    await asyncio.sleep(5)
    m1.backend.crash("docker.service")
    assert m1.backend.running == ["docker.service"]
    await until(lambda: m1.backend.running == both, within_s=6)
    await asyncio.sleep(5)
    m1.backend.lose("docker.service")
    await asyncio.sleep(20)
    assert not m1.backend.running, "fleetd does not start the host's own services"
    m1.backend.crash("docker.service")
    await until(lambda: m1.backend.running == both, within_s=6)
    assert m1.backend.calls.count("start a.service") == 3


@pytest.mark.ci
async def test_bound_unit_restarts_if_dependency_is_rescheduled_while_stopping(cluster, m1):
    both = ["side.service", "web.service"]
    await cluster.assign(m1, "web.service")
    await cluster.assign(m1, "side.service", BOUND)
    await until(lambda: m1.backend.running == both)
    for slow_s in (5.0, 5.3, 5.6, 5.9):  # vary the exit time relative to the state polls
        m1.backend.slow_s["web.service"] = slow_s
        for name in both:
            await cluster.registry.unschedule(name, m1.name)
        await until(lambda: m1.backend.alive == ["web.service"])
        for name in both:
            await cluster.registry.schedule(name, m1.name)
        await asyncio.sleep(slow_s + 8)
        assert m1.backend.running == both


async def test_dependency_crash_during_state_query_is_detected(cluster, m1):
    """The query reports the bound unit as active, but it has stopped before the query returns."""
    await cluster.assign(m1, "web.service")
    await cluster.assign(m1, "side.service", BOUND)
    await until(lambda: len(m1.backend.running) == 2)
    await asyncio.sleep(5)
    states = m1.backend.states
    crashed = False

    async def slow(names):
        nonlocal crashed
        found = await states(names)
        if not crashed and "side.service" in found:
            crashed = True
            await asyncio.sleep(0.1)
            m1.backend.crash("web.service")
            await asyncio.sleep(0.1)
        return found

    m1.backend.states = slow
    await until(lambda: crashed and len(m1.backend.running) == 2, within_s=6)


async def test_dependency_crash_while_fleetd_was_down_restarts_bound_unit(cluster, m1):
    await cluster.assign(m1, "web.service")
    await cluster.assign(m1, "side.service", BOUND)
    await cluster.assign(m1, "ended.service", BOUND)
    await until(lambda: len(m1.backend.running) == 3)
    m1.backend.lose("ended.service")
    await asyncio.sleep(100)
    await m1.kill()
    m1.backend.crash("web.service")
    await asyncio.sleep(5)
    assert m1.backend.running == ["web.service"]
    m1.start()
    await until(lambda: m1.backend.running == ["side.service", "web.service"])
    await asyncio.sleep(20)
    assert m1.backend.running == ["side.service", "web.service"]


pytestmark = pytest.mark.asyncio(loop_factories=["virtual"])
A = "a.service on m1"


def fleet(registry, *units, replaces=""):
    return Fleet(read_fleet("\n".join(units)).units, registry=registry, replaces=replaces)


async def test_units_are_removed_only_if_the_registry_id_is_trusted(tmp_path):
    path = f"{tmp_path}/units/.registry"
    loaded = ("a.service", "b.service")
    assert not TrustedRegistry(path).orphans(fleet(""), loaded), "no registry has an id yet"
    assert not TrustedRegistry(path).orphans(fleet("one", A), loaded)
    for other in ("", "two"):
        assert TrustedRegistry(path).orphans(fleet(other, A, "b.service"), loaded) == {"b.service"}
    assert not TrustedRegistry(path).orphans(fleet("one"), loaded), "the old one is back"
    assert not TrustedRegistry(path).orphans(fleet("two", A, "b.service on m2"), loaded), (
        "the new registry has all the units"
    )
    assert not TrustedRegistry(path).orphans(fleet("two", A), loaded)
    assert not TrustedRegistry(path).orphans(fleet("three", replaces="two"), loaded), "by override"
    assert not TrustedRegistry(path).orphans(fleet("three"), loaded)
    TrustedRegistry(path).forget()
    assert not TrustedRegistry(path).orphans(fleet("four"), loaded), (
        "a machine without units trusts any registry"
    )


async def test_registry_id_is_cleared_when_registry_is_emptied_but_not_when_restored():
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
    assert (view.fleet().registry, view.was_reset) == ("one", True)


@pytest_asyncio.fixture
async def hosts(store):
    hosts = [Host(store, name) for name in ("m1", "m2")]
    for host in hosts:
        host.start()
    yield hosts
    for host in hosts:
        await host.kill()


@pytest.mark.ci
async def test_units_keep_running_after_registry_is_emptied_until_operator_confirms(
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
    # Resubmitted units keep running on the same machines.
    for name in names[:2]:
        await registry.submit(name, unit(), DesiredState.LAUNCHED)
    await asyncio.sleep(60)
    assert [host.backend.calls for host in hosts] == [[], []]
    _, key, value = messages.pop().rsplit(" ", 2)
    await store.set(key, value)
    await until(lambda: sorted(sum((host.backend.running for host in hosts), [])) == names[:2])


async def test_unit_keeps_running_if_its_content_key_is_deleted(store, hosts):
    registry = Registry(store, KEYS)
    await registry.submit("a.service", unit(), DesiredState.LAUNCHED)
    await until(lambda: hosts[0].backend.running)
    await store.delete(KEYS.content(unit().hash))
    await asyncio.sleep(60)
    assert hosts[0].backend.running == ["a.service"]
