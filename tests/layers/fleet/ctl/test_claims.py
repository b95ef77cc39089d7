"""When a command returns, its status and output agree with the processes that really run.

Each case begins with machine `a` alone accepting units; `open b` lets `b` accept units too.
"""

import os
import re
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import NamedTuple

import pytest

from jepsen_like.cluster import machines as systemd
from jepsen_like.cluster.members import wait_until
from tests.layers.fleet.ctl.fakes import run
from tests.layers.fleet.hosts import TIMEOUT_S, Machines

pytestmark = [pytest.mark.ci, pytest.mark.timeout(300)]


def main_process(script, on_sigterm="exit 0"):
    """A command that logs its start, and shows its unit, machine and content in its arguments."""
    body = f'trap "{on_sigterm}" TERM; echo %N $$$$ >>ROOT/%m/starts; {script}'
    return f"ExecStart=/bin/sh -c '{body}' ROOT %N %m CONTENT\n"


FOREVER = "sleep 900 & wait"
JOB = "Type=oneshot\n" + main_process("exit 0")
# A server is active only once it has logged its start.
READY = (
    "ExecStartPost=/bin/sh -c "
    """'until grep -qsx "%N $$MAINPID" ROOT/%m/starts; do sleep 0.1; done'\n"""
)
SERVER = main_process(FOREVER) + READY
UNITS = {
    "job": JOB,
    "bad": "Type=oneshot\n" + main_process("exit 3"),
    "needy": JOB + "[Unit]\nRequires=bad.service\nAfter=bad.service",
    "asserting": JOB + "[Unit]\nAssertPathExists=/no/such/volume",
    "skipped": JOB + "[Unit]\nConditionPathExists=/no/such/volume",
    "late": "Type=oneshot\nTimeoutStartSec=4\n" + main_process(FOREVER),
    "badpost": JOB + "ExecStartPost=/bin/false",
    "badstop": JOB + "ExecStop=/bin/false",
    "hungstop": JOB + "TimeoutStopSec=1\nExecStop=/bin/sleep 900",
    "first": "Type=oneshot\n" + main_process("sleep 6") + "[Unit]\nBefore=queued.service",
    "queued": JOB + "[Unit]\nWants=first.service",
    "brief": main_process("until grep -q ^bound ROOT/%m/starts; do sleep 0.1; done; exit 1")
    + READY,
    "bound": main_process(FOREVER) + "[Unit]\nBindsTo=brief.service\nAfter=brief.service",
    "web@": SERVER,
    "slow@": main_process(FOREVER, "sleep 3; exit 0") + READY,
    # systemd's SIGTERM may also reach the first child of the trap.
    "stuck": main_process(FOREVER, "while :; do sleep 900; done") + READY + "TimeoutStopSec=900",
    "everywhere": SERVER + "[X-Fleet]\nGlobal=true",
    "homebound": SERVER + f"ExecStartPre=/usr/bin/test %m = {'a' * 32}",
}


class Case(NamedTuple):
    """`running` has UNIT:MACHINE:CONTENT; a trailing `?` marks a unit that may be starting."""

    before: str
    command: str
    code: int
    output: str = ""  # a pattern for stdout and stderr
    running: str = ""
    started: str | None = None  # the units whose main process the command has started


DRAINED = "aaaaaaaa is drained"
CASES = {
    "run succeeds": Case("", "run job", 0, started="job"),
    "run fails": Case("", "run bad", 3, started="bad"),
    "run lacks a dependency": Case("load bad", "run needy", 1, "that it requires", started="bad"),
    "run fails an assertion": Case("", "run asserting", 1, "an assertion", started=""),
    "run is skipped": Case("", "run skipped", 0, started=""),
    "run times out": Case("", "run late", 1, "it timed out", started="late"),
    "run fails afterwards": Case("", "run badpost", 1, "its unit did not", started="badpost"),
    "run fails to stop": Case("", "run badstop", 1, "its unit did not", started="badstop"),
    "run stops slowly": Case("", "run hungstop", 1, "it timed out", started="hungstop"),
    "run is interrupted": Case(
        "up brief", "run bound", 1, "brief.service has failed", started="bound"
    ),
    "run is queued": Case("load first", "run queued", 0, started="first queued"),
    "run never starts": Case("", "run --timeout=4s needy", 1, "not finished", started=""),
    "drain stops slowly": Case(
        "up slow@1; up everywhere; open b",
        "drain a",
        0,
        f"slow@1.service is on b.*{DRAINED}",
        "everywhere:a:old? everywhere:b:old? slow@1:b:old?",
    ),
    "drain of a destroyed unit": Case("up slow@1; destroy slow@1", "drain a", 0, DRAINED),
    "drain never stops": Case(
        "up stuck; open b", "drain --timeout=4s a", 1, "still has units", "stuck:a:old", ""
    ),
    "drain of a stopped unit": Case("load web@1; open b", "drain a", 0, DRAINED, started=""),
    "drain fails": Case(
        "up homebound slow@1; open b", "drain a", 0, f"{DRAINED}.*has failed on b", "slow@1:b:old?"
    ),
    "roll of a new instance": Case(
        "submit web@; up web@1; edit",
        "roll web@1 web@2",
        0,
        "web@2.service is active with the new.*web@.service keeps its old content",
        "web@1:a:new web@2:a:new",
    ),
    "roll stops slowly": Case("up slow@1; edit", "roll slow@1", 0, "is active", "slow@1:a:new"),
    "roll fails": Case(
        "up web@1; edit", "roll --wait=2s bad web@1", 1, "not active", "web@1:a:old"
    ),
    "roll of a bad name": Case("up web@1; edit", "roll web@1 wbe@2", 1, "wbe", "web@1:a:old", ""),
    "roll of a stopped unit": Case("load web@1", "roll web@1", 0, "stays loaded", started=""),
    "rebalance beside a stopped unit": Case(
        "load job; up slow@1 web@1 web@2; open b; open c",
        "rebalance",
        0,
        "slow@1.service from a+ to b+\nweb@1.service from a+ to c+\n$",
        "slow@1:b:old web@1:c:old web@2:a:old",
        "slow@1 web@1",
    ),
    "rebalance fails": Case(
        "up homebound web@1; open b",
        "rebalance --wait=5s",
        1,
        "not active",
        "web@1:a:old homebound:a:old?",
    ),
    "restart stops slowly": Case(
        "up slow@1; edit", "restart slow@1", 0, "was restarted", "slow@1:a:old?"
    ),
    "restart of a stopped unit": Case(
        "load web@1; restart web@1", "wait web@1", 0, running="web@1:a:old"
    ),
    "wait fails": Case("start bad; wait --for=failed bad", "wait --timeout=1s bad", 1, "failed"),
    "wait never starts": Case("start asserting", "wait --timeout=2s asserting", 1, started=""),
    "wait for a slow stop": Case("up slow@1; stop slow@1", "wait --for=inactive slow@1", 0),
    "wait for a slow unload": Case("up slow@1; unload slow@1", "wait --for=inactive slow@1", 0),
}


