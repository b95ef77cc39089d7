"""ssh command lines, tunnels, and the lookup of a machine from an argument."""

import os
import shlex
import socket

import pytest

from kvraft.layers.fleet.ctl import ssh
from kvraft.layers.fleet.ctl.ssh import SshError, SshOptions
from kvraft.layers.fleet.ctl.tunnel import Tunnel
from kvraft.layers.fleet.model import Machine
from kvraft.layers.fleet.unit_file import parse
from tests.layers.fleet.ctl.fakes import run, serving_once
from tests.layers.fleet.fleets import a_fleet, a_unit, write_script
from tests.support.scripted import http_response

ACCESS = SshOptions(known_hosts="/home/me/.fleetctl/known_hosts")
STRICT = [
    *("-o", "ConnectTimeout=10", "-o", "StrictHostKeyChecking=ask"),
    *("-o", 'UserKnownHostsFile="/home/me/.fleetctl/known_hosts"'),
]


FLEET = a_fleet(
    Machine("90c1e40c", "10.0.0.2"),
    Machine("72bda158", "10.0.0.1"),
    Machine("72ff"),
    a_unit("web@1.service", target="90c1e40c"),
    a_unit("lost.service", target="gone"),
    a_unit("idle.service"),
    a_unit("90c1.service", target="72bda158"),
    a_unit("everywhere.service", parse("[X-Fleet]\nGlobal=true\n")),
)


def test_ssh_command_includes_port_agent_forwarding_and_remote_command():
    assert ssh.command(ACCESS, "10.0.0.2", ["docker", "ps"], port=2222, forward_agent=True) == [
        *("ssh", "-l", "core", "-p", "2222", *STRICT, "-A", "--", "10.0.0.2", "docker", "ps")
    ]


def test_non_strict_mode_disables_host_key_checking():
    argv = ssh.command(SshOptions(username="me", strict=False, timeout_s=0.2), "10.0.0.2")
    settings = ["ConnectTimeout=1", "StrictHostKeyChecking=no", 'UserKnownHostsFile="/dev/null"']
    options = [word for each in (*settings, "LogLevel=ERROR") for word in ("-o", each)]
    assert argv == ["ssh", "-l", "me", "-p", "22", *options, "--", "10.0.0.2"]


def test_address_cannot_inject_ssh_options():
    argv = ssh.command(ACCESS, "-oProxyCommand=reboot", ["-x"])
    assert argv[-3:] == ["--", "-oProxyCommand=reboot", "-x"]


def test_tunnel_adds_proxy_command():
    argv = ssh.command(ACCESS._replace(tunnel="gate:2200"), "10.0.0.2")
    through = next(word for word in argv if word.startswith("ProxyCommand="))
    assert shlex.split(through.partition("=")[2]) == [
        *("ssh", "-l", "core", "-p", "2200", *STRICT, "-W", "[%h]:%p", "--", "gate")
    ]


@pytest.mark.parametrize(
    ("tunnel", "host", "port"),
    [
        ("gate", "gate", "22"),
        ("gate:22", "gate", "22"),
        ("10.0.0.1:2200", "10.0.0.1", "2200"),
        ("[fe80::1]:2200", "fe80::1", "2200"),
        ("[fe80::1]", "fe80::1", "22"),
        ("fe80::1", "fe80::1", "22"),
    ],
)
def test_tunnel_address_is_split_into_host_and_port(tunnel, host, port):
    argv = ssh.forward(ACCESS._replace(tunnel=tunnel), "/tmp/x/sock", "/run/fleet.sock")
    assert argv[3:5] == ["-p", port]
    assert argv[-5:] == ["-L", "/tmp/x/sock:/run/fleet.sock", "--", host, "echo; exec cat"]


@pytest.mark.parametrize("tunnel", [":22", "gate:ssh", "gate:"])
def test_invalid_tunnel_address_is_rejected(tunnel):
    with pytest.raises(SshError, match="expected HOST or HOST:PORT"):
        ssh.forward(ACCESS._replace(tunnel=tunnel), "/tmp/x/sock", "/run/fleet.sock")


