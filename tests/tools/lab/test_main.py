"""The arguments of `kvraft lab`, its cloud-configs, and the commands of its hosts."""

import os
import signal
import subprocess

import pytest

from kvraft.layers.cloudinit.main import validate
from kvraft.tools.lab import control, main, plan, programs


def test_command_defaults_to_up_and_unknown_command_is_rejected(tmp_path, capsys):
    document = tmp_path / "user-data"
    document.touch()
    assert main.parse([]).command == "up"
    assert main.parse(["--workers", "1"]).workers == 1
    assert main.parse([str(document)]).document == str(document)
    assert main.parse(["logs"]).command == "logs"
    with pytest.raises(SystemExit):
        main.parse(["log"])
    assert "invalid choice: 'log'" in capsys.readouterr().err


def test_unrecognized_cloud_config_key_is_reported(tmp_path, capsys):
    document = tmp_path / "cloud-config.yml"
    document.write_text("#cloud-config\ncoreos:\n  etcd2:\n    nam: a\n")
    assert main._read_cloud_config(str(document)).startswith("#cloud-config")
    output = capsys.readouterr().err
    assert output == f'{document}:\nline 4: warning: unrecognized key "nam"\n'


@pytest.mark.ci
@pytest.mark.linux
def test_down_returns_although_the_exited_lab_is_not_reaped(monkeypatch):
    argv = ["sh", "-c", "sleep 600 & echo $!; wait"]
    with subprocess.Popen(argv, stdout=subprocess.PIPE) as parent:
        supervisor = int(parent.stdout.readline())

        def request(name, command):
            if command == control.DOWN:
                os.kill(supervisor, signal.SIGKILL)
            return {"supervisor": supervisor}

        monkeypatch.setattr(control, "request", request)
        control.stop_lab("lab")
        assert parent.poll() is not None


# --- The hosts of a lab and their documents -------------------------------------------------------


def test_hosts_get_names_addresses_and_valid_cloud_configs():
    hosts = plan.hosts("10.0.0", 2, 1)
    assert [host[:2] for host in hosts] == [
        ("central1", "10.0.0.101"),
        ("central2", "10.0.0.102"),
        ("worker1", "10.0.0.103"),
    ]
    assert [host.is_central for host in hosts] == [True, True, False]
    assert "role=central" in hosts[0].document
    assert "role=worker" in hosts[2].document
    assert "proxy: observe" in hosts[2].document
    assert not [found for host in hosts for found in validate(host.document)]


def test_user_cloud_configs_replace_the_defaults():
    both = plan.hosts("10.0.0", 1, 1, "a")
    assert [host.document for host in both] == ["a", "a"]
    assert [host.document for host in plan.hosts("10.0.0", 1, 1, "a", "b")] == ["a", "b"]


def test_public_discovery_url_is_replaced_in_cloud_config():
    text = "discovery: https://discovery.etcd.io/<token>\nother: https://discovery.etcd.iox/a"
    assert plan.with_discovery_url(text, "http://here/1") == (
        "discovery: http://here/1\nother: https://discovery.etcd.iox/a"
    )


# --- Programs of a lab's hosts that are shell scripts ---------------------------------------------


@pytest.mark.ci
def test_sudo_runs_its_arguments(tmp_path, monkeypatch):
    monkeypatch.setattr(programs, "BIN_DIR", str(tmp_path))
    programs.install({})
    sudo = tmp_path / "sudo"
    for argv in (
        ["printf", "%s|", "-u", "a b"],
        ["-E", "-u", "core", "--", "printf", "%s|", "-u", "a b"],
        ["-n", "--user", "root", "A=a b", "sh", "-c", 'printf "%s|" -u "$A"'],
    ):
        assert subprocess.check_output((sudo, *argv), text=True) == "-u|a b|"
