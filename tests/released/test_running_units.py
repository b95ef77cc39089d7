"""Units started by the process backend of an earlier release survive an in-place upgrade.

Their runners are Python processes that keep the old modules loaded, have no import hook for moved
modules, and import some modules only when a unit first needs them.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path
from typing import Final

import pytest

from jepsen_like.cluster import released
from kvraft.layers.fleet.model import DesiredState
from kvraft.layers.fleet.process.unit_directory import START, STATUS, Status, UnitDirectory
from kvraft.layers.fleet.records import KeyLayout
from kvraft.layers.fleet.unit_file import UnitFile
from tests.layers.fleet.hosts import Machines
from tests.layers.fleet.process.units import (
    FILES,
    MACHINE,
    at_rest,
    backend_in,
    logged,
    may_change_rights,
    service,
    unit_in,
    wait_for_line,
    wait_for_state,
)

COMMIT: Final = "59d648a2"
SLEEP: Final = "ExecStart=/bin/sleep 1000"
# Stands in for the old fleetd: starts the unit that each line of input names.
OLD_FLEETD: Final = """
import asyncio, sys
from kvraft.fleet.process.backend import ProcessBackend
from kvraft.fleet.unitfile import parse

backend = ProcessBackend(sys.argv[1], sys.argv[2])
for name, text in zip(sys.argv[3::2], sys.argv[4::2]):
    asyncio.run(backend.load(name, parse(text)))
for line in sys.stdin:
    asyncio.run(backend.start(line.strip()))
    print("started", flush=True)