@pytest.mark.parametrize(
    ("lookup", "word", "found"),
    [
        (ssh.machine_by_id, "90", "90c1e40c"),
        (ssh.machine_by_id, "72", "found more than one machine"),
        (ssh.machine_by_id, "zz", "machine does not exist"),
        (ssh.machine_of_unit, "web@1", "90c1e40c"),
        (ssh.machine_of_unit, "nosuch", "unit does not exist"),
        (ssh.machine_of_unit, "idle", "unit idle.service is not scheduled to a machine"),
        (ssh.machine_of_unit, "lost", "unit lost.service is not scheduled to a machine"),
        (ssh.machine_of_unit, "everywhere", "global units unsupported"),
        (ssh.machine_or_unit, "web@1", "90c1e40c"),
        (ssh.machine_or_unit, "72b", "72bda158"),
        (
            ssh.machine_or_unit,
            "90c1",
            "90c1 is both a machine and a unit; use --machine or --unit",
        ),
        (ssh.machine_or_unit, "72", "could not find matching unit or machine"),
        (ssh.machine_or_unit, "everywhere", "could not find matching unit or machine"),
    ],
)
def test_argument_resolves_to_machine_or_raises_error(lookup, word, found):
    try:
        result = lookup(FLEET, word).id
    except SshError as error:
        result = str(error)
    assert result == found


# --- Tunnels, with a stub for ssh -----------------------------------------------------------------


# Forwards a socket like `ssh -L`, then runs its last argument as the remote command.
STUB_SCRIPT = """#!/bin/sh
while [ $# -gt 1 ]; do
    if [ "$1" = -L ]; then ln -s "${2#*:}" "${2%%:*}"; fi
    shift
done
exec sh -c "$1"
"""


@pytest.fixture
def fake_ssh(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    monkeypatch.setenv("HOME", str(tmp_path))
    program = tmp_path / "ssh"
    write_script(program, STUB_SCRIPT)
    return program


@pytest.mark.ci
def test_tunnel_forwards_unix_socket(fake_ssh, tmp_path):
    path = f"{tmp_path}/fleet.sock"
    with socket.create_server(path, family=socket.AF_UNIX) as listening:
        tunnel = Tunnel(SshOptions(tunnel="gate"), path)
        with socket.socket(socket.AF_UNIX) as connection:
            connection.connect(tunnel.address)
            listening.accept()[0].close()
        tunnel.close()
    assert not os.path.lexists(tunnel.address)


@pytest.mark.ci
def test_tunnel_forwards_tcp_port(fake_ssh, capfd):
    fake_ssh.write_text('#!/bin/sh\necho "$@" >&2\necho\nexec cat\n')
    tunnel = Tunnel(SshOptions(tunnel="gate"), "10.0.0.1:2379", tcp=True)
    tunnel.close()
    assert tunnel.address.startswith("127.0.0.1:")
    assert f" -L {tunnel.address}:10.0.0.1:2379 -- gate " in capfd.readouterr().err


@pytest.mark.ci
def test_tunnel_removes_its_port_from_a_shared_connection(fake_ssh, tmp_path, capfd):
    fake_ssh.write_text(
        '#!/bin/sh\necho "$@" >>~/calls\n'
        'case "$*" in *cancel*) echo "No ControlPath" >&2; exit 255; esac\necho\nexec cat\n'
    )
    tunnel = Tunnel(SshOptions(tunnel="gate"), "10.0.0.1:2379", tcp=True)
    tunnel.close()
    opened, cancelled = (tmp_path / "calls").read_text().splitlines()
    assert cancelled.endswith(f" -O cancel -L {tunnel.address}:10.0.0.1:2379 -- gate")
    # A shared connection must stay usable, because it may save the user a login.
    assert "Control" not in opened
    assert capfd.readouterr() == ("", "")


@pytest.mark.ci
def test_fleetctl_connects_through_tunnel(fake_ssh, tmp_path):
    reply = http_response(200, {"machines": [{"id": "0682a8f2"}]})
    path = f"{tmp_path}/fleet.sock"
    words = ("--tunnel=gate", f"--endpoint=unix://{path}", "list-machines", "--no-legend")
    with serving_once(path, reply):
        assert run(*words, environ={"HOME": str(tmp_path)}) == (0, "0682a8f2...\t-\t-\n", "")


@pytest.mark.ci
def test_failed_tunnel_reports_error(fake_ssh):
    fake_ssh.write_text("#!/bin/sh\nexit 255\n")
    reason = "failed initializing SSH client: cannot connect to gate"
    output = f"Unable to initialize client: {reason}\n"
    assert run("--tunnel=gate", "list-machines") == (1, "", output)
