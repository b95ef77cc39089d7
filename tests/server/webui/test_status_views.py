"""Machines, Units, Subnets and Observers agree with the real programs that own their facts."""

import json
import os
import random
import signal
import subprocess
from contextlib import ExitStack, contextmanager
from functools import partial
from types import SimpleNamespace

import pytest

from jepsen_like.cluster import probes
from jepsen_like.cluster.daemon import Daemon
from jepsen_like.cluster.members import (
    KVRAFT,
    Cluster,
    Member,
    Observer,
    call,
    free_ports,
    wait_until,
)
from jepsen_like.cluster.namespaces import Namespaces
from jepsen_like.workloads.flannel import FLANNELD
from tests.layers.fleet.ctl.fakes import run
from tests.layers.fleet.hosts import Machine, Machines
from tests.server.webui.scripts import TEXTS, TIMEOUT_S, agree, rows, show, texts

pytestmark = [pytest.mark.slow, pytest.mark.linux, pytest.mark.chromium]
NO_NAMESPACES = probes.missing("namespaces", "iptables")
needs_namespaces = pytest.mark.skipif(bool(NO_NAMESPACES), reason=NO_NAMESPACES)

IS_GREEN = """
  const tone = (name) =>
    getComputedStyle(document.querySelector("#table .badge")).getPropertyValue(name);
  return tone("--tone") === tone("--good");
"""
HOSTS = {f"0682a8f2{letter * 24}": f"10.0.0.{n}" for n, letter in enumerate("abc", 1)}


def badge(browser, view):
    return int(*texts(browser, f"nav [data-view={view}] .badge"))


def shuffled(rng, steps):
    return rng.sample(steps, len(steps))


# --- fleet ---


def fleetctl(machines, *args):
    store = "--driver=etcd", f"--endpoint={machines.store.client_url}", "--request-timeout=20"
    ran = run(*store, *args)
    assert ran.code == 0, ran
    return ran.out


def listed(machines, command, *flags):
    lines = fleetctl(machines, command, "--no-legend", *flags).splitlines()
    return [line.split() for line in lines]


def compare_fleet(browser, machines):
    def hosts():
        found = listed(machines, "list-machines", "--full")
        return [[name, ip, pairs.strip("-").replace(",", ", ")] for name, ip, pairs in found]

    def units():
        desired = dict(listed(machines, "list-unit-files", "--fields=unit,dstate"))
        states = [
            [unit, desired.get(unit, ""), f"{active}, {sub}", machine]
            for unit, machine, active, sub in listed(machines, "list-units")
        ]
        others = desired.keys() - {unit for unit, *_ in states}
        return sorted(states + [[unit, desired[unit], "not reported", ""] for unit in others])

    show(browser, "!machines")
    agree(lambda: (rows(browser), badge(browser, "machines")), lambda: (hosts(), len(hosts())))
    show(browser, "!units")
    agree(lambda: sorted(rows(browser)), units)
    agree(lambda: badge(browser, "units"), lambda: len(listed(machines, "list-unit-files")))


def test_machines_and_units_agree_with_fleetctl(browser, tmp_path, seed):
    rng = random.Random(seed)
    sleeper = "[Service]\nExecStart=/bin/sleep 1000\n"
    files = {f"web{number}.service": sleeper for number in range(3)}
    files["all.service"] = f"{sleeper}[X-Fleet]\nGlobal=true\n"
    files["fails.service"] = "[Service]\nExecStart=/bin/false\n"
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    with Machines(tmp_path, HOSTS, metadata="role=web,zone=a") as machines:
        fleetctl(machines, "start", *(str(tmp_path / name) for name in files))
        killed, leaving, drained = shuffled(rng, machines.all)

        def kill():
            killed.power_off()
            machines.expire_key(killed)
            machines.until("it is gone", lambda fleet: killed.name not in str(fleet["machines"]))

        def leave():
            leaving.process.terminate()
            leaving.process.wait(TIMEOUT_S)
            leaving.power_off()

        def set_metadata():
            changes = [
                {"op": "add", "path": f"/{drained.name}/metadata/disk", "value": {"value": "ssd"}},
                {
                    "op": "replace",
                    "path": f"/{drained.name}/metadata/role",
                    "value": {"value": "db"},
                },
                {"op": "remove", "path": f"/{drained.name}/metadata/zone"},
            ]
            assert call(drained.url, "PATCH", "/fleet/v1/machines", document=changes).status < 300

        def drain():
            # It fails if the units have nowhere to go, but the machine stays drained.
            run(f"--endpoint={drained.url}", "drain", "--timeout=1s", drained.name)
            machines.until("it is drained", lambda fleet: "drain" in str(fleet["machines"]))

        steps = [kill, set_metadata, drain, leave]
        for number, command in enumerate(shuffled(rng, ["stop", "unload", "destroy"])):
            steps.append(partial(fleetctl, machines, command, "--no-block", f"web{number}"))
        browser.visit(machines.store.client_url)
        compare_fleet(browser, machines)
        for step in shuffled(rng, steps):
            step()
            compare_fleet(browser, machines)


