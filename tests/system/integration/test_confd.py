"""kvraft-confd as a process: files track the store, even when a member fails."""

import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

import pytest

from jepsen_like.cluster.members import wait_until
from kvraft import DidNotHappen, OutcomeUnknown, SyncClient
from tests.system.integration.conftest import StartCluster

CONFD: Final = (sys.executable, "-m", "kvraft.layers.confd")
UPSTREAM: Final = """\
upstream sinatra {
{{range getvs "/sinatra/*/host"}}  server {{.}};
{{end}}}
"""

type Start = Callable[..., subprocess.Popen[str]]


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Start]:
    """Starts kvraft-confd with one resource that has these settings."""
    started: list[subprocess.Popen[str]] = []
    for name in ("conf.d", "templates"):
        (tmp_path / name).mkdir()
    (tmp_path / "templates" / "a.tmpl").write_text(UPSTREAM)
    (tmp_path / "log").touch()
    settings = {"src": "a.tmpl", "dest": str(tmp_path / "out")}

    def run(*flags: str, **more: str) -> subprocess.Popen[str]:
        lines = [f"{name} = '''{value}'''" for name, value in (settings | more).items()]
        text = "\n".join(["[template]", 'keys = ["/sinatra"]', *lines])
        (tmp_path / "conf.d" / "a.toml").write_text(text)
        with (tmp_path / "log").open("a") as log:
            process = subprocess.Popen(
                [*CONFD, "-confdir", str(tmp_path), "-config-file", "/none", *flags],
                stderr=log,
                env=os.environ | {"SINATRA_1_HOST": "10.0.0.1"},
                text=True,
            )
        started.append(process)
        return process

    yield run
    for process in started:
        process.kill()
        process.wait()
    print((tmp_path / "log").read_text()[-5000:])


def upstream(*hosts: str) -> str:
    return "".join(["upstream sinatra {\n", *(f"  server {host};\n" for host in hosts), "}\n"])


def write(client: SyncClient, server: int, host: str) -> None:
    """Set a host, and retry if a member dies meanwhile."""
    while True:
        try:
            client.set(f"/sinatra/{server}/host", host)
            return
        except OutcomeUnknown, DidNotHappen:
            pass


@pytest.mark.parametrize("writes", [100, pytest.param(1000, marks=pytest.mark.slow)])
def test_watch_updates_the_file_and_survives_a_member_failure(
    start: Start, start_cluster: StartCluster, writes: int, tmp_path: Path
) -> None:
    """Each added or removed server causes one reload. Then a member dies during many changes."""
    cluster = start_cluster(3)
    out, reloads = tmp_path / "out", tmp_path / "reloads"
    reload = f"cat {out} >> {reloads}"
    nodes = [word for member in cluster.members for word in ("-node", member.client_url)]
    process = start("-watch", *nodes, reload_cmd=reload)
    expected = ""

    def becomes(*hosts: str) -> None:
        nonlocal expected
        expected += upstream(*hosts)
        wait_until(
            f"one more reload, with {hosts}",
            lambda: reloads.exists() and reloads.read_text() == expected,
        )

    with SyncClient([member.client_url for member in cluster.members]) as client:
        write(client, 1, "10.0.0.1")
        becomes("10.0.0.1")
        write(client, 2, "10.0.0.2")
        becomes("10.0.0.1", "10.0.0.2")
        write(client, 3, "10.0.0.3")
        becomes("10.0.0.1", "10.0.0.2", "10.0.0.3")
        client.delete("/sinatra/2", recursive=True)
        becomes("10.0.0.1", "10.0.0.3")
        for number in range(writes):
            if number == writes // 2:
                cluster.followers()[0].kill()
            write(client, 3, f"10.0.1.{number}")
        last = upstream("10.0.0.1", f"10.0.1.{writes - 1}")
        wait_until("the last change is rendered", lambda: out.read_text() == last)
    process.terminate()
    assert process.wait() == 0
    assert "Captured terminated. Exiting..." in (tmp_path / "log").read_text()


@pytest.mark.parametrize(
    ("number", "left"),
    [(signal.SIGTERM, 0), (signal.SIGINT, 0), (signal.SIGKILL, 1)],
)
def test_signal_during_check_cmd_keeps_the_old_file(
    start: Start, number: signal.Signals, left: int, tmp_path: Path
) -> None:
    out, begun, pipe = tmp_path / "out", tmp_path / "begun", tmp_path / "pipe"
    out.write_text("old")
    os.mkfifo(pipe)
    process = start("-onetime", "-backend", "env", check_cmd=f"touch {begun}; cat {pipe}")
    wait_until("the check runs", begun.exists)
    process.send_signal(number)
    assert process.wait() == -number
    assert out.read_text() == "old"
    assert len(list(tmp_path.glob(".out*"))) == left
    if number == signal.SIGKILL:
        pipe.write_text("")  # the check keeps running after SIGKILL
    assert start("-onetime", "-backend", "env").wait() == 0
    assert out.read_text() == upstream("10.0.0.1")


def test_interval_mode_loads_new_resources_and_repairs_modified_files(
    start: Start, tmp_path: Path
) -> None:
    process = start("-interval", "1", "-backend", "env")
    out, more = tmp_path / "out", tmp_path / "more"
    wait_until("the file exists", out.exists)
    out.write_text("damaged")
    (tmp_path / "conf.d" / "b.toml").write_text(f"[template]\nsrc = 'a.tmpl'\ndest = '{more}'")
    (tmp_path / "conf.d" / "0.toml").write_text("[template")
    wait_until("the new resource is rendered", more.exists)
    wait_until("the modified file is repaired", lambda: out.read_text() == upstream("10.0.0.1"))
    process.terminate()
    assert process.wait() == 0


def test_invalid_resource_does_not_block_the_others(start: Start, tmp_path: Path) -> None:
    (tmp_path / "conf.d" / "0.toml").write_text("[template")
    assert start("-onetime", "-backend", "env").wait() == 1
    assert (tmp_path / "out").read_text() == upstream("10.0.0.1")
    assert start("-onetime", "-noop", "-exit-code", "-backend", "env").wait() == 1
    (tmp_path / "conf.d" / "0.toml").unlink()
    assert start("-onetime", "-noop", "-exit-code", "-backend", "env").wait() == 0
    (tmp_path / "out").write_text("damaged")
    assert start("-onetime", "-noop", "-exit-code", "-backend", "env").wait() == 2
