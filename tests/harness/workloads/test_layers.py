"""The workloads with daemons: confd's files, lock holders, flannel's packets, fleet's units."""

import asyncio
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from jepsen_like.check.units import Program
from jepsen_like.workloads import flannel
from jepsen_like.workloads.client_locks import check_holders, parse_lines
from jepsen_like.workloads.confd import ReadFile, is_whole, text_of
from jepsen_like.workloads.flannel import Traffic
from jepsen_like.workloads.fleet_machine import PROGRAM, RUNNER, UnitProcesses, end_units, runners
from tests.support.loops import until

WHOLE = text_of({"k1": "a", "k0": "b"})


def test_rendered_file_is_complete_with_or_without_keys() -> None:
    assert WHOLE.startswith("/k0=b\n/k1=a\n")
    assert is_whole(WHOLE)
    assert is_whole(text_of({}))


@pytest.mark.parametrize("text", ["", WHOLE[:-1], WHOLE[:2000], WHOLE + WHOLE])
def test_truncated_or_repeated_file_is_not_complete(text: str) -> None:
    assert not is_whole(text)


def test_atomically_replaced_file_passes(tmp_path: Path) -> None:
    path, fresh = tmp_path / "file", tmp_path / "fresh"
    path.write_text(WHOLE)
    file = ReadFile(path)
    assert file.read() == ""
    fresh.write_text(text_of({}))
    fresh.rename(path)
    assert (file.read(), file.versions) == ("", 2)
    file.close()


def test_a_file_that_is_written_in_place_is_reported(tmp_path: Path) -> None:
    path = tmp_path / "file"
    path.write_text(WHOLE)
    file = ReadFile(path)
    file.read()
    path.write_text(text_of({}))
    assert "changed while it was being read" in file.read()
    path.unlink()
    assert "was changed" in file.read()
    file.close()
    assert "was gone" in file.read()


FIRST = "take 100 5\nhold 110 5\nDidNotHappen: no server took it\nhold 140 5\n"


def test_consecutive_lock_holders_pass() -> None:
    lines = [*parse_lines("a", FIRST), *parse_lines("b", "take 150 9\nhold 160 9\n")]
    assert len(lines) == 5
    assert check_holders(lines) == []


def test_simultaneous_lock_holders_are_reported() -> None:
    lines = [*parse_lines("a", FIRST), *parse_lines("b", "take 130 9\n")]
    assert "a still held the lock" in check_holders(lines)[0]


def test_non_increasing_fencing_token_is_reported() -> None:
    lines = [*parse_lines("a", FIRST), *parse_lines("b", "take 150 5\n")]
    assert "came after" in check_holders(lines)[0]


@pytest.fixture
def sockets() -> Iterator[dict[str, socket.socket]]:
    made = {name: socket.socket(socket.AF_INET, socket.SOCK_DGRAM) for name in ("one", "other")}
    for each in made.values():
        each.bind(("127.0.0.1", 0))
    yield made
    for each in made.values():
        each.close()


@pytest.mark.asyncio
async def test_packets_with_a_reply_are_not_lost(sockets: dict[str, socket.socket]) -> None:
    traffic = Traffic(sockets)
    traffic.listen()
    traffic.ping()
    await until(lambda: not traffic.waiting)
    traffic.count_lost()
    assert (traffic.sent, dict(traffic.lost)) == (2, {})
    traffic.close()


@pytest.mark.asyncio
async def test_a_packet_without_a_reply_is_lost_after_a_while(
    sockets: dict[str, socket.socket], monkeypatch: pytest.MonkeyPatch
) -> None:
    traffic = Traffic(sockets)  # no socket listens
    traffic.ping()
    traffic.count_lost()
    assert not traffic.lost
    monkeypatch.setattr(flannel, "LATE_S", -1.0)
    traffic.count_lost()
    assert dict(traffic.lost) == {"one -> other": 1, "other -> one": 1}
    assert not traffic.waiting
    await asyncio.sleep(0)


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


def test_power_cut_kills_only_the_units_of_one_machine(started: Any, tmp_path: Path) -> None:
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