"""

pytestmark = [
    pytest.mark.released,
    pytest.mark.skipif(bool(released.missing(COMMIT)), reason=released.missing(COMMIT)),
]


def upgrade(site: Path) -> None:
    """Replace the installed files by a build of this tree, as pip does."""
    for package in released.PACKAGES:
        shutil.rmtree(site / package)
    command = (sys.executable, "setup.py", "build", "--build-lib", str(site))
    environ = {**os.environ, "KVRAFT_COMPILED": ""}
    subprocess.run(command, cwd=released.ROOT, env=environ, check=True, capture_output=True)


def unit_files(tmp_path: Path, site: Path, gate: Path) -> dict[str, UnitFile]:
    """Units whose runners need their late imports only once the file `gate` exists."""
    flag = tmp_path / "flag"
    (tmp_path / "ready.py").write_text(FILES["ready.py"])
    # A runner waits for `gate.service` before it tests conditions, so it has not loaded them yet.
    after = "After=gate.service"
    wait = f"/bin/sh -c 'until test -e {gate}; do sleep 0.02; done'"
    return {
        "gate": service("Type=oneshot", f"ExecStart={wait}"),
        "failing": service(
            f"ExecStart={wait}",
            "ExecStopPost=/bin/false",
            unit="OnFailure=missing.service handler.service",
        ),
        "conditional": service(
            f"ExecStart=/bin/touch {flag}",
            "Restart=always",
            unit=f"{after}\nConditionPathExists=!{flag}",
        ),
        "notifying": service(
            "Type=notify", f'ExecStart="{sys.executable}" {tmp_path}/ready.py', unit=after
        ),
        "isolated": service(
            f"ExecStart=/bin/sh -c 'test -w {site} || echo read-only'",
            f"ReadOnlyPaths={site}",
            unit=after,
        ),
        "steady": service(SLEEP),
        "late": service(SLEEP),
        "handler": service("ExecStart=/bin/sh -c 'echo $$MONITOR_UNIT has failed'"),
    }


@pytest.mark.asyncio
async def test_units_survive_an_upgrade(tmp_path: Path) -> None:
    site, gate = tmp_path / "site", tmp_path / "gate"
    released.unpack(site, COMMIT)
    units = unit_files(tmp_path, site, gate)
    texts = [word for name, file in units.items() for word in (f"{name}.service", file.text)]
    command = (sys.executable, "-P", "-c", OLD_FLEETD, str(tmp_path / "units"), MACHINE, *texts)
    environ = {**os.environ, "PYTHONPATH": str(site)}
    pipe = subprocess.PIPE

    async with backend_in(tmp_path) as backend:
        with subprocess.Popen(  # noqa: ASYNC220 - nothing else runs on this loop
            command, stdin=pipe, stdout=pipe, text=True, env=environ, cwd=tmp_path
        ) as old:

            def start_with_old_fleetd(name: str) -> None:
                assert old.stdin is not None
                assert old.stdout is not None
                print(f"{name}.service", file=old.stdin, flush=True)
                assert old.stdout.readline() == "started\n"

            for name in ("gate", "failing", "conditional", "notifying", "isolated", "steady"):
                start_with_old_fleetd(name)
            upgrade(site)
            start_with_old_fleetd("late")  # runs `python -m` with the runner's old path
        steady = unit_in(tmp_path, "steady.service")
        before = steady.status()
        gate.touch()

        assert await at_rest(unit_in(tmp_path, "failing.service")) == "failed"
        failure = (
            "failing.service: Failed to start missing.service: Unit missing.service not found."
        )
        assert failure in await logged(backend, "failing.service")
        await wait_for_line(backend, "handler.service", "failing.service has failed")

        assert await at_rest(unit_in(tmp_path, "conditional.service")) == "dead"
        status = unit_in(tmp_path, "conditional.service").status()
        assert (status.restarts, status.result) == (1, "condition")

        assert await wait_for_state(backend, "notifying.service", "running", "failed") == "running"
        if may_change_rights():
            assert await at_rest(unit_in(tmp_path, "isolated.service")) == "dead"
            assert "read-only" in await logged(backend, "isolated.service")

        assert await backend.units() == {f"{name}.service": units[name].hash for name in units}
        for name in ("steady.service", "late.service"):
            assert (await backend.status(name))[1] == 0
        await backend.start("steady.service")
        assert steady.status() == before, "the old runner and its process are adopted"
        await backend.stop("steady.service")
        assert await at_rest(steady) == "dead"
        await backend.start("steady.service")
        await wait_for_state(backend, "steady.service", "running")

        for name in units:
            assert not unit_in(tmp_path, f"{name}.service").read("errors"), name


@pytest.mark.timeout(240)
def test_upgrade_of_fleetd_from_0_7_changes_nothing_that_runs(tmp_path: Path) -> None:
    """That release saves no handover. A stop during the daemon's absence must still be applied."""
    site = tmp_path / "site"
    released.unpack(site, released.RELEASES["0.7.0"])
    job = ("Type=oneshot", "ExecStart=/bin/true")
    units = {
        "db.service": service(SLEEP),
        "web.service": service(SLEEP, unit="Requires=db.service"),
        "migrate.service": service(*job, unit="Requires=db.service\nAfter=db.service"),
        "setup.service": service(*job, "[X-Fleet]", "Global=true"),
        "other.service": service(SLEEP),
    }
    machines = Machines(tmp_path, {"m1": "127.0.0.1"})
    [machine] = machines.all
    current = machine.command
    machine.command = (*released.command(site)[:-1], "kvraft.layers.fleet")

    def statuses() -> dict[str, Status]:
        return {name: UnitDirectory(str(machine.units), name).status() for name in units}

    def are_active(fleet, *names: str) -> bool:
        reported = {state["name"]: state["systemdActiveState"] for state in fleet["states"]}
        return reported == {name: "active" if name in names else "inactive" for name in units}

    def have_run(names) -> bool:
        found = statuses()
        return all(found[name].main and found[name].state in ("running", "dead") for name in names)

    def is_launched(fleet, name: str) -> bool:
        current_states = {unit["name"]: unit.get("currentState") for unit in fleet["units"]}
        return current_states[name] == "launched"

    with machines:
        with contextlib.closing(machines.driver()) as driver:
            first = [name for name in units if name != "other.service"]
            for name in first:
                desired = DesiredState("loaded" if name == "db.service" else "launched")
                driver.create(name, units[name], desired)
            machines.until(
                "the services run, and the jobs have finished", lambda _: have_run(first)
            )
            # This unit comes last, so its report shows that the others' reports are up to date.
            driver.create("other.service", units["other.service"], DesiredState.LAUNCHED)
        # The old daemon records a launch only in the registry, shortly after the unit has started.
        machines.until(
            "the registry shows all that",
            lambda fleet: (
                are_active(fleet, "db.service", "web.service", "other.service")
                and is_launched(fleet, "migrate.service")
            ),
        )
        before = statuses()
        machine.kill()
        key = KeyLayout().job("other.service", "target-state")
        assert machines.store.call("PUT", f"/v2/keys{key}", {"value": "loaded"}).status == 200
        machine.command = current
        machine.start()
        machines.until(
            "one has stopped", lambda fleet: are_active(fleet, "db.service", "web.service")
        )
        after = statuses()
    assert [name for name in units if after[name] != before[name]] == ["other.service"]


