"""ssh, status and journal with stand-ins for ssh and the tools of systemd."""

import asyncio
import os
import shlex
import signal
import socket
import subprocess
import sys
from dataclasses import replace

import pytest

from kvraft.layers.fleet.ctl.driver import UnitStatus
from kvraft.layers.fleet.model import DesiredState, Machine
from tests.layers.fleet.ctl.fakes import FakeFleet, fleetctl, serving_once
from tests.layers.fleet.fleets import write_script
from tests.support.scripted import http_response

pytestmark = pytest.mark.ci

HERE, THERE = "0682a8f2b6f04ae5", "90c1e40ca1e749ab"
# Prints how it was called, and exits with $EXIT.
STAND_IN = """#!/bin/sh
printf '%s' "${0##*/}"; printf ' %s' "$@"; echo
exit ${EXIT:-0}
"""


@pytest.fixture
def tools(tmp_path, monkeypatch):
    for name in ("ssh", "systemctl", "journalctl"):
        write_script(tmp_path / name, STAND_IN)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    return tmp_path


@pytest.fixture
def fleet():
    fleet = FakeFleet(Machine(HERE, "10.0.0.1"), Machine(THERE, "10.0.0.2"))
    fleet.run("near.service", f"MachineID={HERE}\n")
    fleet.run("far@1.service", f"MachineID={THERE}\n")
    fleet.run("everywhere.service", "Global=true\n")
    fleet.run("idle.service")
    fleet.set_desired_state("idle.service", DesiredState.INACTIVE)
    fleet.sleep(2)
    return fleet


def run(fleet, *words):
    options = ("--strict-host-key-checking=false", "--ssh-username=me")
    return fleetctl(fleet, *options, *words, environ={"FLEET_MACHINE_ID": HERE})


def last_words(printed):
    """The words for the host, after all options."""
    words = shlex.split(printed)
    return words[words.index("--") + 1 :]


def test_status_here(tools, fleet, capfd):
    assert run(fleet, "status", "near").code == 0
    assert capfd.readouterr().out == "systemctl status -l near.service\n"


def test_status_there_and_its_exit_status(tools, fleet, capfd, monkeypatch):
    monkeypatch.setenv("EXIT", "3")
    assert run(fleet, "status", "--ssh-port=2222", "far@1", "near").code == 3
    printed = capfd.readouterr().out
    assert "-l me -p 2222" in printed
    assert last_words(printed) == ["10.0.0.2", "systemctl", "status", "-l", "far@1.service"]


def test_the_machine_that_is_asked_tells_itself(fleet):
    fleet.statuses["near.service"] = UnitStatus("near.service - fine\n", 0)
    assert run(fleet, "status", "near") == (0, "near.service - fine\n", "")
    assert run(fleet, "journal", "near", "-f", "--output=cat").out == "near.service 10 cat true\n"


def test_the_fleetd_of_the_machine_tells(fleet, tmp_path, capfd):
    there = fleet.machines[THERE]
    fleet.machines[THERE] = replace(there, api_url=f"unix://{tmp_path}/fleet.sock")
    lines = "far@1.service - fine\n"
    with serving_once(
        f"{tmp_path}/fleet.sock", http_response(200, lines, X_Exit_Status=3)
    ) as request:
        assert run(fleet, "status", "far@1") == (3, lines, "")
        assert request.result().startswith(b"GET /kvraft/v1/units/far@1.service/status")


def test_a_machine_of_a_lab_is_called_from_there_only(tools, fleet, capfd):
    """Elsewhere another machine may have its address."""
    there = fleet.machines[THERE]
    fleet.machines[THERE] = replace(there, api_url="unix:///run/kvraft-lab/fleet.sock")
    for words in (["status", "far@1"], ["journal", "far@1"], ["ssh", "far@1", "ls"]):
        ran = run(fleet, *words)
        assert ran.code == 1
        assert ran.err.startswith(
            "10.0.0.2 is a lab host; run the command inside the lab: kvraft lab enter"
        )
        assert capfd.readouterr().out == ""
    environ = {"FLEET_MACHINE_ID": HERE, "KVRAFT_LAB_ROOT": ""}
    assert fleetctl(fleet, "ssh", "far@1", "ls", environ=environ).code == 0
    assert last_words(capfd.readouterr().out) == ["10.0.0.2", "ls"]


