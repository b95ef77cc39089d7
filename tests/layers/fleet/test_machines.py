"""Three real fleetds on one store: units are spread, survive a daemon restart, and fail over."""

import asyncio
import contextlib

import pytest

from kvraft.layers.fleet.model import DesiredState
from kvraft.layers.fleet.process.unit_directory import UnitDirectory
from kvraft.layers.fleet.unit_file import parse
from tests.layers.fleet.ctl.fakes import run
from tests.layers.fleet.hosts import Machines

SLEEPER = parse("[Service]\nExecStart=/bin/sleep 1000\n")
ADDRESSES = dict.fromkeys(("m1", "m2", "m3"), "127.0.0.1")
NAMES = [f"a{number}.service" for number in range(3)]


def pids(machine, names):
    found = (UnitDirectory(str(machine.units), name).status().main for name in names)
    return [process.pid for process in found if process is not None and process.exit is None]


def running(fleet):
    """The units that run, by machine; stale states of lost machines are ignored."""
    found = {machine["id"]: [] for machine in fleet["machines"]}
    for state in fleet["states"]:
        if state["systemdActiveState"] == "active" and state["machineID"] in found:
            found[state["machineID"]].append(state["name"])
    return found


def all_run(fleet):
    return sorted(name for names in running(fleet).values() for name in names) == NAMES


@pytest.mark.ci
@pytest.mark.timeout(240)  # eight interpreters start one after the other, on a host that is busy
def test_units_survive_daemon_restart_and_machine_loss(tmp_path):
    # A new engine waits for half the TTL before it moves an unreachable machine's units.
    with Machines(tmp_path, ADDRESSES, agent_ttl="30s") as machines:
        one, two, three = machines.all
        with contextlib.closing(machines.driver()) as driver:
            for name in NAMES:
                driver.create(name, SLEEPER, DesiredState.LAUNCHED)
        machines.until("all run", all_run)
        spread = running(machines.fleet())
        assert [len(names) for names in spread.values()] == [1, 1, 1]

        before = pids(two, spread[two.name])
        two.kill()
        two.start()
        machines.until("it finds its unit", lambda _fleet: "from a previous run" in two.log())
        assert pids(two, spread[two.name]) == before != []

        three.kill()
        machines.expire_key(three)
        machines.until("its key expires", lambda fleet: len(fleet["machines"]) == 2)
        machines.until("its unit runs elsewhere", all_run)

        asyncio.run(two.stop())
        assert [machine["id"] for machine in machines.fleet()["machines"]] == [one.name]
        machines.until("one machine has them all", all_run)


@pytest.mark.ci
@pytest.mark.timeout(240)
@pytest.mark.parametrize(("driver", "remains"), [("API", "no"), ("etcd", "no"), ("API", "yes")])
def test_job_runs_once_although_it_is_started_and_moves(tmp_path, driver, remains):
    runs, job = tmp_path / "runs", tmp_path / "job.service"
    job.write_text(
        f"[Service]\nType=oneshot\nRemainAfterExit={remains}\n"
        f"ExecStart=/bin/sh -c 'echo >>{runs}'\n"
    )
    with Machines(tmp_path, dict.fromkeys(("m1", "m2"), "127.0.0.1")) as machines:
        url = machines[0].url if driver == "API" else machines.store.client_url
        options = f"--driver={driver}", f"--endpoint={url}", "--request-timeout=20"
        for command in ("run", "start", "roll"):
            assert run(*options, command, str(job)).code == 0
        (unit,) = machines.fleet()["units"]
        assert unit["desiredState"] == "launched"
        assert run(*options, "drain", unit["machineID"]).code == 0
        (unit,) = machines.fleet()["units"]
        assert (unit["desiredState"], runs.read_text()) == ("loaded", "\n")
