"""A socket that leads through another host, with a stand-in for ssh."""

import os
import socket

import pytest

from kvraft.layers.fleet.ctl.ssh import SshError, SshOptions
from kvraft.layers.fleet.ctl.tunnel import Tunnel
from tests.layers.fleet.ctl.fakes import run, serving_once
from tests.support.scripted import answer

# Forwards a socket as -L has it, then runs its last word as the host would.
STAND_IN = """#!/bin/sh
while [ $# -gt 1 ]; do
    if [ "$1" = -L ]; then ln -s "${2#*:}" "${2%%:*}"; fi
    shift
done
exec sh -c "$1"
"""


@pytest.fixture
def ssh(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    monkeypatch.setenv("HOME", str(tmp_path))
    program = tmp_path / "ssh"
    program.write_text(STAND_IN)
    program.chmod(0o755)
    return program


def test_a_socket_that_leads_there(ssh, tmp_path):
    path = f"{tmp_path}/fleet.sock"
    with socket.create_server(path, family=socket.AF_UNIX) as listening:
        tunnel = Tunnel(SshOptions(tunnel="gate"), path)
        with socket.socket(socket.AF_UNIX) as connection:
            connection.connect(tunnel.address)
            listening.accept()[0].close()
        tunnel.close()
    assert not os.path.lexists(tunnel.address)


def test_a_port_that_leads_there(ssh, capfd):
    ssh.write_text('#!/bin/sh\necho "$@" >&2\necho\nexec cat\n')
    tunnel = Tunnel(SshOptions(tunnel="gate"), "10.0.0.1:2379", tcp=True)
    tunnel.close()
    assert tunnel.address.startswith("127.0.0.1:")
    assert f" -L {tunnel.address}:10.0.0.1:2379 -- gate " in capfd.readouterr().err


def test_no_connection(ssh):
    ssh.write_text("#!/bin/sh\nexit 255\n")
    with pytest.raises(SshError, match="no connection to gate"):
        Tunnel(SshOptions(tunnel="gate"), "/run/fleet.sock")


def test_a_fleet_behind_a_tunnel(ssh, tmp_path):
    reply = answer(200, {"machines": [{"id": "0682a8f2"}]})
    path = f"{tmp_path}/fleet.sock"
    words = ("--tunnel=gate", f"--endpoint=unix://{path}", "list-machines", "--no-legend")
    with serving_once(path, reply):
        assert run(*words, environ={"HOME": str(tmp_path)}) == (0, "0682a8f2...\t-\t-\n", "")


def test_no_tunnel(ssh):
    ssh.write_text("#!/bin/sh\nexit 255\n")
    reason = "failed initializing SSH client: no connection to gate"
    said = f"Unable to initialize client: {reason}\n"
    assert run("--tunnel=gate", "list-machines") == (1, "", said)
