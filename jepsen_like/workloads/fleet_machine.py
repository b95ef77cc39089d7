"""The machines of `fleet.py`: a `kvraft-fleetd` each, and the backend that runs its units.

Every second machine has its own systemd, if this host allows that.
"""

import contextlib
import os
import re
import shutil
import sys
from collections import defaultdict
from functools import partial
from pathlib import Path
from typing import Final

from jepsen_like.check.units import Program
from jepsen_like.cluster import machines
from jepsen_like.cluster.daemon import Daemon
from jepsen_like.cluster.members import LOCALHOST
from jepsen_like.cluster.process_cluster import ProcessCluster
from kvraft.layers.fleet.process import processes

FLEETD: Final = (sys.executable, "-m", "kvraft.layers.fleet")
KIND: Final = "fleet"
RUNNER: Final = "kvraft.layers.fleet.process.runner"
PROGRAM: Final = "/bin/sleep 1000000"
STOP: Final = "/bin/sleep 3"  # a unit must stop here before it starts elsewhere
MARK: Final = "KVRAFT_TRIAL"


def new_machine(cluster: ProcessCluster, number: int, port: int, agent_ttl_s: int) -> Daemon:
    """A machine that uses the members of `cluster`, and listens at `port` once started."""
    name = f"{number + 1:04}" * 8
    place = cluster.directory.absolute() / f"fleetd{number + 1}"  # as its units' processes name it
    settings = {
        "etcd_servers": ",".join(cluster.client_urls()),
        "machine_id": name,
        "public_ip": LOCALHOST,
        "api_listen": f"http://{LOCALHOST}:{port}",
        "agent_ttl": f"{agent_ttl_s}s",
    }
    if number % 2 and not machines.missing():
        return _with_systemd(cluster, name, place, settings | {"unit_backend": "systemd"})
    settings |= {"unit_backend": "process", "units_directory": str(place)}
    cluster.on_close(partial(end_units, place))
    log_file, end = place.with_suffix(".log"), partial(end_units, place)
    return Daemon(KIND, name, FLEETD, log_file, _variables(settings), switch_off=end)


def _with_systemd(
    cluster: ProcessCluster, name: str, place: Path, settings: dict[str, str]
) -> Daemon:
    """A machine that boots again as soon as it was switched off; only its fleetd stays down."""
    place.mkdir()
    machine = machines.Machine(place, name)
    machine.boot()
    cluster.on_close(machine.kill)

    def reboot() -> None:
        machine.kill()
        machine.boot()
        daemon.command = machine.command_outside(*FLEETD)

    command, log_file = machine.command_outside(*FLEETD), place.with_suffix(".log")
    daemon = Daemon(KIND, name, command, log_file, _variables(settings), switch_off=reboot)
    return daemon


def _variables(settings: dict[str, str]) -> dict[str, str]:
    return {f"FLEET_{name.upper()}": text for name, text in settings.items()}


def runners(cluster: ProcessCluster) -> list[int]:
    """The PIDs of the unit runners on all machines without systemd."""
    begin = f"\0{RUNNER}\0{cluster.directory.absolute()}/".encode()
    found = []
    for pid in filter(str.isdigit, os.listdir("/proc")):
        with contextlib.suppress(OSError):  # it has exited
            if begin in Path("/proc", pid, "cmdline").read_bytes():
                found.append(int(pid))
    return found


def end_units(directory: Path) -> None:
    """Kill all unit processes below a directory and drop their state, as a power cut does."""
    mark = f"{processes.MARK_VARIABLE}={directory}/".encode()
    processes.kill_by_environment(lambda environment: mark in environment)
    shutil.rmtree(directory, ignore_errors=True)


class UnitProcesses:
    """The processes of units, found by a mark that their files put into their environment."""

    def __init__(self, run_id: str) -> None:
        self._mark = re.compile(rf"\0{MARK}={run_id}:([^:]*):([^:]*):(\d+)\0".encode())
        self._run_id = run_id

    def unit(self, version: int) -> list[dict[str, str]]:
        """A unit whose processes are found here."""
        mark = f"{MARK}={self._run_id}:%m:%n:{version}"
        pairs = (("ExecStart", PROGRAM), ("ExecStop", STOP), ("Environment", mark))
        return [{"section": "Service", "name": name, "value": value} for name, value in pairs]

    def running(self) -> dict[str, frozenset[Program]]:
        found: dict[str, set[Program]] = defaultdict(set)
        program = PROGRAM.replace(" ", "\0").encode()
        for pid in filter(str.isdigit, os.listdir("/proc")):
            try:
                if not Path("/proc", pid, "cmdline").read_bytes().startswith(program):
                    continue
                environment = b"\0" + Path("/proc", pid, "environ").read_bytes()
            except OSError:  # it has exited
                continue
            if match := self._mark.search(environment):
                machine, unit, version = (text.decode() for text in match.groups())
                found[unit].add(Program(machine, int(pid), int(version)))
        return {unit: frozenset(programs) for unit, programs in found.items()}
