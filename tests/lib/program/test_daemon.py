"""The messages to systemd, and the limit of descriptors."""

import asyncio
import resource
import signal
import socket

import pytest

from kvraft.lib.program import daemon, logs, process
from kvraft.lib.program.daemon import StatusReporter
from kvraft.lib.program.notify import Notifier
from kvraft.lib.program.process import refused
from tests.support.loops import until


class Manager(Notifier):
    """A service manager that writes down what it hears."""

    def __init__(self, connected=True):
        super().__init__({})
        self.heard = []
        self._there = connected

    @property
    def connected(self):
        return self._there

    def _send(self, text):
        self.heard.append(text)


class Server:
    """A server that becomes ready when the test says so."""

    is_ready = False

    def ready(self):
        return self.is_ready

    def status(self):
        return "serving" if self.is_ready else "waiting"


@pytest.fixture(autouse=True)
def _hurried(monkeypatch):
    monkeypatch.setattr(daemon, "_WAITING_TICK_S", 0.001)
    monkeypatch.setattr(daemon, "_TICK_S", 0.001)


@pytest.mark.asyncio
async def test_ready_when_the_member_can_serve():
    manager, server = Manager(), Server()
    watched = StatusReporter(server, manager)
    watched.start()
    await until(lambda: "STATUS=waiting" in manager.heard)
    assert manager.heard == ["EXTEND_TIMEOUT_USEC=120000000", "STATUS=waiting"]
    server.is_ready = True
    await until(lambda: "STATUS=serving" in manager.heard)
    assert manager.heard[2:] == ["READY=1", "STATUS=serving"]
    await asyncio.sleep(0.01)
    assert manager.heard.count("READY=1") == 1
    await watched.stop()


@pytest.mark.asyncio
async def test_without_systemd_the_server_is_not_asked():
    manager = Manager(connected=False)
    watched = StatusReporter(Server(), manager)
    watched.start()
    await asyncio.sleep(0.01)
    await watched.stop()
    assert manager.heard == []


@pytest.mark.asyncio
async def test_repetitions_are_flushed(monkeypatch):
    flushed = asyncio.Event()
    monkeypatch.setattr(logs, "flush_repeats", flushed.set)
    watched = StatusReporter(Server(), Manager(connected=False))
    watched.start()
    await asyncio.wait_for(flushed.wait(), 10)
    await watched.stop()


@pytest.mark.parametrize(("used", "warns"), [(79, False), (80, True), (100, True)])
@pytest.mark.asyncio
async def test_many_descriptors_in_use(monkeypatch, caplog, used, warns):
    monkeypatch.setattr(resource, "getrlimit", lambda _what: (100, 100))
    monkeypatch.setattr(daemon, "count_descriptors", lambda: used)
    monkeypatch.setattr(daemon, "_DESCRIPTOR_CHECK_S", 0.0)
    watched = StatusReporter(Server(), Manager(connected=False))
    watched.start()
    await asyncio.sleep(0.05)
    await watched.stop()
    text = f"80% of the file descriptor limit is used [used = {used}, limit = 100]"
    found = [r.getMessage() for r in caplog.records if "file descriptor" in r.getMessage()]
    assert found == ([text] if warns else [])  # once, although it was checked many times


def test_a_refusal_is_the_status(tmp_path, monkeypatch):
    async def start(shutdown):
        raise refused("port 2379 is taken")

    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(str(tmp_path / "notify"))
        monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "notify"))
        assert asyncio.run(daemon.run(start)) == 1
        manager.setblocking(False)
        assert manager.recv(1024).startswith(b"EXTEND_TIMEOUT_USEC=")
        assert manager.recv(1024) == b"STATUS=port 2379 is taken"


@pytest.mark.asyncio
async def test_a_second_signal_does_not_wait_for_the_first(monkeypatch):
    killed = []
    monkeypatch.setattr(process, "die_by", killed.append)
    shutdown = daemon.Shutdown()
    shutdown.begin(signal.SIGTERM)
    shutdown.begin(1)
    assert killed == []
    shutdown.begin(signal.SIGINT)
    assert killed == [signal.SIGINT]
    assert await shutdown.future == signal.SIGTERM
