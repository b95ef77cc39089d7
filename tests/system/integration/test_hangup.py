"""kvraft's commands on a terminal that is closed, or whose shell is killed."""

import os
import pty
import signal
import socket
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import pytest

from jepsen_like.cluster.members import call, free_ports, wait_until
from tests.system.integration.support import new_member

pytestmark = [
    pytest.mark.timeout(120),
    pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning"),  # the child only calls exec
]

SERVER: Final = ("-m", "kvraft")
SHELL: Final = 'echo $$ > "$0"; "$@" & wait'


class Terminal:
    """A new pseudo-terminal that runs a command, whose output goes to a file."""

    def __init__(self, words: list[str], log: Path, environ: dict[str, str]) -> None:
        self.pid, self._screen = pty.fork()
        if self.pid == 0:
            out = os.open(log, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
            os.dup2(out, 1)
            os.dup2(out, 2)
            signal.signal(signal.SIGHUP, signal.SIG_DFL)  # the tests may run under nohup
            os.execve(words[0], words, os.environ | environ)

    def close(self) -> None:
        """Close the window."""
        if self._screen >= 0:
            os.close(self._screen)
            self._screen = -1

    def end(self) -> int:
        """Wait for the process, and return the signal that terminated it."""
        _, status = os.waitpid(self.pid, 0)
        self.pid = 0
        return os.WTERMSIG(status)


class Sandbox:
    """Ports and a directory, and the terminals that were opened."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.member = new_member(directory, "default")
        self.url = self.member.client_url
        self.terminals: list[Terminal] = []

    def open(self, words: list[str], **environ: str) -> Terminal:
        terminal = Terminal(words, self.directory / "log", environ)
        self.terminals.append(terminal)
        return terminal

    def serves(self) -> bool:
        try:
            return call(self.url, "GET", "/version").status == 200
        except OSError:
            return False


@pytest.fixture
def sandbox(tmp_path: Path) -> Iterator[Sandbox]:
    made = Sandbox(tmp_path)
    yield made
    print((tmp_path / "log").read_text())
    for terminal in made.terminals:
        terminal.close()
        if terminal.pid:
            os.kill(terminal.pid, signal.SIGKILL)
            terminal.end()


def test_closing_the_terminal_stops_a_member_and_frees_its_ports(sandbox: Sandbox) -> None:
    for _ in range(2):  # the second start finds the ports free
        terminal = sandbox.open(sandbox.member.arguments())
        wait_until("the member is ready", sandbox.serves)
        terminal.close()
        assert terminal.end() == signal.SIGHUP


def test_killing_the_shell_stops_its_member(sandbox: Sandbox) -> None:
    number = sandbox.directory / "shell"
    words = ["/bin/sh", "-c", SHELL, str(number), *sandbox.member.arguments()]
    terminal = sandbox.open(words)
    wait_until("the member is ready", sandbox.serves)
    os.kill(int(number.read_text()), signal.SIGKILL)
    assert terminal.end() == signal.SIGKILL
    wait_until("the member is gone", lambda: not sandbox.serves())


@pytest.mark.parametrize("ignored", [False, True])
def test_sighup_reloads_a_member_with_an_open_terminal_or_under_nohup(
    sandbox: Sandbox, ignored: bool
) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(str(sandbox.directory / "notify"))
        manager.settimeout(60)
        words = (
            ["/usr/bin/env", "nohup", *sandbox.member.arguments()]
            if ignored
            else sandbox.member.arguments()
        )
        terminal = sandbox.open(words, NOTIFY_SOCKET=str(sandbox.directory / "notify"))
        wait_until("the member is ready", sandbox.serves)
        if ignored:
            terminal.close()
        else:
            os.kill(terminal.pid, signal.SIGHUP)
        while not manager.recv(4096).startswith(b"RELOADING=1"):
            pass
        assert sandbox.serves()


def test_closing_the_terminal_stops_kvraft_dev_and_the_discovery_service(sandbox: Sandbox) -> None:
    (port,) = free_ports(1)
    discovery = [sys.executable, "-m", "kvraft.server.discovery", "--addr", f"127.0.0.1:{port}"]
    dev = [sys.executable, *SERVER, "dev", "--nodes", "1", "--client-port", str(port)]
    sandbox.url = f"http://127.0.0.1:{port}"
    for words in (dev, [*discovery, "--embedded", str(sandbox.directory / "d")], dev):
        terminal = sandbox.open(words)
        wait_until("the port is open", lambda: listens(port))
        terminal.close()
        assert terminal.end() == signal.SIGHUP


def listens(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0
