"""The screen, the line editor and the keyboard of `kvraft dev`."""

import asyncio
import io
import os
import pty
import select
import signal
import sys
import termios
from collections.abc import Iterator, Sequence
from typing import TextIO

import pytest

from kvraft.tools.dev import terminal
from kvraft.tools.dev.terminal import HISTORY_LINES, Editor, Keyboard, Screen, visible_part
from tests.support.loops import until
from tests.support.terminals import Terminal


class Broken(io.StringIO):
    writes = 0

    def write(self, text: str) -> int:
        self.writes += 1
        raise BrokenPipeError


def test_a_terminal_gets_colour_and_a_prompt() -> None:
    out = Terminal()
    screen = Screen(out, {})
    screen.line(screen.bold("up"))
    screen.prompt()
    screen.prompt()
    screen.line(screen.red("nobody leads"))
    screen.leave_prompt()
    screen.leave_prompt()
    assert out.getvalue() == "\x1b[1mup\x1b[0m\n> \r\x1b[K\x1b[31mnobody leads\x1b[0m\n> \n"


def test_a_typed_command_stays_above_its_result() -> None:
    out = Terminal()
    screen = Screen(out, {})
    screen.prompt()
    screen.show_input("hel", 1)
    screen.line("m1 leads")  # the pending input is redrawn below this line
    screen.echo_command("heal")
    screen.show_input("", 0)
    screen.echo_command("ahead")  # before there was a prompt again
    screen.line("done")
    assert out.getvalue() == (
        "> \r\x1b[K> hel\x1b[2D\r\x1b[Km1 leads\n> hel\x1b[2D\r\x1b[K> heal\n> ahead\ndone\n"
    )


def test_non_terminal_output_has_no_prompt_or_color() -> None:
    out = io.StringIO()
    screen = Screen(out, {})
    screen.prompt()
    screen.note("for somebody who waits")
    screen.echo_command("typed into a file")
    screen.line(screen.dim("up"))
    screen.leave_prompt()
    assert out.getvalue() == "up\n"


def test_no_color_and_dumb_terminal_disable_color() -> None:
    assert Screen(Terminal(), {"NO_COLOR": "1"}).bold("x") == "x"
    out = Terminal()
    screen = Screen(out, {"TERM": "dumb"})
    screen.prompt()
    screen.line(screen.bold("x"))
    assert out.getvalue() == "x\n"


@pytest.mark.parametrize("calls", [1, 3])
def test_screen_stops_writing_after_a_broken_pipe(calls: int) -> None:
    out = Broken()
    screen = Screen(out, {})
    for _ in range(calls):
        screen.line("x")
    assert out.writes == 1


UP, DOWN, RIGHT, LEFT = (f"\x1b[{letter}" for letter in "ABCD")
HOME, END, DELETE, TAB = "\x1b[H", "\x1bOF", "\x1b[3~", "\t"


class Typed:
    def __init__(self) -> None:
        self.lines: list[str] = []
        self.choices: list[Sequence[str]] = []
        self.ended = 0
        self.editor = Editor(
            complete=self._complete,
            on_line=self.lines.append,
            on_completions=self.choices.append,
            on_eof=self._end,
        )

    def _complete(self, text: str) -> Sequence[str]:
        words = ("status", "stop", "start", "heal", "m1", "m2")
        return [word for word in words if word.startswith(text.split(" ")[-1].split(",")[-1])]

    def _end(self) -> None:
        self.ended += 1


@pytest.mark.parametrize(
    ("keys", "text", "cursor"),
    [
        ("heal", "heal", 4),
        ("hxeal" + LEFT * 3 + "\x7f", "heal", 1),
        ("eal" + HOME + "h" + END + "!", "heal!", 5),
        ("heal" + "\x01" + DELETE + "\x05" + "\x08", "ea", 2),
        ("ab" + LEFT * 5 + RIGHT * 9, "ab", 2),
        ("set /a 1  \x17", "set /a ", 7),
        ("\x17\x7f", "", 0),
        ("kill m1\x1bb\x02\x15", "1", 0),  # Alt-b does nothing
        ("kill m1" + LEFT * 3 + "\x0b", "kill", 4),
        ("heal" + LEFT + "\x04", "hea", 3),
        ("größe\x7f", "größ", 4),
        ("a\x00\x1b[15~b", "ab", 2),
        ("hea" + TAB, "heal ", 5),
        ("st" + TAB, "st", 2),
        ("sta" + TAB + "t" + TAB, "status ", 7),
        ("partition m1,m2" + TAB, "partition m1,m2 ", 16),
        ("x" + TAB, "x", 1),
    ],
)
def test_editing_keys_change_text_and_cursor(keys: str, text: str, cursor: int) -> None:
    typed = Typed()
    typed.editor.feed(keys)
    assert (typed.editor.text, typed.editor.cursor) == (text, cursor)
    assert not typed.lines


def test_escape_sequence_may_be_split_across_reads() -> None:
    typed = Typed()
    for piece in ("b", "\x1b", "[", "D", "a\r"):
        typed.editor.feed(piece)
    assert typed.lines == ["ab"]