# --- flannel ---


@needs_namespaces
def test_subnets_agree_with_flanneld(browser, tmp_path, seed):
    rng = random.Random(seed)
    with Namespaces() as network, ExitStack() as stack:
        store = Member(KVRAFT, "store", tmp_path, tuple(free_ports(2)), network.client_host)
        store.start()
        stack.callback(store.kill)
        store.wait_ready()

        def write(method, key, value=None):
            form = value and {"value": json.dumps(value)}
            assert store.call(method, f"/v2/keys/coreos.com/network/{key}", form).status < 300

        def flanneld(number):
            flags = "-etcd-endpoints", store.client_url, "-subnet-file", f"{tmp_path}/{number}.env"
            return [*network.prefix(number), *FLANNELD, "-iface", "eth0", *flags]

        def join(number):
            daemon = Daemon("flannel", str(number), flanneld(number), tmp_path / f"{number}.log")
            daemon.start()
            stack.callback(daemon.kill)
            wait_until("it has a subnet", (tmp_path / f"{number}.env").exists, TIMEOUT_S)
            return daemon

        def leases():
            found = json.loads(subprocess.check_output([*flanneld(0), "-status", "-json"]))
            return [
                [each["subnet"], each["host"], each["backend"], each["expires_s"] is None]
                for each in found
            ]

        def retire():
            join(2).kill()
            (subnet,) = (subnet for subnet, host, *_ in leases() if host == network.host(2))
            write("DELETE", f"subnets/{subnet.replace('/', '-')}")

        for number in range(4):
            network.add(number, 1)
        write("PUT", "config", {"Network": "10.5.0.0/16", "Backend": {"Type": "alloc"}})
        join(0)
        steps = [partial(join, 1), retire, lambda: join(3).kill()]
        # An operator's reservations, some with mistakes.
        for name, value in {
            "10.5.200.0-24": {"publicip": "192.0.2.1"},
            "10.5.1000.0-24": {"PublicIP": "192.0.2.2"},
            "10.5.201.1-24": {"PublicIP": "192.0.2.3"},
            "10.5.202.0-24": {"PublicIP": "host-7"},
        }.items():
            steps.append(partial(write, "PUT", f"subnets/{name}", value))
        browser.visit(f"{store.client_url}/ui/#!subnets")
        for step in shuffled(rng, steps):
            step()
            agree(lambda: [[*row[:3], row[3] == "never"] for row in rows(browser)], leases)
            agree(lambda: badge(browser, "subnets"), lambda: len(rows(browser)))


# --- observers and members ---


@contextmanager
def observing(cluster, directory, names):
    observers = [Observer(KVRAFT, name, directory, tuple(free_ports(2))) for name in names]
    with ExitStack() as stack:
        for observer in observers:
            observer.initial_cluster = cluster.members[0].initial_cluster
            observer.start()
            stack.callback(lambda each=observer: each.running and each.kill())
        for observer in observers:
            observer.wait_ready()
        yield observers


