"""`kvraft dev` as a process: its output, endpoints, errors and exit status."""

import random
import re
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Final

import pytest

from jepsen_like.cluster.members import call, take_port
from kvraft.tools.dev.settings import default_ports
from tests.system.integration.support import (
    run,
)

pytestmark = pytest.mark.timeout(120)

DEV: Final = (sys.executable, "-m", "kvraft", "dev")
# Runs a command on a new pseudo-terminal, which is connected to the standard streams.
ON_A_TERMINAL: Final = (
    "import os, pty, sys; sys.exit(os.waitstatus_to_exitcode(pty.spawn(sys.argv[1:])))"
)
READY: Final = "Ctrl-C stops the cluster."
URL: Final = re.compile(r"^  m\d+  (http://127\.0\.0\.1:\d+) ")


class Dev:
    """The process, and what it has printed so far."""

    def __init__(self, words: tuple[str, ...], *, stdin: int) -> None:
        self.process = subprocess.Popen(
            words, stdin=stdin, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
        )
        self.text = ""

    def until(self, text: str) -> str:
        """Read until the output contains this text, and return all output so far."""
        assert self.process.stdout is not None
        while text not in self.text:
            line = self.process.stdout.readline()
            assert line, f"the process exited without printing {text!r}:\n{self.text}"
            self.text += line
        return self.text

    @property
    def urls(self) -> list[str]:
        lines = self.until(READY).splitlines()
        return [found[1] for line in lines if (found := URL.match(line))]

    def send_line(self, line: str) -> None:
        assert self.process.stdin is not None
        self.process.stdin.write(line + "\n")
        self.process.stdin.flush()

    def end(self, number: int | None = None) -> int:
        """Send the signal, if any, and return the exit status. The output is in `text`."""
        if number is not None:
            self.process.send_signal(number)
        assert self.process.stdout is not None
        self.text += self.process.stdout.read()
        return self.process.wait(20)

    def errors(self) -> str:
        assert self.process.stderr is not None
        return self.process.stderr.read()


@contextmanager
def dev(
    *words: str, command: tuple[str, ...] = DEV, stdin: int = subprocess.DEVNULL
) -> Iterator[Dev]:
    running = Dev((*command, *words), stdin=stdin)
    # A test that waits for a line that never comes should fail instead of hanging.
    watchdog = threading.Timer(60, running.process.kill)
    watchdog.start()
    try:
        yield running
    finally:
        watchdog.cancel()
        running.process.kill()
        running.process.wait()
        for stream in (running.process.stdin, running.process.stdout, running.process.stderr):
            if stream is not None:
                stream.close()


def is_closed(url: str) -> bool:
    with closing(socket.socket()) as probe:
        return probe.connect_ex(("127.0.0.1", int(url.rpartition(":")[2]))) != 0


def first_port() -> int:
    """A client port for which all ports of a three-member cluster are free.

    The ports are below the ephemeral range, where other tests open thousands of connections.
    """
    candidates = random.SystemRandom().sample(range(1100, 2700), 100)
    return next(port for port in candidates if all(map(take_port, default_ports(port, 3))))


def test_cluster_serves_the_printed_example_and_stops_on_sigterm() -> None:
    port = first_port()
    with dev("--client-port", str(port)) as running:
        first, second, third = running.urls
        assert first == f"http://127.0.0.1:{port}"
        text = running.text
        assert text.startswith("kvraft dev: 3 members in memory (not for production)\n")
        assert "\x1b" not in text
        examples = dict(re.findall(r"^  (set|get|watch) +(.*)$", text, re.MULTILINE))
        done = subprocess.run(
            examples["set"], shell=True, capture_output=True, text=True, check=True, timeout=20
        )
        assert '"value":"hello"' in done.stdout
        assert examples["get"] == f"kvraftctl --endpoints {second} get /greeting"
        assert call(third, "GET", "/v2/keys/greeting?quorum=true").body["node"]["value"] == "hello"
        assert len(call(third, "GET", "/v2/members").body["members"]) == 3
        assert running.end(signal.SIGTERM) == -signal.SIGTERM
        assert all(is_closed(url) for url in (first, second, third))
        assert running.errors() == ""


