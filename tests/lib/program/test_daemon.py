"""The messages to systemd, and the limit of descriptors."""

import asyncio
import resource
import socket

import pytest

from kvraft.lib.http.slots import connection_cap
from kvraft.lib.limits import ACCEPT_SLACK, MAX_CLIENT_CONNECTIONS, RESERVED_DESCRIPTORS
from kvraft.lib.program import daemon, logs, process
from kvraft.lib.program.daemon import StatusReporter
from kvraft.lib.program.notify import Notifier
from kvraft.lib.program.process import StartRefused, refused


class Manager(Notifier):
    """A service manager that writes down what it hears."""

    def __init__(self, connected=True):
        super().__init__({})
        self.heard = []
        self.heard_more = asyncio.Event()
        self._there = connected

    @property
    def connected(self):
        return self._there

    def _send(self, text):
        self.heard.append(text)
        self.heard_more.set()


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


async def _until(manager, text):
    async with asyncio.timeout(10):
        while text not in manager.heard:
            manager.heard_more.clear()
            await manager.heard_more.wait()


@pytest.mark.asyncio
async def test_ready_when_the_member_can_serve():
    manager, server = Manager(), Server()
    watched = StatusReporter(server, manager)
    watched.start()
    await _until(manager, "STATUS=waiting")
    assert manager.heard == ["EXTEND_TIMEOUT_USEC=120000000", "STATUS=waiting"]
    server.is_ready = True
    await _until(manager, "STATUS=serving")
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


@pytest.fixture
def _same_limit():
    before = resource.getrlimit(resource.RLIMIT_NOFILE)
    yield
    resource.setrlimit(resource.RLIMIT_NOFILE, before)


@pytest.mark.usefixtures("_same_limit")
def test_the_limit_is_raised_as_far_as_it_goes():
    _soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (256, hard))
    process.raise_descriptor_limit()
    wanted = MAX_CLIENT_CONNECTIONS + ACCEPT_SLACK + RESERVED_DESCRIPTORS
    expected = wanted if hard == resource.RLIM_INFINITY else min(wanted, hard)
    assert resource.getrlimit(resource.RLIMIT_NOFILE) == (expected, hard)


def test_the_raised_limit_has_room_for_all_clients(monkeypatch):
    limit = [1024, 1 << 20]
    monkeypatch.setattr(resource, "getrlimit", lambda _what: tuple(limit))
    monkeypatch.setattr(resource, "setrlimit", lambda _what, new: limit.__setitem__(0, new[0]))
    process.raise_descriptor_limit()
    assert limit == [19606, 1 << 20]  # as docs/limits.md has it
    assert connection_cap() == MAX_CLIENT_CONNECTIONS


@pytest.mark.parametrize("limit", [0, 150, 151, resource.RLIM_INFINITY])
def test_too_few_descriptors(monkeypatch, limit):
    monkeypatch.setattr(resource, "getrlimit", lambda _what: (limit, limit))
    if limit == resource.RLIM_INFINITY or limit > RESERVED_DESCRIPTORS:
        process.check_descriptor_limit()
        return
    with pytest.raises(StartRefused) as caught:
        process.check_descriptor_limit()
    (line,) = caught.value.lines
    assert line.text == (
        f"file descriptor limit[{limit}] of etcd process is too low, and should be set higher "
        "than 150 to ensure internal usage"
    )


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
