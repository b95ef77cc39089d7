"""Units must reach the same state on a real systemd and on the process backend.

`unitcases.txt` lists the units, the actions on them, and their expected states and output.
`interactions.txt` continues it for the nightly tier, and has the differences that the manual lists.
"""

import asyncio
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from typing import NamedTuple

import pytest

from jepsen_like.cluster import machines
from kvraft.layers.fleet.process.lifecycle import ACTIVE_STATE, State
from kvraft.layers.fleet.unit_file import parse
from tests.layers.fleet.process.units import FILES, PAUSE_S, backend_in, may_change_rights, unit_in

pytestmark = pytest.mark.ci

TABLES = ["unitcases.txt", pytest.param("interactions.txt", marks=pytest.mark.slow)]
MANUAL = Path(__file__).parents[4] / "docs" / "units.md"
NONBLOCKING = {"queue": "start", "queue-stop": "stop"}
SETTLE_TIMEOUT_S = 60.0  # generous, for a busy machine
UNSETTLED = {state for state in State if ACTIVE_STATE[state].endswith("activating")} | {
    State.WAITING
}


class Unit(NamedTuple):
    """A unit file, the unit's expected final state, and its expected output."""

    text: str
    state: str
    lines: list[str]


class Case(NamedTuple):
    title: str
    steps: list[list[str]]
    units: dict[str, Unit]
    difference: str  # a row of the manual, or ""


def cases(directory, table, backend):
    """Load all cases, and write the files that they need into the directory."""
    directory.chmod(0o755)
    for name, text in FILES.items():
        (directory / name).write_text(text)
    if not (directory / "open").exists():
        (directory / "open").mkdir()
        _make_root(directory / "root")
    text = (
        Path(__file__)
        .with_name(table)
        .read_text()
        .replace("@D", str(directory))
        .replace("@U", directory.name)
        # not the environment's, which may lie in /tmp: machines have one of their own
        .replace("@P", os.path.realpath(sys.executable))
    )
    return [_case(part, backend) for part in text.split("\n== ")[1:]]


def _make_root(directory):
    """Create a root file system that contains only a shell."""
    shell = shutil.which("sh") or "/bin/sh"
    found = subprocess.run(["ldd", shell], capture_output=True, text=True, check=True).stdout
    (directory / "etc").mkdir(parents=True)
    shutil.copy(shell, directory / "sh")
    for library in re.findall(r"(/\S+) \(", found):
        target = directory / library.lstrip("/")
        target.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(library, target)


def _case(text, backend):
    header, *parts = text.split("\n-- ")
    title, *steps = header.splitlines()
    difference = steps.pop(0).removeprefix("! ") if "\n! " in header else ""
    units = dict(_unit(part, backend) for part in parts)
    return Case(title, list(_steps(steps)) or [["start", next(iter(units))]], units, difference)


def _steps(lines):
    return (line.removeprefix("$ ").split() for line in lines if line)


def _unit(text, backend):
    header, *lines = text.replace(f"\n{backend}> ", "\n> ").splitlines()
    name, _, states = header.rpartition(": ")
    state = states.split(" | ")[0 if backend == "systemd" else -1]
    file = "\n".join(line for line in lines if not re.match(r"\w*> ", line))
    message = [line.removeprefix("> ") for line in lines if line.startswith("> ")]
    return name, Unit(f"{file}\n", state, message)


@pytest.fixture
def directory():
    """A temporary directory that all users can access."""
    with tempfile.TemporaryDirectory(prefix="kvraft-") as path:
        yield Path(path)
        shutil.rmtree(Path("/run", Path(path).name), ignore_errors=True)


def expected_results(all_cases):
    """The expected state and output of each unit."""
    return {
        name: (unit.state, unit.lines) for case in all_cases for name, unit in case.units.items()
    }


def differences(all_cases, found):
    """A line for each unit whose state or output is not as expected."""
    expected = expected_results(all_cases)
    return "\n".join(
        f"{case.title}: {name} is {found[name]}, not {expected[name]}"
        for case in all_cases
        for name in case.units
        if found[name] != expected[name]
    )