def test_observer_is_listed_and_serves_requests() -> None:
    with dev("--nodes", "1", "--observers", "1", "--client-port", "0") as running:
        (member,) = running.urls
        assert running.text.startswith("kvraft dev: 1 member and 1 observer in memory (")
        found = re.search(r"^  o1  (\S+) +observer ", running.text, re.MULTILINE)
        assert found is not None
        observer = found[1]
        assert f"curl {member}/v2/keys/greeting -XPUT --data-urlencode value=" in running.text
        assert f"curl -N '{observer}/v2/keys/greeting" in running.text
        call(observer, "PUT", "/v2/keys/a", {"value": "1"})
        assert call(observer, "GET", "/v2/keys/a").body["node"]["value"] == "1"
        assert running.end(signal.SIGTERM) == -signal.SIGTERM
        assert is_closed(member)
        assert is_closed(observer)
        assert running.errors() == ""


def test_two_clusters_run_at_once_and_a_port_conflict_is_reported() -> None:
    free = ("--nodes", "2", "--client-port", "0")
    with dev(*free) as one, dev(*free) as other:
        urls = [*one.urls, *other.urls]
        assert len(set(urls)) == 4
        for number, url in enumerate(urls):
            call(url, "PUT", "/v2/keys/a", {"value": str(number)})
        values = [call(url, "GET", "/v2/keys/a?quorum=true").body["node"]["value"] for url in urls]
        assert values == ["1", "1", "3", "3"]
        port = urls[0].rpartition(":")[2]
        with dev("--client-port", port) as failed:
            assert failed.end() == 1
            output = failed.errors()
            assert output.startswith(f"kvraft dev: port {port} is in use by ")
            assert f"(process {one.process.pid}); stop it, or use --client-port 0" in output
            assert failed.text == ""


@pytest.mark.parametrize("words", [["--nodes", "0"], ["--client-port", "many"], ["here"]])
def test_invalid_arguments_exit_with_status_2(words: list[str]) -> None:
    with dev(*words) as failed:
        assert failed.end() == 2
        assert failed.text == ""
        assert words[0] in failed.errors()


def test_data_dir_keeps_the_cluster_across_restarts(tmp_path: Path) -> None:
    flags = ("--data-dir", str(tmp_path / "cluster"), "--client-port", "0")
    with dev("--nodes", "2", *flags) as running:
        assert f"2 members with their data in {tmp_path}/cluster" in running.until(READY)
        call(running.urls[0], "PUT", "/v2/keys/a", {"value": "1"})
        assert running.end(signal.SIGTERM) == -signal.SIGTERM
    with dev(*flags) as running:
        assert len(running.urls) == 2
        got = call(running.urls[1], "GET", "/v2/keys/a?quorum=true")
        assert got.body["node"]["value"] == "1"
        with dev(*flags) as second:
            assert second.end() == 1
            assert "another process uses" in second.errors()
    with dev("--nodes", "3", *flags) as failed:
        assert failed.end() == 1
        assert "contains a 2-member cluster; omit --nodes" in failed.errors()


@pytest.mark.parametrize("closed", ["<&-", "<&- 2>&-"])
def test_cluster_runs_with_closed_standard_streams(closed: str) -> None:
    words = ("sh", "-c", f'exec "$0" "$@" {closed}', *DEV, "--nodes", "1", "--client-port", "0")
    with dev(command=words) as running:
        (url,) = running.urls
        assert running.process.stdout is not None
        running.process.stdout.close()  # as `kvraft dev | head` does
        call(url, "PUT", "/v2/keys/a", {"value": "1"})
        running.process.send_signal(signal.SIGTERM)
        assert running.process.wait(20) == -signal.SIGTERM


def test_a_job_in_the_background_is_not_stopped_by_its_terminal() -> None:
    # The shell has job control, so that the job runs in a background process group.
    script = (
        f"set -m; {' '.join(DEV)} --nodes 1 --client-port 0 & "
        "read go; jobs; kill %1; wait %1; echo status $?"
    )
    words = (sys.executable, "-c", ON_A_TERMINAL, "bash", "-c", script)
    with dev(command=words, stdin=subprocess.PIPE) as running:
        running.until(READY)
        running.send_line("go")
        text = running.until("status 143")
        assert re.search(r"\[1\]\+? +Running", text)
        assert "Type" not in text


def test_unusable_data_dir_is_named_in_the_error(tmp_path: Path) -> None:
    file = tmp_path / "file"
    file.touch()
    done = run(*DEV, "--client-port", "0", "--data-dir", str(file))
    assert (done.returncode, done.stdout) == (1, "")
    assert str(file) in done.stderr