def compare_observers(browser, states):
    def shown(items, cells):
        found = browser.run(TEXTS, items, cells)
        return {name: state for name, state, *_ in found if name in states}

    show(browser, "")
    agree(lambda: shown(".node.observer", "a, .state"), lambda: states)
    health = "Healthy" if set(states.values()) == {"in sync"} else "Degraded"
    agree(lambda: texts(browser, "#overview h1 .badge"), lambda: [health])
    show(browser, "!observers")
    agree(lambda: shown("#table li:has(strong)", "strong, .badge"), lambda: states)
    agree(lambda: badge(browser, "observers"), lambda: len(states))


def test_observers_are_shown_as_running_frozen_or_killed(browser, tmp_path, seed):
    rng = random.Random(seed)
    with (
        Cluster(KVRAFT, 3, tmp_path) as cluster,
        observing(cluster.start(), tmp_path, ["o1", "o2", "o3"]) as observers,
    ):
        states = {observer.name: "in sync" for observer in observers}
        browser.visit(rng.choice(cluster.members).client_url)
        compare_observers(browser, states)
        for observer in rng.choices(observers, k=5):
            if not observer.running:
                observer.start()
                state = "in sync"
            elif states[observer.name] == "in sync":
                os.kill(observer.pid, signal.SIGSTOP)
                state = "unresponsive"
            elif rng.random() < 0.7:
                os.kill(observer.pid, signal.SIGCONT)
                state = "in sync"
            else:
                observer.kill()
                state = "unreachable"
            states[observer.name] = state
            compare_observers(browser, states)
        for observer in observers:
            if observer.running:
                observer.kill()
        compare_observers(browser, dict.fromkeys(states, "unreachable"))


@needs_namespaces
def test_both_sides_of_a_partition_show_it(browser, tmp_path):
    with Namespaces() as network, ExitStack() as stack:
        members = []
        for number in range(3):
            network.add(number, 2380)
            member = Member(KVRAFT, f"m{number}", tmp_path, (2379, 2380), network.host(number))
            member.prefix = network.prefix(number)
            members.append(member)
        for member in members:
            member.initial_cluster = ",".join(f"{one.name}={one.peer_url}" for one in members)
            member.start()
            stack.callback(member.kill)
        for member in members:
            member.wait_ready()
        alone, other, _ = members
        machine = Machine(tmp_path, "host", *free_ports(1), etcd_servers=other.client_url)
        machine.start()
        stack.callback(machine.power_off)
        (unit := tmp_path / "web.service").write_text("[Service]\nExecStart=/bin/sleep 1000\n")
        fleetctl(SimpleNamespace(store=other), "start", str(unit))

        def expect(view, selector, *wanted):
            show(browser, view)
            try:
                agree(lambda: texts(browser, selector), lambda: list(wanted))
            except AssertionError as error:
                error.add_note(browser.run("return `${location}: ${document.body.innerText}`"))
                raise

        def is_green():
            return browser.run(IS_GREEN)

        browser.visit(alone.client_url)
        expect("", "#overview h1 .badge", "Healthy")
        expect("!units", "#table .badge", "active, running")
        agree(is_green, lambda: True)

        network.cut_all([(0, 1), (1, 0), (0, 2), (2, 0)])
        expect("", "#overview h1 .badge", "Unavailable")
        agree(lambda: texts(browser, "#overview .node.good"), list)
        wait_until("a write", lambda: other.call("PUT", "/v2/keys/a", {"value": "1"}).status < 300)
        for view in ("/", "!locks", "!machines", "!units"):
            expect(view, "#alarm p", "No quorum: writes fail, and reads may be stale.")
        expect("!units", "#table .badge", "active, running")
        assert not is_green()

        browser.visit(other.client_url)
        expect("", "#overview h1 .badge", "Degraded")
        expect("", ".alarms strong", alone.name)
        expect("/a", "#value", "1")

        browser.visit(f"{alone.client_url}/ui/#/a")
        expect("/a", "#alarm p", "No quorum: writes fail, and reads may be stale.")
        network.heal()
        expect("/a", "#value, #alarm p", "1")
        expect("", "#overview h1 .badge", "Healthy")
        expect("!units", "#table .badge", "active, running")
        agree(is_green, lambda: True)
