"""A real member under the harness: power cuts, failpoints and the control socket."""

import asyncio
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from jepsen_like.cluster.members import Cluster, Member
from jepsen_like.member.control import Control

KILLED = -9


class Harnessed:
    def __init__(self, directory: Path, *options: str) -> None:
        self.socket = directory / "control"
        self.options = options
        self.cluster = Cluster(self._command(), 1, directory)
        self.member: Member = self.cluster.members[0]
        self.member.extra_flags = ("--snapshot-count=20", "--heartbeat-interval=10")
        self.member.extra_flags += ("--election-timeout=100",)
        self.control = Control(self.socket)

    def _command(self, *more: str) -> tuple[str, ...]:
        harness = (sys.executable, "-m", "jepsen_like.member", "--control", str(self.socket))
        return (*harness, *self.options, *more, "--")

    def start(self, *more: str) -> None:
        self.member.command = self._command(*more)
        self.member.start()

    def serve(self) -> None:
        self.start()
        self.member.wait_ready()

    def ended(self) -> int:
        assert self.member.process is not None
        status = self.member.process.wait(60)
        self.member.process = None
        return status

    def put(self, number: int) -> None:
        response = self.member.call("PUT", f"/v2/keys/k{number}", {"value": "v"})
        assert response.status == 201, response

    def keys(self) -> int:
        nodes = self.member.call("GET", "/v2/keys/").body["node"].get("nodes", [])
        return len(nodes)

    def cut(self, mode: str) -> None:
        asyncio.run(self.control.power_cut(mode, 1))
        assert self.ended() == KILLED


@pytest.fixture
def harnessed(tmp_path: Path) -> Iterator[Harnessed]:
    found = Harnessed(tmp_path)
    with found.cluster:
        yield found


def test_acknowledged_writes_survive_power_cuts(harnessed: Harnessed) -> None:
    harnessed.serve()
    count = 0
    for mode in ("nothing", "torn"):
        for _ in range(30):
            harnessed.put(count)
            count += 1
        harnessed.cut(mode)
        harnessed.serve()
        assert harnessed.keys() == count


def test_power_cut_loses_the_log_without_syncs(tmp_path: Path) -> None:
    harnessed = Harnessed(tmp_path, "--mutant", "no sync")
    with harnessed.cluster:
        harnessed.serve()
        harnessed.put(1)
        harnessed.cut("nothing")
        harnessed.start()
        assert harnessed.ended() == 1
        assert "empty segment" in harnessed.member.log_tail()


def test_member_recovers_after_crashes_during_recovery(harnessed: Harnessed) -> None:
    harnessed.serve()
    harnessed.put(1)
    harnessed.member.kill()
    for failpoint in ("before recovery repair=kill", "after rename=power:2"):
        harnessed.start("--arm", failpoint)
        assert harnessed.ended() == KILLED
    harnessed.serve()
    assert harnessed.keys() == 1


def test_the_control_socket_responds_while_the_loop_is_blocked(harnessed: Harnessed) -> None:
    async def check() -> None:
        read = asyncio.to_thread(harnessed.member.call, "GET", "/v2/keys/")
        await harnessed.control.block(1.0)
        began_s = time.monotonic()
        reading = asyncio.create_task(read)
        await harnessed.control.arm("before apply", "kill")
        await harnessed.control.disarm()
        assert not reading.done()
        assert (await reading).status == 200
        assert time.monotonic() - began_s > 0.5
        passed = await harnessed.control.passed()
        assert passed["after log sync"] > 0
        with pytest.raises(ConnectionError, match="unknown failpoint 'nowhere'"):
            await harnessed.control.arm("nowhere", "kill")
        with pytest.raises(ConnectionError, match="a disk has no"):
            await harnessed.control._call("disk", color=1)

    harnessed.serve()
    asyncio.run(check())


def test_failed_sync_exits_with_an_error_message(harnessed: Harnessed) -> None:
    harnessed.serve()
    harnessed.put(1)
    asyncio.run(harnessed.control.disk(failing_syncs=1))
    with pytest.raises(OSError, match=r".*"):
        harnessed.put(2)
    assert harnessed.ended() == 1
    assert "input/output error" in harnessed.member.log_tail()
    harnessed.serve()
    assert harnessed.keys() == 1


def test_invalid_failpoints_are_rejected_before_the_start(harnessed: Harnessed) -> None:
    harnessed.start("--arm", "nowhere=kill")
    assert harnessed.ended() == 1
    assert "unknown failpoint 'nowhere'" in harnessed.member.log_tail()
    assert not harnessed.member.data_dir.exists()
