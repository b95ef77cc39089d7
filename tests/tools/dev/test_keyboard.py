"""Lines from a terminal, and nothing from anything else."""

from __future__ import annotations

import asyncio
import os
import pty
import select
import signal
import sys
import termios
from collections.abc import Iterator
from typing import TextIO

import pytest

from kvraft.tools.dev import keyboard
from kvraft.tools.dev.keyboard import Keyboard
from tests.support.loops import until

pytestmark = pytest.mark.asyncio


class Heard:
    def __init__(self, stdin: TextIO | None, *, keys: bool = False) -> None:
        self.lines: list[str] = []
        self.ready = 0
        self.ended = 0
        self.keyboard = Keyboard(
            stdin,
            on_ready=self._ready,
            on_line=self.lines.append,
            on_end=self._end,
            on_keys=self.lines.append if keys else None,
        )

    def _ready(self) -> None:
        self.ready += 1

    def _end(self) -> None:
        self.ended += 1

    async def until(self, *lines: str) -> None:
        await until(lambda: tuple(self.lines) == lines)


class Typist:
    """A terminal and who types at it."""

    def __init__(self) -> None:
        self.master, slave = pty.openpty()
        self.stdin = os.fdopen(slave)

    def type(self, text: bytes) -> None:
        os.write(self.master, text)

    def close(self) -> None:
        self.stdin.close()
        os.close(self.master)


@pytest.fixture
def typist(monkeypatch: pytest.MonkeyPatch) -> Iterator[Typist]:
    typist = Typist()
    # The terminal of this test has no foreground process: pretend that it is this one.
    monkeypatch.setattr(os, "tcgetpgrp", lambda handle: os.getpgrp())
    yield typist
    typist.close()


async def test_lines_arrive_whole(typist: Typist) -> None:
    heard = Heard(typist.stdin)
    heard.keyboard.start()
    assert heard.ready == 1
    typist.type(b"status\nhe")
    await heard.until("status")
    typist.type(b"al\n\n")
    await heard.until("status", "heal", "")
    typist.type(b"\x04")
    await until(lambda: heard.ended)
    heard.keyboard.stop()


async def test_keys_are_taken_as_they_come_and_the_terminal_is_left_as_it_was(
    typist: Typist,
) -> None:
    before = termios.tcgetattr(typist.stdin)
    heard = Heard(typist.stdin, keys=True)
    heard.keyboard.start()
    typist.type("ü".encode()[:1])
    typist.type("ü".encode()[1:] + b"\x04")
    await until(lambda: "".join(heard.lines) == "ü\x04")
    # a shell that brings the job back has set its own modes
    termios.tcsetattr(typist.stdin, termios.TCSANOW, before)
    os.kill(os.getpid(), signal.SIGCONT)
    await until(lambda: heard.ready >= 2)
    assert termios.tcgetattr(typist.stdin) != before
    heard.keyboard.stop()
    assert termios.tcgetattr(typist.stdin) == before
    assert not heard.ended
    assert select.select([typist.master], [], [], 0)[0] == []  # nothing was echoed


async def test_nothing_is_read_in_the_background(
    typist: Typist, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(keyboard, "FOREGROUND_POLL_S", 0.005)
    foreground = [False]
    group = os.getpgrp()
    monkeypatch.setattr(os, "tcgetpgrp", lambda handle: group if foreground[0] else group + 1)
    heard = Heard(typist.stdin)
    heard.keyboard.start()
    typist.type(b"one\n")
    await asyncio.sleep(0.02)
    assert not heard.lines
    assert not heard.ready
    foreground[0] = True
    await heard.until("one")
    foreground[0] = False
    typist.type(b"two\n")
    await asyncio.sleep(0.02)
    assert heard.lines == ["one"]
    foreground[0] = True
    await heard.until("one", "two")
    heard.keyboard.stop()


async def test_other_streams_are_left_alone() -> None:
    heard = Heard(None)
    heard.keyboard.start()
    read, write = os.pipe()
    os.write(write, b"status\n")
    os.close(write)
    with os.fdopen(read) as stream:
        piped = Heard(stream)
        piped.keyboard.start()
        await asyncio.sleep(0.01)
        piped.keyboard.stop()
        assert stream.read() == "status\n"
    closed = Heard(stream)
    closed.keyboard.start()
    assert not heard.ready + piped.ready + closed.ready
    heard.keyboard.stop()


async def test_a_terminal_without_a_foreground_process_is_not_read() -> None:
    typist = Typist()
    try:
        heard = Heard(typist.stdin)
        heard.keyboard.start()
        assert not heard.ready
        heard.keyboard.stop()
    finally:
        typist.close()
    assert sys.stdin is not typist.stdin
