"""Daemons are restored after faults, and an unexpected exit is a violation."""

import asyncio
import os
import signal
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from jepsen_like.base import Violation
from jepsen_like.cluster.daemon import Daemon
from jepsen_like.cluster.members import wait_until
from jepsen_like.cluster.process_cluster import ProcessCluster
from jepsen_like.faults.processes import restore

SLEEPER = (sys.executable, "-c", "import time; time.sleep(600)")
GRACEFUL = """
import os, signal, sys, time
signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
print("ready", flush=True)
time.sleep(600)
"""


@pytest.fixture
def daemon(tmp_path: Path) -> Iterator[Daemon]:
    made = Daemon("fleet", "d1", SLEEPER, tmp_path / "d1.log")
    made.start()
    yield made
    made.kill()


def test_a_daemon_is_restored_after_a_fault(daemon: Daemon, tmp_path: Path) -> None:
    with ProcessCluster(1, tmp_path, kind=SLEEPER) as cluster:
        cluster.daemons.append(daemon)
        daemon.active = True
        daemon.pause()
        restore(cluster)
        assert (daemon.running, daemon.paused) == (True, False)
        daemon.kill()
        cluster.check_alive()  # a kill is not an unexpected exit
        restore(cluster)
        assert daemon.running
        assert daemon.fault_count == 2
    assert not daemon.running


def test_an_unexpected_exit_is_a_violation(daemon: Daemon) -> None:
    os.kill(daemon.pid, signal.SIGUSR1)
    with pytest.raises(Violation, match="d1 exited unexpectedly with status -10"):
        wait_until("it ends", daemon.check_alive)


def test_a_daemon_must_exit_cleanly_on_sigterm(tmp_path: Path) -> None:
    stop(tmp_path, GRACEFUL)
    with pytest.raises(Violation, match="d2 exited with status -9 on SIGTERM"):
        stop(tmp_path, GRACEFUL.replace("sys.exit(0)", "os.kill(os.getpid(), signal.SIGKILL)"))


def stop(directory: Path, program: str) -> None:
    daemon = Daemon("fleet", "d2", (sys.executable, "-c", program), directory / "d2.log")
    begun = daemon.log_file.stat().st_size if daemon.log_file.exists() else 0
    daemon.start()
    wait_until("it is ready", lambda: daemon.log_file.stat().st_size > begun)
    asyncio.run(daemon.stop())


def test_daemon_still_starting_may_be_killed_by_sigterm(daemon: Daemon) -> None:
    asyncio.run(daemon.stop())
    assert not daemon.running


def test_power_off_kills_the_daemon_and_runs_its_cleanup(tmp_path: Path) -> None:
    left = tmp_path / "left"
    left.touch()
    daemon = Daemon("fleet", "d3", SLEEPER, tmp_path / "d3.log", switch_off=left.unlink)
    daemon.start()
    daemon.power_off()
    assert (daemon.running, left.exists()) == (False, False)
