"""ssh, status and journal with stubs for ssh, systemctl and journalctl."""

import asyncio
import os
import shlex
import signal
import socket
import subprocess
import sys
from dataclasses import replace

import pytest

from kvraft.layers.fleet.model import DesiredState, Machine
from tests.layers.fleet.ctl.fakes import FakeFleet, fleetctl, serving_once
from tests.layers.fleet.fleets import write_script
from tests.support.scripted import http_response

pytestmark = pytest.mark.ci

LOCAL, REMOTE = "0682a8f2b6f04ae5", "90c1e40ca1e749ab"
# Prints how it was called, and exits with $EXIT.
STUB_SCRIPT = """#!/bin/sh
printf '%s' "${0##*/}"; printf ' %s' "$@"; echo
exit ${EXIT:-0}
"""


@pytest.fixture
def tools(tmp_path, monkeypatch):
    for name in ("ssh", "systemctl", "journalctl"):
        write_script(tmp_path / name, STUB_SCRIPT)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    return tmp_path


@pytest.fixture
def fleet():
    fleet = FakeFleet(Machine(LOCAL, "10.0.0.1"), Machine(REMOTE, "10.0.0.2"))
    fleet.run("near.service", f"MachineID={LOCAL}\n")
    fleet.run("far@1.service", f"MachineID={REMOTE}\n")
    fleet.run("everywhere.service", "Global=true\n")
    fleet.run("idle.service")
    fleet.set_desired_state("idle.service", DesiredState.INACTIVE)
    fleet.sleep(2)
    return fleet


def run(fleet, *words):
    options = ("--strict-host-key-checking=false", "--ssh-username=me")
    return fleetctl(fleet, *options, *words, environ={"FLEET_MACHINE_ID": LOCAL})


def remote_command(printed):
    """The host and the command, which follow the ssh options."""
    words = shlex.split(printed)
    return words[words.index("--") + 1 :]


def test_status_of_local_unit_runs_systemctl(tools, fleet, capfd):
    assert run(fleet, "status", "near").code == 0
    assert capfd.readouterr().out == "systemctl status -l near.service\n"


def test_status_of_remote_unit_uses_ssh_and_returns_its_exit_status(
    tools, fleet, capfd, monkeypatch
):
    monkeypatch.setenv("EXIT", "3")
    assert run(fleet, "status", "--ssh-port=2222", "far@1", "near").code == 3
    printed = capfd.readouterr().out
    assert "-l me -p 2222" in printed
    assert remote_command(printed) == ["10.0.0.2", "systemctl", "status", "-l", "far@1.service"]


def test_status_and_journal_use_api_of_connected_machine(fleet):
    fleet.statuses["near.service"] = "near.service - fine\n", 0
    assert run(fleet, "status", "near") == (0, "near.service - fine\n", "")
    assert run(fleet, "journal", "near", "-f", "--output=cat").out == "near.service 10 cat true\n"


def test_status_uses_api_advertised_by_remote_machine(fleet, tmp_path, capfd):
    remote = fleet.machines[REMOTE]
    fleet.machines[REMOTE] = replace(remote, api_url=f"unix://{tmp_path}/fleet.sock")
    lines = "far@1.service - fine\n"
    with serving_once(
        f"{tmp_path}/fleet.sock", http_response(200, lines, X_Exit_Status=3, X_Machine_Id=REMOTE)
    ) as request:
        assert run(fleet, "status", "far@1") == (3, lines, "")
        assert request.result().startswith(b"GET /kvraft/v1/units/far@1.service/status")


def test_lab_machine_is_contacted_only_from_inside_the_lab(
    tools, fleet, capfd, tmp_path, monkeypatch
):
    """Outside the lab, its address may belong to another machine."""
    remote = fleet.machines[REMOTE]
    fleet.machines[REMOTE] = replace(remote, api_url="unix:///run/kvraft-lab/fleet.sock")
    for words in (["status", "far@1"], ["journal", "far@1"], ["ssh", "far@1", "ls"]):
        result = run(fleet, *words)
        assert result.code == 1
        assert result.err.startswith(
            "10.0.0.2 is a lab host; run the command inside the lab: kvraft lab enter"
        )
        assert capfd.readouterr().out == ""
    monkeypatch.setattr("kvraft.layers.fleet.ctl.unit_output.LAB_RUN_DIR", str(tmp_path))
    assert run(fleet, "ssh", "far@1", "ls").code == 0
    assert remote_command(capfd.readouterr().out) == ["10.0.0.2", "ls"]


def test_status_and_journal_of_global_unit_cover_all_machines(tools, fleet, capfd):
    """The connected machine reports only its own unit; the other is reached over ssh."""
    fleet.connected = LOCAL
    fleet.statuses["everywhere.service"] = "here - fine\n", 0
    result = run(fleet, "status", "everywhere")
    assert (result.code, result.out.splitlines()) == (
        0,
        [
            "everywhere.service on 0682a8f2.../10.0.0.1:",
            "here - fine",
            "",
            "everywhere.service on 90c1e40c.../10.0.0.2:",
        ],
    )
    status = ["10.0.0.2", "systemctl", "status", "-l", "everywhere.service"]
    assert remote_command(capfd.readouterr().out) == status

    for flags in ([], ["--follow"]):
        result = run(fleet, "journal", "everywhere", "--output=cat", *flags)
        near, far = sorted(result.out.splitlines())
        assert (result.code, near) == (
            0,
            f"0682a8f2 | everywhere.service 10 cat {'true' if flags else 'false'}",
        )
        assert far.startswith("90c1e40c | ssh ")
        assert remote_command(far)[:3] == ["10.0.0.2", "journalctl", "--unit"]

    one = run(fleet, "journal", "--machine=0682", "everywhere")
    assert one == (0, "everywhere.service 10 short false\n", "")
    unmarked = run(fleet, "journal", "everywhere", "--output=json")
    assert unmarked.out.startswith("everywhere.service 10 json")


