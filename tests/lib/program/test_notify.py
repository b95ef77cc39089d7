"""kvraft/lib/program/notify.py: the notifications that systemd receives."""

import asyncio
import itertools
import os
import socket

import pytest

from kvraft.lib.program.notify import Notifier


class Manager:
    """The other end of the socket."""

    def __init__(self, address):
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self._socket.bind(address)
        self._socket.settimeout(10)

    def receive(self):
        return self._socket.recv(4096).decode()

    def is_empty(self):
        self._socket.setblocking(False)
        try:
            self._socket.recv(4096)
        except BlockingIOError:
            return True
        return False

    def close(self):
        self._socket.close()


@pytest.fixture
def manager(tmp_path):
    made = Manager(str(tmp_path / "notify"))
    yield made
    made.close()


def test_notifier_does_nothing_without_a_socket():
    notifier = Notifier({"WATCHDOG_USEC": "1000000"})
    assert not notifier.connected
    assert notifier.watchdog_s is None
    notifier.ready()
    notifier.start_watchdog()
    notifier.close()


def test_missing_socket_is_only_logged(caplog, tmp_path):
    notifier = Notifier({"NOTIFY_SOCKET": str(tmp_path / "gone")})
    notifier.ready()
    (record,) = caplog.records
    assert "failed to notify systemd for readiness" in record.getMessage()


def test_each_state_change_is_sent_once(manager, tmp_path):
    notifier = Notifier({"NOTIFY_SOCKET": str(tmp_path / "notify")})
    assert notifier.connected
    notifier.still_starting(30)
    assert manager.receive() == "EXTEND_TIMEOUT_USEC=30000000"
    notifier.ready()
    assert manager.receive() == "READY=1"
    notifier.status("member 1\nleads")
    notifier.status("member 1\nleads")
    assert manager.receive() == "STATUS=member 1 leads"
    notifier.reloading()
    assert manager.receive().startswith("RELOADING=1\nMONOTONIC_USEC=")
    notifier.stopping()
    assert manager.receive() == "STOPPING=1"
    notifier.close()
    notifier.ready()
    assert manager.is_empty()


@pytest.mark.linux
def test_abstract_socket_is_supported():
    name = f"kvraft-test-{os.getpid()}"
    manager = Manager("\0" + name)
    notifier = Notifier({"NOTIFY_SOCKET": "@" + name})
    notifier.ready()
    assert manager.receive() == "READY=1"
    notifier.close()
    manager.close()


def test_closed_manager_socket_is_only_logged(manager, tmp_path, caplog):
    notifier = Notifier({"NOTIFY_SOCKET": str(tmp_path / "notify")})
    manager.close()
    notifier.ready()
    assert "could not notify systemd (READY=1)" in caplog.text
    notifier.close()


def fill(path):
    """Send messages of other services until the socket is full; return their number."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as others:
        others.connect(path)
        others.setblocking(False)
        for sent in itertools.count():
            try:
                others.send(b"of another service")
            except BlockingIOError:
                return sent
    raise AssertionError("unreachable")


@pytest.mark.asyncio
async def test_messages_wait_while_the_socket_is_full(manager, tmp_path):
    path = str(tmp_path / "notify")
    flood = fill(path)
    notifier = Notifier({"NOTIFY_SOCKET": path})
    notifier.status("starting")
    notifier.ready()
    notifier.status("serving")
    notifier.reloading()
    notifier.ready()
    notifier.stopping()
    for _ in range(flood):
        assert manager.receive() == "of another service"
    received = [await asyncio.to_thread(manager.receive) for _ in range(4)]
    assert [text.partition("=")[0] for text in received] == [
        "STATUS",
        "RELOADING",
        "READY",
        "STOPPING",
    ]
    assert received[0] == "STATUS=serving"
    notifier.close()
    assert manager.is_empty()


@pytest.mark.parametrize(
    ("environ", "seconds"),
    [
        ({}, None),
        ({"WATCHDOG_USEC": "0"}, None),
        ({"WATCHDOG_USEC": "soon"}, None),
        ({"WATCHDOG_USEC": "2500000"}, 2.5),
        ({"WATCHDOG_USEC": "2500000", "WATCHDOG_PID": str(os.getpid())}, 2.5),
        ({"WATCHDOG_USEC": "2500000", "WATCHDOG_PID": "1"}, None),
    ],
)
def test_watchdog_interval_is_read_from_the_environment(manager, tmp_path, environ, seconds):
    notifier = Notifier({"NOTIFY_SOCKET": str(tmp_path / "notify"), **environ})
    assert notifier.watchdog_s == seconds
    notifier.close()


@pytest.mark.asyncio
async def test_watchdog_pings_until_notifier_is_closed(manager, tmp_path):
    environ = {"NOTIFY_SOCKET": str(tmp_path / "notify"), "WATCHDOG_USEC": "20000"}
    notifier = Notifier(environ)
    notifier.start_watchdog()
    for _time in range(3):
        assert await asyncio.to_thread(manager.receive) == "WATCHDOG=1"
    notifier.close()
    await asyncio.sleep(0.03)
    while not manager.is_empty():
        pass
