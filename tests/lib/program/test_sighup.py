"""When SIGHUP ends a process, and when it reads its files again."""

import asyncio
import os
import signal

import pytest

from kvraft.lib.program import daemon, process
from kvraft.lib.program.daemon import Hangup
from tests.support.loops import until


class Session:
    """The terminal and the shell of this process, and what became of it."""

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
async def test_a_terminal_that_is_gone(session):
    Hangup().handle(session.reload)
    session.terminal = False
    await hang_up(session)
    assert session.died.is_set()


@pytest.mark.parametrize("what", ["terminal", "shell"])
@pytest.mark.asyncio
async def test_a_terminal_that_goes_just_after_the_signal(session, what):
    Hangup().handle(session.reload)
    await hang_up(session)
    assert not session.died.is_set()
    setattr(session, what, 0)
    await asyncio.wait_for(session.died.wait(), 10)


@pytest.mark.asyncio
async def test_files_are_read_while_the_terminal_is_there(session, monkeypatch):
    monkeypatch.setattr("kvraft.lib.program.daemon.HANGUP_S", 0)
    Hangup().handle(session.reload)
    session.shell = 1  # the script that started it has ended long ago
    await hang_up(session)
    await hang_up(session, 2)
    assert not session.died.is_set()


@pytest.mark.asyncio
async def test_nohup_and_services_have_no_terminal_to_lose(session):
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    ignoring = Hangup()
    signal.signal(signal.SIGHUP, signal.SIG_DFL)
    session.terminal = False
    service = Hangup()
    for times, each in enumerate((ignoring, service), 1):
        each.handle(session.reload)
        await hang_up(session, times)
        assert not session.died.is_set()