def test_a_global_unit_on_all_machines(tools, fleet, capfd):
    """The machine that is asked tells of itself only, and ssh leads to the other."""
    fleet.statuses["everywhere.service"] = UnitStatus("here - fine\n", 0, HERE)
    ran = run(fleet, "status", "everywhere")
    assert (ran.code, ran.out.splitlines()) == (
        0,
        [
            "everywhere.service on 0682a8f2.../10.0.0.1:",
            "here - fine",
            "",
            "everywhere.service on 90c1e40c.../10.0.0.2:",
        ],
    )
    status = ["10.0.0.2", "systemctl", "status", "-l", "everywhere.service"]
    assert last_words(capfd.readouterr().out) == status

    for flags in ([], ["--follow"]):
        ran = run(fleet, "journal", "everywhere", "--output=cat", *flags)
        near, far = sorted(ran.out.splitlines())
        assert (ran.code, near) == (
            0,
            f"0682a8f2 | everywhere.service 10 cat {'true' if flags else 'false'}",
        )
        assert far.startswith("90c1e40c | ssh ")
        assert last_words(far)[:3] == ["10.0.0.2", "journalctl", "--unit"]

    one = run(fleet, "journal", "--machine=0682", "everywhere")
    assert one == (0, "everywhere.service 10 short false\n", "")
    unmarked = run(fleet, "journal", "everywhere", "--output=json")
    assert unmarked.out.startswith("everywhere.service 10 json")


def test_one_machine_of_several_that_cannot_be_read(tools, fleet, monkeypatch):
    monkeypatch.setenv("EXIT", "255")
    fleet.statuses["everywhere.service"] = UnitStatus("", 0, HERE)
    ran = run(fleet, "journal", "everywhere")
    assert (ran.code, ran.out.splitlines()[0]) == (
        255,
        "0682a8f2 | everywhere.service 10 short false",
    )
    assert ran.err == "Unable to SSH to remote host: everywhere.service is on that host\n"


def test_journal_there(tools, fleet, capfd):
    assert run(fleet, "journal", "-f", "--lines", "3", "--sudo", "far@1").code == 0
    command = "sudo journalctl --unit far@1.service --no-pager -n 3 --output short -f"
    assert last_words(capfd.readouterr().out) == ["10.0.0.2", *command.split()]


@pytest.mark.parametrize(
    ("words", "lines"),
    [
        (["far@1", "docker", "ps", "-a"], ["10.0.0.2", "docker", "ps", "-a"]),
        (["90c1", "--", "ls", "-d", "/etc"], ["10.0.0.2", "ls", "-d", "/etc"]),
        (["--machine=06", "hostname"], ["10.0.0.1", "hostname"]),
        (["--unit", "near", "hostname"], ["10.0.0.1", "hostname"]),
        (["far@1"], ["10.0.0.2"]),
    ],
)
def test_ssh(tools, fleet, capfd, words, lines):
    assert run(fleet, "ssh", "-A", *words).code == 0
    printed = capfd.readouterr().out
    assert " -A " in printed
    assert last_words(printed) == lines


