"""Status reports to systemd, signals, and the two meanings of SIGHUP."""

import asyncio
import os
import resource
import signal
import socket

import pytest

from kvraft.lib.program import daemon, logs, process
from kvraft.lib.program.daemon import Hangup, StatusReporter
from kvraft.lib.program.process import start_refused
from tests.lib.program.fakes import Manager, Server
from tests.support.loops import until


@pytest.fixture(autouse=True)
def _short_ticks(monkeypatch):
    monkeypatch.setattr(daemon, "_WAITING_TICK_S", 0.001)
    monkeypatch.setattr(daemon, "_TICK_S", 0.001)


@pytest.mark.asyncio
async def test_systemd_is_notified_once_when_the_member_is_ready():
    manager, server = Manager(), Server()
    reporter = StatusReporter(server, manager)
    reporter.start()
    await until(lambda: "STATUS=waiting" in manager.received)
    assert manager.received == ["EXTEND_TIMEOUT_USEC=120000000", "STATUS=waiting"]
    server.is_ready = True
    await until(lambda: "STATUS=serving" in manager.received)
    assert manager.received[2:] == ["READY=1", "STATUS=serving"]
    await asyncio.sleep(0.01)
    assert manager.received.count("READY=1") == 1
    await reporter.stop()


@pytest.mark.asyncio
async def test_without_systemd_the_server_is_not_polled():
    manager = Manager(connected=False)
    reporter = StatusReporter(Server(), manager)
    reporter.start()
    await asyncio.sleep(0.01)
    await reporter.stop()
    assert manager.received == []


@pytest.mark.asyncio
async def test_reporter_flushes_repeated_log_lines(monkeypatch):
    flushed = asyncio.Event()
    monkeypatch.setattr(logs, "flush_repeats", flushed.set)
    reporter = StatusReporter(Server(), Manager(connected=False))
    reporter.start()
    await asyncio.wait_for(flushed.wait(), 10)
    await reporter.stop()


@pytest.mark.parametrize(("used", "warns"), [(79, False), (80, True), (100, True)])
@pytest.mark.asyncio
async def test_high_descriptor_usage_logs_one_warning(monkeypatch, caplog, used, warns):
    monkeypatch.setattr(resource, "getrlimit", lambda _what: (100, 100))
    monkeypatch.setattr(daemon, "count_descriptors", lambda: used)
    monkeypatch.setattr(daemon, "_DESCRIPTOR_CHECK_S", 0.0)
    reporter = StatusReporter(Server(), Manager(connected=False))
    reporter.start()
    await asyncio.sleep(0.05)
    await reporter.stop()
    text = f"80% of the file descriptor limit is used [used = {used}, limit = 100]"
    found = [r.getMessage() for r in caplog.records if "file descriptor" in r.getMessage()]
    assert found == ([text] if warns else [])  # once, although it was checked many times


def test_startup_error_is_reported_as_status(tmp_path, monkeypatch):
    async def start(shutdown):
        raise start_refused("port 2379 is taken")

    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(str(tmp_path / "notify"))
        monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "notify"))
        assert asyncio.run(daemon.run(start)) == 1
        manager.setblocking(False)
        assert manager.recv(1024).startswith(b"EXTEND_TIMEOUT_USEC=")
        assert manager.recv(1024) == b"STATUS=port 2379 is taken"


@pytest.mark.asyncio
async def test_second_signal_kills_without_waiting_for_shutdown(monkeypatch):
    killed = []
    monkeypatch.setattr(process, "die_by", killed.append)
    shutdown = daemon.Shutdown()
    shutdown.begin(signal.SIGTERM)
    shutdown.begin(1)
    assert killed == []
    shutdown.begin(signal.SIGINT)
    assert killed == [signal.SIGINT]
    assert await shutdown.future == signal.SIGTERM


class Session:
    """A fake terminal and parent shell; records reloads and the exit of the process."""

    def __init__(self):
        self.terminal = True
        self.shell = 100
        self.reloads = 0
        self.died = asyncio.Event()

    def die(self, number):
        assert number is signal.SIGHUP
        self.died.set()

    def reload(self):
        self.reloads += 1


@pytest.fixture
def session(monkeypatch):
    made = Session()
    monkeypatch.setattr(daemon, "has_terminal", lambda: made.terminal)
    monkeypatch.setattr(process, "die_by", made.die)
    monkeypatch.setattr(os, "getppid", lambda: made.shell)
    monkeypatch.setattr("kvraft.lib.program.daemon.HANGUP_POLL_S", 0.001)
    before = signal.signal(signal.SIGHUP, signal.SIG_DFL)  # the tests may run under nohup
    yield made
    signal.signal(signal.SIGHUP, before)


async def hang_up(session, times=1):
    """Send the signal, and wait until it has been noticed."""
    os.kill(os.getpid(), signal.SIGHUP)
    await until(lambda: session.reloads >= times)


@pytest.mark.asyncio
async def test_sighup_exits_if_the_terminal_is_closed(session):
    Hangup().handle(session.reload)
    session.terminal = False
    await hang_up(session)
    assert session.died.is_set()


@pytest.mark.parametrize("what", ["terminal", "shell"])
@pytest.mark.asyncio
async def test_sighup_exits_if_terminal_or_shell_closes_just_afterwards(session, what):
    Hangup().handle(session.reload)
    await hang_up(session)
    assert not session.died.is_set()
    setattr(session, what, 0)
    await asyncio.wait_for(session.died.wait(), 10)


@pytest.mark.asyncio
async def test_sighup_reloads_while_the_terminal_is_open(session, monkeypatch):
    monkeypatch.setattr("kvraft.lib.program.daemon.HANGUP_S", 0)
    Hangup().handle(session.reload)
    session.shell = 1  # the script that started it exited long ago
    await hang_up(session)
    await hang_up(session, 2)
    assert not session.died.is_set()


@pytest.mark.asyncio
async def test_sighup_reloads_under_nohup_and_in_services(session):
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    ignoring = Hangup()
    signal.signal(signal.SIGHUP, signal.SIG_DFL)
    session.terminal = False
    service = Hangup()
    for times, each in enumerate((ignoring, service), 1):
        each.handle(session.reload)
        await hang_up(session, times)
        assert not session.died.is_set()
