"""Commands as processes: `kvraft dev` runs everywhere, and the others explain what they need."""

import gc
import importlib
import json
import re
import signal
import socket
import subprocess
import sys

import pytest

from kvraft.lib import system
from tests.system.portable.clients import TIMEOUT_S, fetch, kvraftctl

WINDOWS, NOT_LINUX = system.WINDOWS, not system.LINUX
KVRAFT, KVRAFTCTL = "kvraft.main", "kvraft_cli.main"
SENTENCE = r"^.* (is not supported on Windows|needs Linux); .*$"
# Whether it is rejected on this system, the module with `main`, and the arguments.
LIMITED = [
    (WINDOWS, KVRAFT, ""),
    (WINDOWS, KVRAFT, "dev --client-port 0 --data-dir data"),
    (WINDOWS, KVRAFT, "verify data"),
    (WINDOWS, "kvraft.server.discovery.main", ""),
    (WINDOWS, "kvraft.layers.cloudinit.main", ""),
    (WINDOWS, "kvraft.layers.fleet.ctl.main", "--help"),
    (NOT_LINUX, KVRAFT, "lab status"),
    (NOT_LINUX, "kvraft.layers.confd.main", "-exec true -watch"),
    (NOT_LINUX, "kvraft.layers.flannel.main", ""),
    (NOT_LINUX, "kvraft.layers.fleet.main", ""),
]
# Windows can send Ctrl-C only to a whole console, so the process raises it on request.
INTERRUPTIBLE = """\
import signal, socket, sys, threading
def interrupt(connection):
    connection.recv(1)
    signal.raise_signal(signal.SIGINT)
signal.signal(signal.SIGINT, signal.default_int_handler)
connection = socket.create_connection(("127.0.0.1", int(sys.argv.pop())))
threading.Thread(target=interrupt, args=(connection,), daemon=True).start()
"""


def command(module, *words, before=""):
    return [sys.executable, "-c", f"{before}from {module} import main; main()", *words]


def execute(words, **options):
    return subprocess.run(words, capture_output=True, timeout=TIMEOUT_S, check=False, **options)


def test_dev_executes_commands_and_stops_on_ctrl_c():
    with socket.create_server(("127.0.0.1", 0)) as control:
        words = ("dev", "--json", "--client-port", "0", str(control.getsockname()[1]))
        pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        with subprocess.Popen(command(KVRAFT, *words, before=INTERRUPTIBLE), **pipes) as dev:
            try:
                url = json.loads(dev.stdout.readline())["members"][0]["url"]
                dev.stdin.write(b"set /a 1\n")
                dev.stdin.flush()
                assert json.loads(dev.stdout.readline())["ok"]
                assert kvraftctl(url, "get", "--quorum", "/a") == (0, "1\n")
                assert b"<html" in fetch(f"{url}/ui/")
                control.accept()[0].close()
                expected = 128 + signal.SIGINT if WINDOWS else -signal.SIGINT
                assert (dev.wait(TIMEOUT_S), dev.stderr.read()) == (expected, b"")
            finally:
                dev.kill()


def test_dev_rejects_a_port_that_is_in_use(kvraft_server):
    done = execute(command(KVRAFT, "dev", "--client-port", str(kvraft_server.port)), input=b"")
    assert done.returncode == 1
    assert f"port {kvraft_server.port} is in use".encode() in done.stderr


@pytest.mark.parametrize(
    ("module", "words"), [(KVRAFT, "--version"), (KVRAFT, "--help"), (KVRAFTCTL, "completion bash")]
)
def test_informational_commands_succeed(module, words):
    done = execute(command(module, *words.split()))
    assert done.returncode == 0, done.stderr


def test_kvraftctl_passes_bytes_unchanged(kvraft_server):
    ctl = command(KVRAFTCTL, "--endpoints", kvraft_server.url, "--timeout", f"{TIMEOUT_S}s")
    value = "é\r\n\x1a\n".encode()
    assert execute([*ctl, "set", "/é"], input=value).stdout == value + b"\n"
    assert kvraft_server.client().get("/é").value.encode() == value


def test_exec_watch_runs_its_command(kvraft_server):
    kvraft_server.client().set("/a", "changed")
    echo = [sys.executable, "-c", "import os; print(os.environ['ETCD_WATCH_VALUE'])"]
    ctl = command(KVRAFTCTL, "--endpoints", kvraft_server.url, "--timeout", f"{TIMEOUT_S}s")
    words = [*ctl, "exec-watch", "--after-index", "1", "/a", "--", *echo]
    with subprocess.Popen(words, stdout=subprocess.PIPE) as watching:
        try:
            assert watching.stdout.readline().strip() == b"changed"
        finally:
            watching.kill()


def test_export_and_import_use_files(kvraft_server, tmp_path):
    client, file = kvraft_server.client(), str(tmp_path / "keys.json")
    client.set("/a", "é")
    assert kvraftctl(kvraft_server.url, "export", "--output", file)[0] == 0
    client.delete("/a")
    assert kvraftctl(kvraft_server.url, "import-json", file)[0] == 0
    assert client.get("/a").value == "é"


if NOT_LINUX:

    @pytest.mark.parametrize(("module", "words"), [row[1:] for row in LIMITED if row[0]])
    def test_unsupported_command_exits_with_one_sentence(module, words, tmp_path, monkeypatch):
        monkeypatch.chdir(tmp_path)
        monkeypatch.setattr(gc, "disable", lambda: None)
        with pytest.raises(SystemExit, match=SENTENCE):
            importlib.import_module(module).main(words.split())
        assert not list(tmp_path.iterdir())

    @pytest.mark.parametrize("words", ["lock job -- report", *["backup --data-dir a"] * WINDOWS])
    def test_unsupported_kvraftctl_command_fails_with_one_sentence(words, kvraft_server):
        code, output = kvraftctl(kvraft_server.url, *words.split())
        assert code != 0
        assert re.match(SENTENCE, output)