def test_journal_of_global_unit_continues_if_one_machine_is_unreachable(tools, fleet, monkeypatch):
    monkeypatch.setenv("EXIT", "255")
    fleet.connected = LOCAL
    fleet.statuses["everywhere.service"] = "", 0
    result = run(fleet, "journal", "everywhere")
    assert (result.code, result.out.splitlines()[0]) == (
        255,
        "0682a8f2 | everywhere.service 10 short false",
    )
    assert result.err == "Unable to SSH to remote host: everywhere.service is on that host\n"


def test_journal_of_remote_unit_uses_ssh(tools, fleet, capfd):
    assert run(fleet, "journal", "-f", "--lines", "3", "--sudo", "far@1").code == 0
    command = "sudo journalctl --unit far@1.service --no-pager -n 3 --output short -f"
    assert remote_command(capfd.readouterr().out) == ["10.0.0.2", *command.split()]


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
def test_ssh_connects_to_given_machine_or_unit(tools, fleet, capfd, words, lines):
    assert run(fleet, "ssh", "-A", *words).code == 0
    printed = capfd.readouterr().out
    assert " -A " in printed
    assert remote_command(printed) == lines


@pytest.mark.parametrize("flags", [[], ["-t"], ["--tty"]])
def test_ssh_requests_a_terminal_only_with_the_flag(tools, fleet, capfd, flags):
    assert run(fleet, "ssh", *flags, "far@1", "ls", "-t").code == 0
    printed = capfd.readouterr().out
    assert ("-t" in printed.partition(" -- ")[0].split()) == bool(flags)
    assert remote_command(printed) == ["10.0.0.2", "ls", "-t"]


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
def test_invalid_arguments_exit_with_message(fleet, words, output):
    assert run(fleet, *words) == (1, "", output + "\n")


def test_status_without_units_prints_nothing(fleet):
    assert run(fleet, "status") == (0, "", "")


def test_status_reports_unreachable_host(tools, fleet, monkeypatch):
    monkeypatch.setenv("EXIT", "255")
    result = run(fleet, "status", "far@1")
    assert result.code == 255
    assert result.err == "Unable to SSH to remote host: far@1.service is on that host\n"


def test_missing_ssh_binary_exits_127(fleet, monkeypatch):
    monkeypatch.setenv("PATH", "/nonexistent")
    result = run(fleet, "ssh", "far@1", "ls")
    assert (result.code, result.err) == (
        127,
        "ssh: no such file or directory; install it, or check PATH\n",
    )


@pytest.fixture
def forwarder(tmp_path):
    """fd-forward, and the other end of its connection."""
    path = str(tmp_path / "fleet.sock")
    words = [sys.executable, "-m", "kvraft.layers.fleet.ctl", "fd-forward", path]
    with (
        socket.create_server(path, family=socket.AF_UNIX) as listening,
        subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as forward,
        listening.accept()[0] as connection,
    ):
        yield forward, connection


def test_fd_forward_relays_stdin_and_stdout(forwarder):
    forward, connection = forwarder
    forward.stdin.write(b"question\n")
    forward.stdin.flush()
    assert connection.recv(100) == b"question\n"
    connection.sendall(b"answer")
    connection.close()
    assert forward.stdout.read() == b"answer"
    assert forward.wait() == 0


class DelayedReply(asyncio.Protocol):
    """A server that responds after a delay and, like any asyncio server, closes on EOF."""

    def connection_made(self, transport):
        self._transport = transport

    def data_received(self, data):
        asyncio.get_running_loop().call_later(0.1, self._transport.write, b"answer to " + data)


@pytest.mark.asyncio
async def test_fd_forward_waits_for_response_after_stdin_closes(tmp_path):
    path = str(tmp_path / "fleet.sock")
    words = [sys.executable, "-m", "kvraft.layers.fleet.ctl", "fd-forward", path]
    async with await asyncio.get_running_loop().create_unix_server(DelayedReply, path):
        pipe = asyncio.subprocess.PIPE
        forward = await asyncio.create_subprocess_exec(*words, stdin=pipe, stdout=pipe)
        assert await forward.communicate(b"question") == (b"answer to question", None)
    assert forward.returncode == 0


def test_fd_forward_delivers_response_when_both_sides_close(forwarder):
    forward, connection = forwarder
    forward.send_signal(signal.SIGSTOP)  # so that it sees both EOFs at once
    connection.sendall(b"answer")
    connection.close()
    forward.stdin.close()
    forward.send_signal(signal.SIGCONT)
    assert forward.stdout.read() == b"answer"
    assert forward.wait() == 0


def test_fd_forward_reports_missing_socket(fleet, tmp_path):
    path = f"{tmp_path}/nosuch.sock"
    reason = f"dial unix {path}: connect: no such file or directory"
    assert run(fleet, "fd-forward", path) == (0, "", f"Failed dialing remote address: {reason}\n")