@pytest.mark.timeout(240)
def test_upgrade_of_fleetd_from_0_14_restarts_no_unit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Afterwards, old and new runners read each other's status, and new runners the old plans."""
    # A runner would import this tree from the working directory.
    monkeypatch.chdir(tmp_path)
    site = tmp_path / "site"
    released.unpack(site, released.RELEASES["0.14.0"])
    bound = "BindsTo=web.service\nAfter=web.service"
    units = {
        "web.service": service(
            SLEEP, "Restart=always", "RestartSec=1h", unit="After=later.service"
        ),
        "sidekick.service": service(SLEEP, unit=bound),
        "job.service": service("Type=oneshot", "ExecStart=/bin/true"),
        "hourly.service": service("ExecStart=/bin/false", "Restart=always", "RestartSec=1h"),
        "later.service": service(SLEEP, unit="Requires=hourly.service\nAfter=hourly.service"),
        "other.service": service(SLEEP),
    }
    states = {"web": "running", "sidekick": "running", "job": "dead", "hourly": "auto-restart"}
    machines = Machines(tmp_path, {"m1": "127.0.0.1"})
    [machine] = machines.all
    current = machine.command
    machine.command = (*released.command(site)[:-1], "kvraft.layers.fleet")

    def unit(name: str) -> UnitDirectory:
        return UnitDirectory(str(machine.units), f"{name}.service")

    def launch(name: str, state: str = "running") -> None:
        with contextlib.closing(machines.driver()) as driver:
            driver.create(unit(name).name, units[unit(name).name], DesiredState.LAUNCHED)
        machines.until(
            f"{name} is {state}",
            lambda _: (status := unit(name).status()).main and status.state == state,
        )

    with machines:
        with contextlib.closing(machines.driver()) as driver:
            driver.create("later.service", units["later.service"], DesiredState.LOADED)
        machines.until("the plan is stored", lambda _: unit("later").is_loaded())
        for name, state in states.items():
            launch(name, state)
        before = {name: unit(name).read(STATUS) for name in states}
        assert "start_failed" not in str(before), "the runners are of the old release"
        machine.kill()
        machine.command = current
        machine.start()
        machines.until("the new daemon responds", lambda fleet: fleet["machines"])
        launch("other")
        assert {name: unit(name).read(STATUS) for name in states} == before

        launch("later")
        web, sidekick = unit("web").status(), unit("sidekick").status()
        assert web.main is not None
        os.kill(web.main.pid, signal.SIGKILL)
        machines.until("the sidekick has stopped", lambda _: not unit("sidekick").has_runner())
        assert unit("web").send(START)  # skips the restart delay
        machines.until(
            "the server and its sidekick run again",
            lambda _: all(
                (now := unit(name).status()).state == "running" and now.main != old.main
                for name, old in (("web", web), ("sidekick", sidekick))
            ),
        )
        assert unit("web").status().runner == web.runner
        assert not any(unit(name).read("errors") for name in (*states, "later"))
