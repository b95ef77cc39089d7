"""A fleet of three machines that run systemd, each with its fleetd.

`pytest --slow tests/layers/fleet/systemd/test_end_to_end.py` also reports the timings.
"""

import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path

import pytest

from jepsen_like.cluster import machines
from jepsen_like.cluster.members import wait_until
from kvraft.embedded.sync import SyncNode

pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(600),
    pytest.mark.skipif(bool(machines.missing()), reason=machines.missing()),
]

ROOT = Path(__file__).parents[4]
IDS = ("a1" * 16, "b2" * 16, "c3" * 16)
TIMEOUT_S = 180.0  # generous, for a busy machine
FLEETD = """
[Unit]
Requires=fleet.socket
After=fleet.socket
[Service]
WorkingDirectory={root}
Environment=PYTHONDONTWRITEBYTECODE=1 FLEET_ETCD_SERVERS={store} FLEET_PUBLIC_IP=192.168.0.1{number}
ExecStart={python} -m kvraft.layers.fleet
Restart=always
RestartSec=100ms
"""
LONG_TIMEOUT = "FLEETCTL_REQUEST_TIMEOUT=60"
SOCKET = "[Socket]\nListenStream=/run/fleet.sock\n"
WEB = """
[Unit]
Description=Web server %i
[Service]
ExecStart=/bin/sh -c 'echo serving; exec sleep 100000'
ExecStopPost=/bin/touch /run/%n-ended
Restart=always
"""
BOUND = """
[Unit]
BindsTo=web@%i.service
After=web@%i.service
[Service]
ExecStart=/bin/sleep 100000
[X-Fleet]
MachineOf=web@%i.service
"""
EVERYWHERE = "everywhere.service"
GLOBAL = "[Service]\nExecStart=/bin/sleep 100000\n[X-Fleet]\nGlobal=true\n"


class Fleet:
    """The machines by id, and fleetctl on any of them."""

    def __init__(self, started):
        self.machines = started

    def ctl(self, *words, on=IDS[0]):
        """Run fleetctl, which has to succeed."""
        module = [sys.executable, "-m", "kvraft.layers.fleet.ctl", *words]
        command = self.machines[on].command("env", f"PYTHONPATH={ROOT}", LONG_TIMEOUT, *module)
        result = subprocess.run(command, capture_output=True, text=True, check=False)
        assert result.returncode == 0, (words, result)
        return result.stdout

    def placements(self, on=IDS[0]):
        """The machines on which each unit is active."""
        found = {}
        fields = "--fields=unit,machine,active"
        for line in self.ctl("list-units", "--full", "--no-legend", fields, on=on).splitlines():
            unit, machine, active = line.split()
            if active == "active":
                found.setdefault(unit, []).append(machine.partition("/")[0])
        return found

    def size(self, on=IDS[0]):
        """The number of registered machines."""
        return len(self.ctl("list-machines", "--no-legend", on=on).splitlines())


@pytest.fixture(scope="module")
def fleet(tmp_path_factory):
    with SyncNode(client_url="http://127.0.0.1:0") as store, ExitStack() as running:
        started = {}
        for number, machine_id in enumerate(IDS, 1):
            fleetd = FLEETD.format(
                root=ROOT, store=store.client_url, python=sys.executable, number=number
            )
            units = {"fleet.service": fleetd, "fleet.socket": SOCKET}
            directory = tmp_path_factory.mktemp("machine")
            machine = running.enter_context(machines.Machine(directory, machine_id, units))
            (directory / "web@.service").write_text(WEB)
            (directory / EVERYWHERE).write_text(GLOBAL)
            (directory / "bound@.service").write_text(BOUND)
            machine.systemctl("start", "fleet.service")
            started[machine_id] = machine
        fleet = Fleet(started)
        wait_until("all machines have joined", lambda: fleet.size() == len(IDS), TIMEOUT_S)
        yield fleet


@pytest.fixture(scope="module")
def web(fleet):
    """Three units without placement constraints, started and active."""
    template = str(fleet.machines[IDS[0]].directory / "web@.service")
    names = [f"web@{number}.service" for number in (1, 2, 3)]
    fleet.ctl("submit", template)
    text = fleet.ctl("start", *names)
    assert all(f"Unit {name} launched on " in text for name in names)
    wait_until("all are active", lambda: fleet.placements().keys() >= set(names), TIMEOUT_S)
    return names


@pytest.fixture
def measured(record_property):
    """Waits for a condition, and records the duration for the test summary."""

    def wait(what, reached):
        started_s = time.monotonic()
        wait_until(what, reached, TIMEOUT_S)
        record_property(what, f"{time.monotonic() - started_s:.1f} s")

    return wait


def test_units_are_spread_over_the_machines(fleet, web):
    placements = fleet.placements()
    assert sorted(placements[name] for name in web) == [[machine_id] for machine_id in IDS]
    [own] = [name for name in web if placements[name] == [IDS[0]]]
    assert f"● {own} - Web server" in fleet.ctl("status", own)
    assert "serving" in fleet.ctl("journal", own)


