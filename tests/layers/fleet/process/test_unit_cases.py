"""The same units on a real systemd and without one: they have to be left in the same state.

`unitcases.txt` has the units, what is done to them, and how they are left.
"""

from __future__ import annotations

import asyncio
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import NamedTuple

import pytest

from jepsen_like.cluster import machines
from kvraft.layers.fleet.process.lifecycle import ACTIVE_STATE, State
from kvraft.layers.fleet.unit_file import parse
from tests.layers.fleet.process.units import PAUSE_S, backend_in, unit_in

pytestmark = pytest.mark.ci

_FILE = Path(__file__).with_name("unitcases.txt")
FILES = {
    "1.env": 'OPTS=-Dname="a b"\nPEM="one\ntwo"\n',
    "2.env": "GONE=1\nKEPT=kept\n",
    "who": "echo $(id -u) $(umask) $(ulimit -n) $(pwd)\ngrep -E 'CapBnd|NoNew' /proc/self/status\n",
    "ready.py": """import os, socket
address = os.environ["NOTIFY_SOCKET"].replace("@", chr(0))
with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as speaking:
    speaking.sendto(b"STATUS=serving\\nREADY=1", address)
os.execlp("sleep", "sleep", "1000")
""",
    "end": "echo $1 $SERVICE_RESULT $EXIT_CODE $EXIT_STATUS\n",
}
SETTLE_S = 60.0  # on a machine that has others to do
UNSETTLED = {state for state in State if ACTIVE_STATE[state].endswith("activating")} | {
    State.WAITING
}


class Unit(NamedTuple):
    """A unit file, the state in which the unit is left, and what its programs have put out."""

    text: str
    state: str
    lines: list[str]


class Case(NamedTuple):
    title: str
    steps: list[list[str]]
    units: dict[str, Unit]


def cases(directory):
    """All of them; what their programs need is put into the folder."""
    directory.chmod(0o755)
    for name, text in FILES.items():
        (directory / name).write_text(text)
    if not (directory / "open").exists():
        (directory / "open").mkdir()
        _make_root(directory / "root")
    text = (
        _FILE.read_text()
        .replace("@D", str(directory))
        .replace("@U", directory.name)
        # not the environment's, which may lie in /tmp: machines have one of their own
        .replace("@P", os.path.realpath(sys.executable))
    )
    return [_case(part) for part in text.split("\n== ")[1:]]


def _make_root(directory):
    """A disk with nothing but a shell."""
    shell = shutil.which("sh") or "/bin/sh"
    found = subprocess.run(["ldd", shell], capture_output=True, text=True, check=True).stdout
    (directory / "etc").mkdir(parents=True)
    shutil.copy(shell, directory / "sh")
    for library in re.findall(r"(/\S+) \(", found):
        place = directory / library.lstrip("/")
        place.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(library, place)


def _case(text):
    head, *parts = text.split("\n-- ")
    title, *steps = head.splitlines()
    units = dict(map(_unit, parts))
    return Case(title, list(_steps(steps)) or [["start", next(iter(units))]], units)


def _steps(lines):
    return (line.removeprefix("$ ").split() for line in lines if line)


def _unit(text):
    head, *lines = text.splitlines()
    name, _, state = head.rpartition(": ")
    file = "\n".join(line for line in lines if not line.startswith("> "))
    message = [line.removeprefix("> ") for line in lines if line.startswith("> ")]
    return name, Unit(f"{file}\n", state, message)


@pytest.fixture
def directory():
    """One that all users can reach."""
    with tempfile.TemporaryDirectory(prefix="kvraft-") as path:
        yield Path(path)
        shutil.rmtree(Path("/run", Path(path).name), ignore_errors=True)


def wanted(of):
    """How the units have to be left."""
    return {name: (unit.state, unit.lines) for case in of for name, unit in case.units.items()}


def differences(of, found):
    """A line for each unit that is left otherwise."""
    left = wanted(of)
    return "\n".join(
        f"{case.title}: {name} is {found[name]}, not {left[name]}"
        for case in of
        for name in case.units
        if found[name] != left[name]
    )


async def on_processes(case, backend, directory):
    """Do what a case does, as `systemctl` would."""
    for name, unit in case.units.items():
        await backend.load(name, parse(unit.text))
    for action, *names in case.steps:
        for name in names:
            if action != "wait":
                await getattr(backend, action)(name)
        for unit in (unit_in(directory, name) for name in names):
            while unit.status().state in UNSETTLED:  # noqa: ASYNC110
                await asyncio.sleep(PAUSE_S)


async def left_on_processes(names, backend):
    """How the units are left now."""
    states = await backend.states(names)
    found = {}
    for name in names:
        entries = [json.loads(each) async for each in backend.journal(name, 99, output="json")]
        lines = [each["MESSAGE"] for each in entries if each["SYSLOG_IDENTIFIER"] != "systemd"]
        found[name] = (states[name].sub, lines)
    return found


def left_on_systemd(wanted, machine):
    """The same there, where the journal may mix up the lines of programs that ran in a row."""
    command = machine.command("/usr/bin/journalctl", "--output=json")
    text = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    entries = [json.loads(line) for line in text.splitlines()]
    states = machine.systemctl("show", "-P", "SubState", *wanted).split()
    found = {}
    for (name, (_, order)), state in zip(wanted.items(), states, strict=True):
        lines = [each["MESSAGE"] for each in entries if each.get("_SYSTEMD_UNIT") == name]
        found[name] = (state, order if sorted(lines) == sorted(order) else lines)
    return found


def may_change_rights():
    """Whether this process may give others another user and another view of the disk."""
    return not subprocess.run(["unshare", "--mount", "true"], check=False).returncode


@pytest.mark.skipif(not may_change_rights(), reason="this user may not change what programs may do")
@pytest.mark.asyncio
async def test_units_without_systemd(directory):
    given = cases(directory)
    async with backend_in(directory) as backend:
        await asyncio.gather(*(on_processes(case, backend, directory) for case in given))
        deadline_s = time.monotonic() + SETTLE_S
        while (found := await left_on_processes(wanted(given), backend)) != wanted(given):
            if time.monotonic() > deadline_s:
                break
            await asyncio.sleep(PAUSE_S)
        assert differences(given, found) == ""


@pytest.mark.skipif(bool(machines.missing()), reason=machines.missing())
def test_the_same_units_on_systemd(directory):
    """What a case expects is what systemd does."""
    given = cases(directory)
    units = {name: unit.text for case in given for name, unit in case.units.items()}
    with machines.Machine(directory, "d4" * 16, units) as machine:
        machine.systemctl("enable", "wanted.service")
        machine.systemctl("daemon-reload")
        for action, *names in (step for case in given for step in case.steps):
            if action != "wait":
                machine.systemctl(action, *names)
        deadline_s = time.monotonic() + SETTLE_S
        while (found := left_on_systemd(wanted(given), machine)) != wanted(given):
            if time.monotonic() > deadline_s:
                break
            time.sleep(PAUSE_S)
        assert differences(given, found) == ""
