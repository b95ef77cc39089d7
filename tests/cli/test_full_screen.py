"""The terminal as a whole: keys, another size of the window, and that it is given back."""

import asyncio
import os
import signal
import termios

import pytest

from kvraft.lib.cli.flags import parse
from kvraft.lib.cli.sanitize import sanitized
from kvraft_cli.context import Context
from kvraft_cli.full_screen import full_screen
from kvraft_cli.table import GLOBAL_FLAGS
from tests.cli.conftest import Stream


@pytest.fixture
def terminal():
    """Both ends of a terminal: keys are typed at the first, and read at the second."""
    outside, inside = os.openpty()
    with open(inside, encoding="utf-8") as stdin:
        yield outside, stdin
    os.close(outside)


def test_it_draws_for_each_size_and_ends_by_a_key(terminal):
    outside, stdin = terminal
    before = termios.tcgetattr(stdin)
    shown = Stream(terminal=True)
    context = Context(parse(GLOBAL_FLAGS, []).flags, {}, stdin, sanitized(shown), Stream())
    drawn = asyncio.Event()

    def draw(width, height):
        drawn.set()
        return f"{width} columns, {height} lines"

    async def show():
        with full_screen(context, draw) as redraw:
            redraw()
            drawn.clear()
            os.kill(os.getpid(), signal.SIGWINCH)
            await drawn.wait()
            os.write(outside, b"x")
            os.write(outside, b"q")
            await asyncio.Event().wait()

    with pytest.raises(asyncio.CancelledError):
        asyncio.run(show())
    assert termios.tcgetattr(stdin) == before
    text = shown.text()
    assert text.startswith("\x1b[?1049h")
    assert text.count(" columns, ") >= 2
    assert text.rstrip().endswith(("\x1b[?1049l", "\x1b[?25h"))
