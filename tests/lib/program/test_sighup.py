"""When SIGHUP ends a process, and when it reads its files again."""

import asyncio
import os
import signal

import pytest

from kvraft.lib.program import daemon, process
from kvraft.lib.program.daemon import Hangup

pytestmark = pytest.mark.asyncio


class World:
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
def world(monkeypatch):
    made = World()
    monkeypatch.setattr(daemon, "has_terminal", lambda: made.terminal)
    monkeypatch.setattr(process, "die_by", made.die)
    monkeypatch.setattr(os, "getppid", lambda: made.shell)
    monkeypatch.setattr("kvraft.lib.program.daemon.HANGUP_POLL_S", 0.001)
    before = signal.signal(signal.SIGHUP, signal.SIG_DFL)  # the tests may run under nohup
    yield made
    signal.signal(signal.SIGHUP, before)


async def heard(world, times=1):
    """Send the signal, and wait until it has been noticed."""
    os.kill(os.getpid(), signal.SIGHUP)
    while world.reloads < times:  # noqa: ASYNC110 - the loop calls back without an event
        await asyncio.sleep(0.001)


async def test_a_terminal_that_is_gone(world):
    Hangup().handle(world.reload)
    world.terminal = False
    await heard(world)
    assert world.died.is_set()


@pytest.mark.parametrize("what", ["terminal", "shell"])
async def test_a_terminal_that_goes_just_after_the_signal(world, what):
    Hangup().handle(world.reload)
    await heard(world)
    assert not world.died.is_set()
    setattr(world, what, 0)
    await asyncio.wait_for(world.died.wait(), 10)


async def test_files_are_read_while_the_terminal_is_there(world, monkeypatch):
    monkeypatch.setattr("kvraft.lib.program.daemon.HANGUP_S", 0)
    Hangup().handle(world.reload)
    world.shell = 1  # the script that started it has ended long ago
    await heard(world)
    await heard(world, 2)
    assert not world.died.is_set()


async def test_nohup_and_services_have_no_terminal_to_lose(world):
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    ignoring = Hangup()
    signal.signal(signal.SIGHUP, signal.SIG_DFL)
    world.terminal = False
    service = Hangup()
    for times, each in enumerate((ignoring, service), 1):
        each.handle(world.reload)
        await heard(world, times)
        assert not world.died.is_set()