@pytest.mark.parametrize(
    ("words", "output"),
    [
        (["status", "nosuch"], "Unit nosuch.service does not exist."),
        (["status", "idle"], "Unit idle.service does not appear to be loaded."),
        (["status", "--machine=90", "near"], "near.service is not on 90c1e40c."),
        (["status", "--machine=zz", "everywhere"], "zz: machine does not exist"),
        (["journal"], "One unit file must be provided."),
        (["journal", "nosuch"], "Unit nosuch.service does not exist."),
        (["journal", "idle"], "Unit idle.service does not appear to be running."),
        (["ssh"], "Unable to proceed: one machine or unit must be provided"),
        (["ssh", "zzz", "ls"], "Unable to proceed: could not find matching unit or machine"),
        (["ssh", "--unit=nosuch", "ls"], "Unable to proceed: unit does not exist"),
        (["ssh", "--machine=zz", "ls"], "Unable to proceed: machine does not exist"),
        (
            ["ssh", "--machine=9", "--unit=near"],
            "Both machine and unit flags provided, please specify only one.",
        ),
        (["fd-forward"], "Provide a single argument"),
    ],
)
def test_invalid_arguments(fleet, words, output):
    assert run(fleet, *words) == (1, "", output + "\n")


def test_no_units_no_status(fleet):
    assert run(fleet, "status") == (0, "", "")


def test_a_host_that_is_not_reached(tools, fleet, monkeypatch):
    monkeypatch.setenv("EXIT", "255")
    ran = run(fleet, "status", "far@1")
    assert ran.code == 255
    assert ran.err == "Unable to SSH to remote host: far@1.service is on that host\n"


def test_no_ssh(fleet, monkeypatch):
    monkeypatch.setenv("PATH", "/nonexistent")
    ran = run(fleet, "ssh", "far@1", "ls")
    assert (ran.code, ran.err) == (
        127,
        "ssh: no such file or directory; install it, or check PATH\n",
    )


@pytest.fixture
def joined(tmp_path):
    """fd-forward, and the other end of its connection."""
    path = str(tmp_path / "fleet.sock")
    words = [sys.executable, "-m", "kvraft.layers.fleet.ctl", "fd-forward", path]
    with (
        socket.create_server(path, family=socket.AF_UNIX) as listening,
        subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as forward,
        listening.accept()[0] as connection,
    ):
        yield forward, connection


def test_joined_with_a_socket(joined):
    forward, connection = joined
    forward.stdin.write(b"question\n")
    forward.stdin.flush()
    assert connection.recv(100) == b"question\n"
    connection.sendall(b"answer")
    connection.close()
    assert forward.stdout.read() == b"answer"
    assert forward.wait() == 0


class Impatient(asyncio.Protocol):
    """A server that does not answer a client that has hung up, as those of asyncio."""

    def connection_made(self, transport):
        self._transport = transport

    def data_received(self, data):
        asyncio.get_running_loop().call_later(0.1, self._transport.write, b"answer to " + data)


@pytest.mark.asyncio
async def test_input_that_ends_with_the_request_gets_its_response(tmp_path):
    path = str(tmp_path / "fleet.sock")
    words = [sys.executable, "-m", "kvraft.layers.fleet.ctl", "fd-forward", path]
    async with await asyncio.get_running_loop().create_unix_server(Impatient, path):
        pipe = asyncio.subprocess.PIPE
        forward = await asyncio.create_subprocess_exec(*words, stdin=pipe, stdout=pipe)
        assert await forward.communicate(b"question") == (b"answer to question", None)
    assert forward.returncode == 0


def test_input_that_ends_after_the_response(joined):
    forward, connection = joined
    forward.send_signal(signal.SIGSTOP)  # so that both ends are there when it looks
    connection.sendall(b"answer")
    connection.close()
    forward.stdin.close()
    forward.send_signal(signal.SIGCONT)
    assert forward.stdout.read() == b"answer"
    assert forward.wait() == 0


def test_no_process_to_join(fleet, tmp_path):
    path = f"{tmp_path}/nosuch.sock"
    reason = f"dial unix {path}: connect: no such file or directory"
    assert run(fleet, "fd-forward", path) == (0, "", f"Failed dialing remote address: {reason}\n")
