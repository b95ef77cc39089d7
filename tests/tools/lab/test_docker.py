"""The parts of the stand-in for docker that need no network."""

import json
import os

import pytest

from kvraft.errors import CallerError
from kvraft.tools.lab import docker
from kvraft.tools.lab.docker import Container


@pytest.fixture(autouse=True)
def directory(tmp_path, monkeypatch):
    monkeypatch.setattr(docker, "STATE_DIR", str(tmp_path))
    docker.save_container(
        Container(
            "web", "a" * 64, "nginx", ["nginx", "-g"], 2.0, "10.1.5.2", os.getpid(), ((80, 8),)
        )
    )
    docker.save_container(Container("old", "b" * 64, "redis", [], 1.0, "10.1.5.3", exit_code=3))


def test_ps_lists_exited_containers_only_on_request(capsys):
    docker.ps([])
    header, line = capsys.readouterr().out.splitlines()
    assert header.split("  ")[0] == "CONTAINER ID"
    assert line.split() == ["a" * 12, "nginx", '"nginx', '-g"', "Up", "0.0.0.0:80->8/tcp", "web"]
    docker.ps(["-a"])
    assert "Exited (3)" in capsys.readouterr().out


def test_inspect_prints_json_or_the_given_format(capsys):
    docker.inspect(
        ["--format", "{{ .NetworkSettings.IPAddress }} {{.State.Running}}", "web", "bbb"]
    )
    assert capsys.readouterr().out == "10.1.5.2 true\n10.1.5.3 false\n"
    docker.inspect(["web"])
    assert json.loads(capsys.readouterr().out)[0]["Config"]["Image"] == "nginx"


def test_pull_defaults_to_latest_and_reports_an_up_to_date_image(capsys):
    docker.pull(["busybox"])
    docker.pull(["busybox:1"])
    assert capsys.readouterr().out == (
        "Using default tag: latest\nStatus: Image is up to date for busybox:latest\n"
        "Status: Image is up to date for busybox:1\n"
    )


@pytest.mark.ci
def test_kill_rejects_missing_container_and_rm_rejects_running_one():
    with pytest.raises(CallerError, match="Cannot kill container: No such container: no"):
        docker.kill(["no"])
    with pytest.raises(CallerError, match="the container is running"):
        docker.rm(["web"])
    docker.rm(["old"])
    assert [each.name for each in docker.list_containers()] == ["web"]


@pytest.mark.parametrize(
    ("text", "ports"), [("80", (80, 80)), ("81:80", (81, 80)), ("127.0.0.1:81:80/tcp", (81, 80))]
)
def test_port_mapping_is_parsed(text, ports):
    assert docker._parse_port_mapping(text) == ports


def test_options_after_the_image_belong_to_the_command(monkeypatch):
    """Options for docker are ignored, and options after the image belong to the command."""
    seen = []

    def connect(container):
        seen.append(container)
        return container

    async def supervise(_container, _environ):
        return 0

    monkeypatch.setattr(docker, "connect_container", connect)
    monkeypatch.setattr(docker, "_supervise", supervise)
    options = "--privileged -it -h name -v /a:/b:ro --name a -p 80:80"
    assert docker.run([*options.split(), "busybox", "ls", "-it", "--rm"]) == 0
    assert (seen[0].name, seen[0].command) == ("a", ["ls", "-it", "--rm"])