async def run_on_processes(case, backend, directory):
    """Execute the steps of a case, as `systemctl` would."""
    for name, unit in case.units.items():
        await backend.load(name, parse(unit.text))
    for action, *names in case.steps:
        if action == "touch":
            (directory / names[0]).touch()
        elif action == "lines":
            results = partial(results_on_processes, case.units, backend)
            while not have_lines(await results(), *names):  # noqa: ASYNC110
                await asyncio.sleep(PAUSE_S)
        elif action != "wait":
            for name in names:
                await getattr(backend, NONBLOCKING.get(action, action))(name)
        if action in ("start", "stop", "wait"):
            for unit in (unit_in(directory, name) for name in names):
                while unit.status().state in UNSETTLED:  # noqa: ASYNC110
                    await asyncio.sleep(PAUSE_S)


def run_on_systemd(case, machine):
    for action, *names in case.steps:
        if action == "touch":
            (machine.directory / names[0]).touch()
        elif action == "lines":
            while not have_lines(results_on_systemd(expected_results([case]), machine), *names):
                time.sleep(PAUSE_S)
        elif action in NONBLOCKING:
            machine.systemctl("--no-block", NONBLOCKING[action], *names)
        elif action != "wait":
            machine.systemctl(action, *names)


def have_lines(results, count, *names):
    return all(len(results[name][1]) >= int(count) for name in names)


async def results_on_processes(names, backend):
    """The current state and output of each unit."""
    states = await backend.states(names)
    found = {}
    for name in names:
        entries = [json.loads(each) async for each in backend.journal(name, 99, output="json")]
        lines = [each["MESSAGE"] for each in entries if each["SYSLOG_IDENTIFIER"] != "systemd"]
        found[name] = (states[name].sub, lines)
    return found


def results_on_systemd(expected, machine):
    """The same on systemd, whose journal may reorder the lines of consecutive commands."""
    command = machine.command("/usr/bin/journalctl", "--output=json")
    text = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    entries = [json.loads(line) for line in text.splitlines()]
    states = machine.systemctl("show", "-P", "SubState", *expected).split()
    found = {}
    for (name, (_, order)), state in zip(expected.items(), states, strict=True):
        lines = [each["MESSAGE"] for each in entries if each.get("_SYSTEMD_UNIT") == name]
        found[name] = (state, order if sorted(lines) == sorted(order) else lines)
    return found


@pytest.mark.skipif(not may_change_rights(), reason="this user cannot create mount namespaces")
@pytest.mark.asyncio
@pytest.mark.parametrize("table", TABLES)
async def test_cases_reach_expected_state_on_process_backend(directory, table):
    all_cases = cases(directory, table, "process")
    async with backend_in(directory) as backend, AsyncExitStack() as stack:
        # Some units do not stop before this file exists.
        stack.callback((directory / "finished").touch)
        await asyncio.gather(*(run_on_processes(case, backend, directory) for case in all_cases))
        deadline_s = time.monotonic() + SETTLE_TIMEOUT_S
        while (
            found := await results_on_processes(expected_results(all_cases), backend)
        ) != expected_results(all_cases):
            if time.monotonic() > deadline_s:
                break
            await asyncio.sleep(PAUSE_S)
        assert differences(all_cases, found) == ""


@pytest.mark.skipif(bool(machines.missing()), reason=machines.missing())
@pytest.mark.parametrize("table", TABLES)
def test_cases_reach_expected_state_on_systemd(directory, table):
    """Verifies the expectations themselves."""
    all_cases = cases(directory, table, "systemd")
    units = {name: unit.text for case in all_cases for name, unit in case.units.items()}
    with machines.Machine(directory, "d4" * 16, units) as machine:
        machine.systemctl("enable", "wanted.service")
        machine.systemctl("daemon-reload")
        for case in all_cases:
            run_on_systemd(case, machine)
        deadline_s = time.monotonic() + SETTLE_TIMEOUT_S
        while (
            found := results_on_systemd(expected_results(all_cases), machine)
        ) != expected_results(all_cases):
            if time.monotonic() > deadline_s:
                break
            time.sleep(PAUSE_S)
        assert differences(all_cases, found) == ""


def test_backends_differ_exactly_where_the_manual_says(directory):
    section = MANUAL.read_text().partition("## Differences from systemd")[2].partition("\n## ")[0]
    _header, *listed = re.findall(r"^\| (.+?) \|", section, re.MULTILINE)
    differing = set()
    for table in ("unitcases.txt", "interactions.txt"):
        ours = cases(directory, table, "process")
        differing |= {
            each.difference for each in cases(directory, table, "systemd") if each not in ours
        }
    assert differing == set(listed)
