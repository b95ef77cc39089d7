"""What a machine of a struck fleet leaves behind, and what looks after its units."""

from __future__ import annotations

import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from jepsen_like.check.units import Program
from jepsen_like.workloads.fleet_machine import PROGRAM, RUNNER, UnitProcesses, end_units, runners

SLEEPER = (sys.executable, "-c", "import time; time.sleep(600)")


@pytest.fixture
def started() -> Iterator[Any]:
    processes: list[subprocess.Popen[bytes]] = []

    def start(*words: str, **environment: str) -> int:
        process = subprocess.Popen(words, env=environment)
        processes.append(process)
        while not Path("/proc", str(process.pid), "cmdline").read_bytes():
            time.sleep(0.001)  # the kernel shows it a moment after the program has begun
        return process.pid

    yield start
    for process in processes:
        process.kill()
        process.wait()


def test_only_the_runners_of_this_fleet_are_found(started: Any, tmp_path: Path) -> None:
    pid = started(*SLEEPER, RUNNER, f"{tmp_path}/fleetd1", "a.service")
    started(*SLEEPER, RUNNER, "/elsewhere/fleetd1", "a.service")
    cluster: Any = SimpleNamespace(directory=tmp_path)
    assert runners(cluster) == [pid]


def test_a_power_cut_ends_the_units_of_one_machine(started: Any, tmp_path: Path) -> None:
    mine, other = tmp_path / "fleetd1", tmp_path / "fleetd10"
    processes = UnitProcesses("trial")
    for number, machine in enumerate((mine, other)):
        (machine / "a.service").mkdir(parents=True)
        mark = f"trial:m{number}:a.service:7"
        started(*PROGRAM.split(), KVRAFT_UNIT=f"{machine}/a.service", KVRAFT_TRIAL=mark)
    assert {one.machine for one in processes.running()["a.service"]} == {"m0", "m1"}
    end_units(mine)
    [left] = processes.running()["a.service"]
    assert left == Program("m1", left.pid, 7)
    assert (mine.exists(), other.exists()) == (False, True)