def test_a_global_unit_runs_on_every_machine(fleet, measured):
    fleet.ctl("start", str(fleet.machines[IDS[0]].directory / EVERYWHERE))
    measured("a global unit runs everywhere", lambda: fleet.placements()[EVERYWHERE] == list(IDS))
    fleet.ctl("destroy", EVERYWHERE)
    measured("it is gone everywhere", lambda: EVERYWHERE not in fleet.placements())


def test_bound_unit_restarts_with_its_dependency(fleet, web, measured):
    unit = "bound@1.service"
    fleet.ctl("start", str(fleet.machines[IDS[0]].directory / unit))
    wait_until("it is active", lambda: unit in fleet.placements(), TIMEOUT_S)
    [machine] = [fleet.machines[machine_id] for machine_id in fleet.placements()[unit]]

    def runs():
        shown = machine.systemctl("show", "-P", "InvocationID", "-P", "ActiveState", unit)
        return shown if "\nactive" in f"\n{shown}" else ""

    first = runs()
    machine.systemctl("kill", "--signal=KILL", "web@1.service")
    measured("a bound unit runs again after a crash", lambda: runs() not in ("", first))
    second = runs()
    fleet.ctl("restart", "web@1.service")
    measured("a bound unit runs again after a restart", lambda: runs() not in ("", second))
    fleet.ctl("destroy", unit)
    gone = "not-found\n"
    wait_until("it is gone", lambda: machine.systemctl("show", "-P", "LoadState", unit) == gone)


def test_units_survive_fleetd_kill_and_are_adopted(fleet, web, measured):
    placements = fleet.placements()
    unit = next(name for name in web if placements[name] == [IDS[0]])
    machine = fleet.machines[IDS[0]]
    before = machine.systemctl("show", "-P", "InvocationID", unit)
    machine.systemctl("kill", "--signal=KILL", "fleet.service")
    found = f"found units from a previous run: {unit}"
    measured("a new fleetd finds its units", lambda: found in machine.journal("fleet.service"))
    assert fleet.placements()[unit] == [IDS[0]]
    assert machine.systemctl("show", "-P", "InvocationID", unit) == before != "\n"


def test_units_keep_running_and_can_be_destroyed_after_a_change_of_directory(fleet):
    machine = fleet.machines[IDS[0]]
    names = ("first.service", "second.service")
    for name in names:
        (machine.directory / name).write_text(GLOBAL.replace("Global=true", f"MachineID={IDS[0]}"))
        fleet.ctl("start", str(machine.directory / name))
    wait_until("both are active", lambda: fleet.placements().keys() >= set(names), TIMEOUT_S)
    run = machine.systemctl("show", "-P", "InvocationID", names[1])

    def destroy_after_restart(name, directory):
        machine.systemctl("set-environment", f"FLEET_UNITS_DIRECTORY={directory}")
        machine.systemctl("kill", "--signal=KILL", "fleet.service")
        # The old daemon cannot act on this any more, and the new one may not have started yet.
        fleet.ctl("destroy", name, on=IDS[1])
        show = ("show", "-P", "LoadState", "-P", "ActiveState", name)
        gone = ["not-found", "inactive"]
        wait_until("it is gone", lambda: machine.systemctl(*show).split() == gone, TIMEOUT_S)

    destroy_after_restart(names[0], "/run/fleet/other")
    assert machine.systemctl("show", "-P", "InvocationID", names[1]) == run != "\n"
    destroy_after_restart(names[1], "/run/fleet/units")


def test_units_of_powered_off_machine_are_rescheduled(fleet, web, measured):
    victim = fleet.machines[IDS[2]]
    victim.kill()
    measured("a powered-off machine expires", lambda: fleet.size() == len(IDS) - 1)
    measured("after that its units run elsewhere", lambda: all_run(fleet, web, without=victim.id))
    victim.boot()
    victim.systemctl("start", "fleet.service")
    measured("a machine is back after its start", lambda: fleet.size() == len(IDS))
    wait_until(
        "its stale unit states are removed",
        lambda: all_run(fleet, web, without=victim.id),
        TIMEOUT_S,
    )


def test_units_of_stopped_fleetd_are_rescheduled(fleet, web, measured):
    victim = fleet.machines[IDS[1]]
    left = [name for name in web if fleet.placements()[name] == [victim.id]]
    victim.systemctl("stop", "fleet.socket", "fleet.service")
    measured("a stopped fleetd's units move", lambda: all_run(fleet, web, without=victim.id))
    assert all((victim.root / "run" / f"{name}-ended").exists() for name in left)
    assert list((victim.root / "run/fleet/units").iterdir()) == []
    victim.systemctl("start", "fleet.service")
    wait_until("it is back", lambda: fleet.size() == len(IDS), TIMEOUT_S)


def all_run(fleet, names, *, without):
    """Whether each runs on one machine, and none on this one."""
    placements = fleet.placements()
    return all(
        len(placements.get(name, ())) == 1 and placements[name] != [without] for name in names
    )