# The daemons run outside their machines, which cannot see a checkout below /tmp. $0 is the
# machine's root, in which a daemon finds the links to its units.
AS_IF_BOOTED = 'mount -t tmpfs none /run && ln -s "$0/run/systemd" /run/systemd && exec "$@"'


class RealFleet:
    def __init__(self, root, machines):
        self.root, self.machines = root, machines

    def fleetctl(self, *words):
        return run(f"--endpoint={self.machines[0].url}", "--request-timeout=30", *words)

    def write_units(self, content):
        for name, text in UNITS.items():
            filled = text.replace("ROOT", str(self.root)).replace("CONTENT", content)
            Path(f"{name}.service").write_text(f"[Service]\n{filled}\n")

    def prepare(self, verb, *words):
        if verb == "edit":
            self.write_units("new")
        elif verb == "open":
            self.prepare("drain", "--undo", *words)
        elif verb == "up":
            self.prepare("start", *words)
            self.prepare("wait", *words)
        else:
            result = self.fleetctl(verb, *words)
            assert result.code == 0, result

    def processes(self):
        """The main processes by their ID."""
        found = {}
        for pid in filter(str.isdecimal, os.listdir("/proc")):
            with suppress(OSError, ValueError):
                *_, root, unit, machine, content, _ = (
                    Path(f"/proc/{pid}/cmdline").read_text().split("\0")
                )
                if root == str(self.root):
                    found[pid] = f"{unit}:{machine[0]}:{content}"
        return found

    def starts(self):
        files = self.root.glob("*/starts")
        return {(*line.split(), file) for file in files for line in file.read_text().splitlines()}


@pytest.fixture
def fleet(tmp_path, monkeypatch, backend, name):
    monkeypatch.chdir(tmp_path)
    ids = [letter * 32 for letter in ("a", *re.findall(r"open (\w)", CASES[name].before))]
    machines = Machines(tmp_path, dict.fromkeys(ids, "127.0.0.1"), unit_backend=backend)
    root = tmp_path / "disks"
    with ExitStack() as stack:
        for daemon in machines.all:
            (disk := root / daemon.name).mkdir(parents=True)
            if backend == "systemd":
                host = stack.enter_context(systemd.Machine(disk, daemon.name))
                daemon.command = (
                    *("unshare", "--mount", "sh", "-c", AS_IF_BOOTED, str(host.root), "env"),
                    f"DBUS_SYSTEM_BUS_ADDRESS={host.bus}",
                    f"FLEET_UNITS_DIRECTORY={disk}/units",
                    f"PATH={host.programs('systemctl', 'journalctl')}:/usr/bin:/bin",
                    *daemon.command,
                )
        fleet = RealFleet(root, stack.enter_context(machines))
        fleet.write_units("old")
        for machine in ids[1:]:
            fleet.prepare("drain", machine)
        yield fleet


def on_both_backends():
    has_systemd = pytest.mark.skipif(bool(systemd.missing()), reason=systemd.missing())
    for name in CASES:
        yield "process", name
        # The backends differ most in how they report a job that has not run.
        tier = pytest.mark.ci if name.startswith("run") else pytest.mark.slow
        yield pytest.param("systemd", name, marks=[has_systemd, tier])


@pytest.mark.parametrize(("backend", "name"), list(on_both_backends()))
def test_status_and_output_agree_with_the_processes(fleet, name):
    case = CASES[name]
    for step in filter(None, case.before.split(";")):
        fleet.prepare(*step.split())
    earlier_starts, earlier_processes = fleet.starts(), fleet.processes()

    result = fleet.fleetctl(*case.command.split())
    processes, starts = fleet.processes(), fleet.starts() - earlier_starts

    assert result.code == case.code, result
    assert re.search(case.output, result.out + result.err, re.DOTALL), result
    expected = {word.rstrip("?") for word in case.running.split()}
    assert expected & set(case.running.split()) <= set(processes.values()) <= expected
    if case.started is not None:
        assert sorted(unit for unit, *_ in starts) == case.started.split()
    if "was restarted" in result.err:
        assert processes.keys().isdisjoint(earlier_processes)
    if result.code == 0:
        wait_until("all run", lambda: set(fleet.processes().values()) == expected, TIMEOUT_S)
