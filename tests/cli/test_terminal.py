"""Terminals: passwords are hidden, control characters are escaped, the screen is restored."""

import asyncio
import io
import os
import pty
import signal
import termios
import threading

import pytest

from kvraft.lib.cli.flags import parse
from kvraft.lib.cli.sanitize import sanitized
from kvraft_cli.context import Context
from kvraft_cli.full_screen import full_screen
from kvraft_cli.table import GLOBAL_FLAGS
from kvraft_cli.terminal import read_password
from tests.cli.conftest import Ran, Stream
from tests.support.terminals import EVIL, SHOWN


@pytest.mark.parametrize(
    ("typed", "password"),
    [
        (b"secret\n", "secret"),
        (b"secret", "secret"),
        (b"\xef\xbb\xbfsecret\r\n", "secret"),
        (b"  two words \r\n", "two words"),
        (b"\n", ""),
        (b"", ""),
        ("Schlüssel\n".encode(), "Schlüssel"),
    ],
)
def test_password_is_stripped_of_surrounding_whitespace(typed, password):
    shown = io.StringIO()
    assert read_password("Password: ", io.BytesIO(typed), shown) == password
    assert shown.getvalue() == "Password: \n"


def test_read_password_consumes_only_the_first_line_of_stdin():
    stdin = io.BytesIO(b"secret\nthe value\n")
    assert read_password("", stdin, io.StringIO()) == "secret"
    assert stdin.read() == b"the value\n"


def test_echo_is_disabled_for_the_password_and_then_restored():
    ours, theirs = pty.openpty()
    try:
        with open(theirs, "rb", buffering=0, closefd=False) as raw:
            shown = _Typist(ours)
            assert read_password("Password: ", io.BufferedReader(raw), shown) == "secret"
            assert shown.echoing is False
        assert termios.tcgetattr(theirs)[3] & termios.ECHO
        os.set_blocking(ours, False)
        with pytest.raises(BlockingIOError):
            os.read(ours, 100)  # an echo would be here
    finally:
        os.close(ours)
        os.close(theirs)


class _Typist(io.StringIO):
    """Types the password as soon as the terminal's echo is off."""

    def __init__(self, terminal):
        super().__init__()
        self._terminal = terminal
        self._done = threading.Event()
        self.echoing = None

    def flush(self):
        if "\n" not in self.getvalue() and not self._done.is_set():
            threading.Thread(target=self._type).start()

    def _type(self):
        self._done.set()
        while termios.tcgetattr(self._terminal)[3] & termios.ECHO:
            pass
        self.echoing = False
        os.write(self._terminal, b"secret\n")


def test_control_characters_are_escaped_only_on_a_terminal(start_member):
    member = start_member()
    member.client.set(f"/d/{EVIL}", EVIL)
    member.client.set("/text", "one\n\ttwo")
    for words, out in (
        (["get", f"/d/{EVIL}"], f"{EVIL}\n"),
        (["set", "/x", EVIL], f"{EVIL}\n"),
        (["ls", "/d"], f"/d/{EVIL}\n"),
        (["get", "/text"], "one\n\ttwo\n"),
    ):
        assert member.ctl(*words) == Ran(0, out, "")
        shown = member.ctl(*words, terminal=True)
        assert shown == Ran(0, out.replace(EVIL, SHOWN), "")
    missing = ["get", f"/{EVIL}"]
    assert f"(/{EVIL})" in member.ctl(*missing).err
    assert f"(/{SHOWN})" in member.ctl(*missing, terminal=True).err
    for words in (["export"], ["-o", "extended", "get", "/x"], ["-o", "json", "get", "/x"]):
        assert "\x9b" in member.ctl(*words).out
        assert not set(member.ctl(*words, terminal=True).out) & set("\x1b\x9b\x85\u202e")


@pytest.fixture
def terminal():
    """Both ends of a terminal: keys are typed at the first, and read at the second."""
    outside, inside = os.openpty()
    with open(inside, encoding="utf-8") as stdin:
        yield outside, stdin
    os.close(outside)


def test_full_screen_redraws_on_resize_and_exits_on_q(terminal):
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