def test_arrow_keys_browse_a_limited_history() -> None:
    typed = Typed()
    editor = typed.editor
    editor.feed(f"one\ntwo\rtwo\r\r{UP}{UP}")
    assert typed.lines == ["one", "two", "two", ""]
    assert editor.text == "one"
    editor.feed(f"{UP}{DOWN}{DOWN}{DOWN}dra{UP}{DOWN}ft")
    assert editor.text == "draft"
    editor.feed(f"{UP}!\r")
    assert typed.lines[-1] == "two!"
    for number in range(HISTORY_LINES + 5):
        editor.feed(f"{number}\r")
    editor.feed(UP * 2 * HISTORY_LINES)
    assert editor.text == "5"


def test_tab_lists_choices_and_ctrl_d_on_an_empty_line_is_eof() -> None:
    typed = Typed()
    typed.editor.feed("st\t\x04")
    assert typed.choices == [["status", "stop", "start"]]
    assert not typed.ended
    typed.editor.feed("\x15\x04")
    assert typed.ended == 1


@pytest.mark.parametrize(
    ("cursor", "width", "seen"),
    [(0, 20, ("0123456789", 10)), (10, 20, ("0123456789", 0)), (10, 5, ("6789", 0))]
    + [(2, 5, ("0123", 2)), (6, 5, ("2345", 0)), (3, 0, ("", 0))],
)
def test_long_lines_are_shown_around_the_cursor(
    cursor: int, width: int, seen: tuple[str, int]
) -> None:
    assert visible_part("0123456789", cursor, width) == seen


class Recorder:
    def __init__(self, stdin: TextIO | None, *, keys: bool = False) -> None:
        self.lines: list[str] = []
        self.ready = 0
        self.ended = 0
        self.keyboard = Keyboard(
            stdin,
            on_ready=self._ready,
            on_line=self.lines.append,
            on_eof=self._end,
            on_keys=self.lines.append if keys else None,
        )

    def _ready(self) -> None:
        self.ready += 1

    def _end(self) -> None:
        self.ended += 1

    async def until(self, *lines: str) -> None:
        await until(lambda: tuple(self.lines) == lines)


class Typist:
    """A pseudo-terminal that the test types into."""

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


@pytest.mark.asyncio
async def test_keyboard_delivers_only_complete_lines(typist: Typist) -> None:
    recorder = Recorder(typist.stdin)
    recorder.keyboard.start()
    assert recorder.ready == 1
    typist.type(b"status\nhe")
    await recorder.until("status")
    typist.type(b"al\n\n")
    await recorder.until("status", "heal", "")
    typist.type(b"\x04")
    await until(lambda: recorder.ended)
    recorder.keyboard.stop()


@pytest.mark.asyncio
async def test_raw_mode_delivers_keys_and_restores_terminal_settings(
    typist: Typist,
) -> None:
    before = termios.tcgetattr(typist.stdin)
    recorder = Recorder(typist.stdin, keys=True)
    recorder.keyboard.start()
    typist.type("ü".encode()[:1])
    typist.type("ü".encode()[1:] + b"\x04")
    await until(lambda: "".join(recorder.lines) == "ü\x04")
    # a shell that brings the job back has set its own modes
    termios.tcsetattr(typist.stdin, termios.TCSANOW, before)
    os.kill(os.getpid(), signal.SIGCONT)
    await until(lambda: recorder.ready >= 2)
    assert termios.tcgetattr(typist.stdin) != before
    recorder.keyboard.stop()
    assert termios.tcgetattr(typist.stdin) == before
    assert not recorder.ended
    assert select.select([typist.master], [], [], 0)[0] == []  # nothing was echoed


@pytest.mark.asyncio
async def test_background_job_does_not_read_the_terminal(
    typist: Typist, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(terminal, "FOREGROUND_POLL_S", 0.005)
    foreground = [False]
    group = os.getpgrp()
    monkeypatch.setattr(os, "tcgetpgrp", lambda handle: group if foreground[0] else group + 1)
    recorder = Recorder(typist.stdin)
    recorder.keyboard.start()
    typist.type(b"one\n")
    await asyncio.sleep(0.02)
    assert not recorder.lines
    assert not recorder.ready
    foreground[0] = True
    await recorder.until("one")
    foreground[0] = False
    typist.type(b"two\n")
    await asyncio.sleep(0.02)
    assert recorder.lines == ["one"]
    foreground[0] = True
    await recorder.until("one", "two")
    recorder.keyboard.stop()


@pytest.mark.asyncio
async def test_non_terminal_stdin_is_not_read() -> None:
    recorder = Recorder(None)
    recorder.keyboard.start()
    read, write = os.pipe()
    os.write(write, b"status\n")
    os.close(write)
    with os.fdopen(read) as stream:
        piped = Recorder(stream)
        piped.keyboard.start()
        await asyncio.sleep(0.01)
        piped.keyboard.stop()
        assert stream.read() == "status\n"
    closed = Recorder(stream)
    closed.keyboard.start()
    assert not recorder.ready + piped.ready + closed.ready
    recorder.keyboard.stop()


@pytest.mark.asyncio
async def test_a_terminal_without_a_foreground_process_is_not_read() -> None:
    typist = Typist()
    try:
        recorder = Recorder(typist.stdin)
        recorder.keyboard.start()
        assert not recorder.ready
        recorder.keyboard.stop()
    finally:
        typist.close()
    assert sys.stdin is not typist.stdin
