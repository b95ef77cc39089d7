"""A real lab of one host."""

import os
import re
import signal
import socket
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

import pytest

from kvraft.errors import CallerError
from kvraft.tools.lab import control, isolation
from tests.support import unprivileged

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

# A unit survives a restart of fleetd, but not a stop.
RESTART_FLEET = r"""
cd /run
export FLEETCTL_REQUEST_TIMEOUT=30
printf '[Service]\nExecStart=/bin/sleep 1000\n' >u@.service
fleetctl start u@1 >/dev/null 2>&1
until systemctl status u@1 | grep -o 'Main PID: [0-9]*' >pid; do sleep 0.1; done
systemctl restart fleet
until fleetctl start u@2 >/dev/null 2>&1; do sleep 0.1; done
systemctl status u@1 | grep -o 'Main PID: [0-9]*' | cmp - pid && echo same
systemctl stop fleet
systemctl is-active u@1 || true
"""


class Lab:
    """One lab with a name of its own."""

    def __init__(self, environ, python):
        self.name = f"test-{os.getpid()}"
        self.environ = environ
        self.python = python

    def argv(self, command, *argv):
        return [*self.python, "-m", "kvraft", "lab", command, "--name", self.name, *argv]

    def run(self, command, *argv):
        done = subprocess.run(
            self.argv(command, *argv),
            env=self.environ,
            capture_output=True,
            text=True,
            check=False,
        )
        return done.stdout + done.stderr

    def is_gone(self):
        """Wait until the lab has ended."""
        while True:
            try:
                control.request(self.name, "status")
            except control.NoLab:
                return True
            time.sleep(0.05)


def is_served(address, user):
    """Whether the store at an address responds to a user of this machine."""
    before = os.geteuid()
    os.seteuid(user)
    try:
        client = socket.socket()
    finally:
        os.seteuid(before)
    with client, suppress(ConnectionResetError):
        client.connect(address)
        client.sendall(b"GET /version HTTP/1.0\r\n\r\n")
        return b" 200 " in client.recv(100)
    return False


def traces_of(home):
    """Processes with this home directory."""
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            if f"HOME={home}".encode() in (process / "environ").read_bytes().split(b"\0"):
                found.append((process / "cmdline").read_text())
    return found


@pytest.fixture
def lab(request, tmp_path):
    environ = {**os.environ, "HOME": str(tmp_path)}  # by which its processes are found
    python = (sys.executable,)
    try:
        isolation.supervisor_command()
    except CallerError:
        pytest.skip("no namespaces are allowed here")
    if getattr(request, "param", "") == "ordinary user":
        if not unprivileged.prefix():
            pytest.skip(unprivileged.UNAVAILABLE)
        if not unprivileged.has_namespaces():
            pytest.skip("ordinary users have no namespaces here")
        python = (*unprivileged.prefix(), sys.executable)
    yield Lab(environ, python)
    deadline_s = time.monotonic() + 60
    while (left := traces_of(tmp_path)) and time.monotonic() < deadline_s:
        time.sleep(0.1)
    assert not left


@pytest.mark.parametrize("lab", ["caller", "ordinary user"], indirect=True)
def test_lab_starts_runs_commands_on_a_host_and_stops(lab):
    shown = lab.run("up", "--central", "1", "--workers", "0")
    assert "central1  172.17.8.101  ready" in shown, shown
    assert "is already running" in lab.run("up")
    owner = os.getuid() or (0 if lab.python == (sys.executable,) else unprivileged.NOBODY)
    outside = ("127.0.0.1", int(re.findall(r"127\.0\.0\.1:(\d+)", shown)[0]))
    assert is_served(outside, owner)
    if os.getuid() == 0:
        assert is_served(outside, 0)
        assert not is_served(outside, 65533), "another user could run programs as the owner"
    assert lab.run("enter", "central1", "etcdctl", "set", "/a", "1") == "1\n"
    address = re.findall(r"\S+\.101", shown)[0]
    there = lab.run("enter", "central1", "ssh", f"core@{address}", "etcdctl get /a; exit 3")
    assert there == "1\n"
    at_bridge = ("etcdctl", "--no-sync", "--endpoints", "http://172.17.0.1:2379", "get", "/a")
    assert lab.run("enter", "central1", "timeout", "20", *at_bridge) == "1\n"
    edit = "sudo sed -i s/role=central/role=edited/ /usr/share/oem/cloud-config.yml"
    assert lab.run("enter", "central1", "sh", "-c", edit) == ""
    # The commands on a stored disk may lack the host's addresses.
    edit = "sed -i /COREOS_P/d $(command -v coreos-cloudinit)"
    assert lab.run("enter", "central1", "sh", "-c", edit) == ""
    lab.run("kill", "central1")
    assert "off" in lab.run("status")
    assert "central1 is off" in lab.run("enter", "central1", "true")
    assert lab.run("start", "central1") == ""
    assert lab.run("enter", "central1", "etcdctl", "get", "/a") == "1\n", "its disk is still there"
    assert "role=edited" in lab.run("enter", "central1", "fleetctl", "list-machines")
    assert f"={address}" in lab.run("enter", "central1", "systemctl", "cat", "fleet.service")
    assert lab.run("enter", "central1", "sh", "-ec", RESTART_FLEET) == "same\ninactive\n"
    assert "systemctl start etcd2.service" in lab.run("logs")
    assert "choose one of central1" in lab.run("kill", "central2")
    assert lab.run("down") == ""
    assert "no lab" in lab.run("status")


def test_cloud_config_applied_on_a_bare_host_has_its_address(lab, tmp_path):
    bare = tmp_path / "bare.yml"
    bare.write_text("#cloud-config\n")
    shown = lab.run("up", "--central", "1", "--workers", "0", str(bare))
    script = """cd; printf '#cloud-config\\nhostname: at-$private_ipv4\\n' >later.yml
        sudo coreos-cloudinit --dry-run --from-file later.yml"""
    steps = lab.run("enter", "central1", "sh", "-c", script)
    assert lab.run("down") == ""
    assert "at-" + re.findall(r"\S+\.101", shown)[0] in steps


def test_killed_supervisor_leaves_no_processes(lab):
    lab.run("up", "--central", "1", "--workers", "0")
    os.kill(control.request(lab.name, "status")["supervisor"], signal.SIGKILL)
    assert lab.is_gone()


def test_interrupted_start_leaves_no_processes(lab, tmp_path):
    with subprocess.Popen(lab.argv("up"), env=lab.environ, stderr=subprocess.PIPE) as starting:
        while not any("kvraft.tools.lab.supervisor" in trace for trace in traces_of(tmp_path)):
            time.sleep(0.05)
        starting.send_signal(signal.SIGINT)
    assert starting.returncode == 130


def test_invalid_cloud_config_starts_no_lab(lab, tmp_path):
    document = tmp_path / "cloud-config.yml"
    document.write_text("#cloud-config\ncoreos:\n  units:\n    - name: a\n      command: launch\n")
    assert "line 5: error: invalid value launch" in lab.run("up", str(document))
    assert "no lab" in lab.run("status")


def test_control_socket_of_another_user_is_rejected():
    """Its responses could make `enter` run the other user's programs."""
    name = f"test-{os.getpid()}"
    with control.bind_socket(name) as listening, pytest.MonkeyPatch.context() as patch:
        listening.listen()
        patch.setattr(control, "peer_credentials", lambda _: (os.getpid(), os.getuid() + 1))
        with pytest.raises(CallerError, match=f"the lab name {name} is in use by user"):
            control.request(name, "enter", "central1")
