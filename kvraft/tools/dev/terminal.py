"""The terminal of `kvraft dev`: `Editor` edits a line, `Screen` draws, `Keyboard` reads.

No library does this for a job that must keep running in the background. Python's `readline` blocks
its thread until Enter, and cannot redraw its line below other output. prompt_toolkit sets the
terminal's modes even in the background, where the kernel then stops the whole cluster.
"""

import asyncio
import codecs
import contextlib
import os
import re
import signal
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, TextIO
lazy import termios

from kvraft.lib import system
from kvraft.lib.system import loops

HISTORY_LINES: Final = 500
# A key is a character or an escape sequence; an incomplete sequence waits for more input.
_KEY: Final = re.compile(r"\x1b(?:\[[0-9;]*[^0-9;]|O.|[^\[O])|[^\x1b]", re.DOTALL)
_LAST_WORD: Final = re.compile(r"\S*\s*$")


class Editor:
    """A line editor with history, completion and the keys of a shell; does no I/O.

    `feed` changes `text` and `cursor`, and calls the callbacks.
    """

    def __init__(
        self,
        *,
        complete: Callable[[str], Sequence[str]],
        on_line: Callable[[str], None],
        on_completions: Callable[[Sequence[str]], None],
        on_eof: Callable[[], None],
    ) -> None:
        """`complete` returns the completions of a text, and `on_completions` shows several."""
        self.text = ""
        self.cursor = 0
        self._complete = complete
        self._on_line = on_line
        self._on_completions = on_completions
        self._on_eof = on_eof
        self._pending_input = ""
        self._history: list[str] = []
        # While a new line is edited, `_history_index` equals the length of the history.
        self._history_index = 0
        self._draft = ""

    def feed(self, typed: str) -> None:
        self._pending_input += typed
        while key := _KEY.match(self._pending_input):
            self._pending_input = self._pending_input[key.end() :]
            self._press(key[0])

    def _press(self, key: str) -> None:
        action = _KEY_BINDINGS.get(key)
        if action is not None:
            action(self)
        elif key.isprintable():
            self._insert(key)

    def _insert(self, text: str) -> None:
        self.text = self.text[: self.cursor] + text + self.text[self.cursor :]
        self.cursor += len(text)

    def _cut(self, start: int, end: int) -> None:
        self.text = self.text[:start] + self.text[end:]
        self.cursor = start

    def _set_text(self, text: str) -> None:
        self.text = text
        self.cursor = len(text)

    # --- key bindings ---------------------------------------------------------------------

    def _enter(self) -> None:
        line = self.text
        if line.strip() and self._history[-1:] != [line]:
            self._history = [*self._history[1 - HISTORY_LINES :], line]
        self._history_index = len(self._history)
        self._set_text("")
        self._on_line(line)

    def _eof_or_delete(self) -> None:
        if self.text:
            self._delete()
        else:
            self._on_eof()

    def _delete(self) -> None:
        self._cut(self.cursor, self.cursor + 1)

    def _backspace(self) -> None:
        if self.cursor:
            self._cut(self.cursor - 1, self.cursor)

    def _cut_word(self) -> None:
        word = _LAST_WORD.search(self.text[: self.cursor])
        assert word is not None, "it may be empty"
        self._cut(word.start(), self.cursor)

    def _cut_before(self) -> None:
        self._cut(0, self.cursor)

    def _cut_after(self) -> None:
        self._cut(self.cursor, len(self.text))

    def _left(self) -> None:
        self.cursor = max(0, self.cursor - 1)

    def _right(self) -> None:
        self.cursor = min(len(self.text), self.cursor + 1)

    def _home(self) -> None:
        self.cursor = 0

    def _end(self) -> None:
        self.cursor = len(self.text)

    def _history_previous(self) -> None:
        if self._history_index == len(self._history):
            self._draft = self.text
        if self._history_index:
            self._history_index -= 1
            self._set_text(self._history[self._history_index])

    def _history_next(self) -> None:
        if self._history_index < len(self._history):
            self._history_index += 1
            self._set_text([*self._history, self._draft][self._history_index])

    def _tab(self) -> None:
        before = self.text[: self.cursor]
        choices = self._complete(before)
        if not choices:
            return
        word = re.split(r"[\s,]", before)[-1]
        common = choices[0]
        while not all(choice.startswith(common) for choice in choices):
            common = common[:-1]
        self._insert(common[len(word) :])
        if len(choices) == 1:
            self._insert(" ")
        elif common == word:
            self._on_completions(choices)


# \x01 is Ctrl-A, \x02 Ctrl-B, and so on.
_KEY_BINDINGS: Final[dict[str, Callable[[Editor], None]]] = {
    "\r": Editor._enter,
    "\n": Editor._enter,
    "\t": Editor._tab,
    "\x01": Editor._home,
    "\x02": Editor._left,
    "\x04": Editor._eof_or_delete,
    "\x05": Editor._end,
    "\x06": Editor._right,
    "\x08": Editor._backspace,
    "\x0b": Editor._cut_after,
    "\x0e": Editor._history_next,
    "\x10": Editor._history_previous,
    "\x15": Editor._cut_before,
    "\x17": Editor._cut_word,
    "\x7f": Editor._backspace,
    "\x1b[3~": Editor._delete,
    "\x1b[1~": Editor._home,
    "\x1b[4~": Editor._end,
    **{
        f"\x1b{kind}{letter}": action
        for kind in "[O"
        for letter, action in (
            ("A", Editor._history_previous),
            ("B", Editor._history_next),
            ("C", Editor._right),
            ("D", Editor._left),
            ("F", Editor._end),
            ("H", Editor._home),
        )
    },
}


def visible_part(text: str, cursor: int, width: int) -> tuple[str, int]:
    """Return the part of a line that fits around the cursor, and its length after the cursor."""
    room = max(0, width - 1)  # the cursor may be after the text
    start = max(0, cursor - room)
    shown = text[start : start + room]
    return shown, len(shown) - (cursor - start)


_CLEAR_LINE: Final = "\r\x1b[K"
_PROMPT: Final = "> "
_DEFAULT_COLUMNS: Final = 80


class Screen:
    """Writes lines to a stream until it is closed; on a terminal also a prompt, and colour."""

    def __init__(self, out: TextIO, environ: Mapping[str, str]) -> None:
        self._out = out
        self.terminal = out.isatty() and environ.get("TERM") != "dumb" and not system.WINDOWS
        """Whether we can edit a line here. A Windows console does that itself."""
        self._colour = self.terminal and not environ.get("NO_COLOR")
        self._prompt_visible = False
        self._input_state = ("", 0)
        self._write_failed = False

    def line(self, text: str = "") -> None:
        """Print a line; a visible prompt is redrawn below it."""
        prompted = self._prompt_visible
        self._write((_CLEAR_LINE if prompted else "") + text + "\n")
        self._prompt_visible = False
        if prompted:
            self.prompt()

    def note(self, text: str) -> None:
        """Print a progress note, only on a terminal."""
        if self.terminal:
            self.line(self.dim(text))

    def prompt(self) -> None:
        """Show the prompt, on a terminal, with whatever was typed ahead."""
        if self.terminal and not self._prompt_visible:
            self._prompt_visible = True
            self._write(self._format_prompt_line())

    def show_input(self, text: str, cursor: int) -> None:
        """Redraw the line after the prompt, with the cursor at this character."""
        self._input_state = (text, cursor)
        if self._prompt_visible:
            self._write(_CLEAR_LINE + self._format_prompt_line())

    def echo_command(self, line: str) -> None:
        """Print an entered command above its result; without an editor the terminal echoes it."""
        if self.terminal:
            self._write((_CLEAR_LINE if self._prompt_visible else "") + _PROMPT + line + "\n")
        self._prompt_visible = False

    def leave_prompt(self) -> None:
        """End the prompt: the next text begins on a line of its own."""
        if self._prompt_visible:
            self._prompt_visible = False
            self._write("\n")

    def bold(self, text: str) -> str:
        return self._styled("1", text)

    def dim(self, text: str) -> str:
        return self._styled("2", text)

    def red(self, text: str) -> str:
        return self._styled("31", text)

    def _styled(self, code: str, text: str) -> str:
        return f"\x1b[{code}m{text}\x1b[0m" if self._colour else text

    def _format_prompt_line(self) -> str:
        shown, after_cursor = visible_part(*self._input_state, self._columns() - len(_PROMPT))
        return _PROMPT + shown + (f"\x1b[{after_cursor}D" if after_cursor else "")

    def _columns(self) -> int:
        try:
            return os.get_terminal_size(self._out.fileno()).columns or _DEFAULT_COLUMNS
        except OSError, ValueError:  # no terminal, or closed
            return _DEFAULT_COLUMNS

    def _write(self, text: str) -> None:
        if self._write_failed:
            return
        try:
            self._out.write(text)
            self._out.flush()
        except OSError:
            # Stop writing, but keep the cluster running, because it may have other users.
            self._write_failed = True


FOREGROUND_POLL_S: Final = 0.5
_READ_BYTES: Final = 4096
# This is the index of `lflag` in the list that `tcgetattr` returns.
_LOCAL_MODES: Final = 3


class Keyboard:
    """Reads from the terminal, but only while this process is in the foreground.

    The kernel stops a background process that reads from its terminal, so this class polls until it
    is in the foreground. A standard input that is not a terminal is left alone. For line editing
    the terminal is in cbreak mode without echo; `stop` restores it. `on_eof` is called at end of
    input.
    """

    def __init__(
        self,
        stdin: TextIO | None,
        *,
        on_ready: Callable[[], None],
        on_line: Callable[[str], None],
        on_eof: Callable[[], None],
        on_keys: Callable[[str], None] | None = None,
    ) -> None:
        """`on_ready` is called whenever this process becomes the foreground job.

        `on_keys`, if given, receives keys as they are typed, in place of `on_line` and `on_eof`.
        """
        self._loop = asyncio.get_running_loop()
        self._stdin = stdin
        self._on_ready = on_ready
        self._on_line = on_line
        self._on_eof = on_eof
        self._fd = -1
        self._reading = False
        self._timer: asyncio.TimerHandle | None = None
        self._partial_line = b""
        self._on_keys = on_keys
        self._decoder = codecs.getincrementaldecoder("utf-8")("replace")
        self._saved_modes: list[Any] | None = None  # the terminal's original modes

    def start(self) -> None:
        """Start reading, if standard input is a terminal."""
        try:
            if self._stdin is None or not system.is_terminal(self._stdin):
                return
            self._fd = self._stdin.fileno()
        except OSError, ValueError:  # closed
            return
        # Windows has no background jobs.
        if system.WINDOWS:
            self._on_ready()
            loops.read_console(self._stdin, self._on_line, self._on_eof)
            return
        # A shell may set its own terminal modes when it resumes a job.
        # The handler of SIGCONT restores cbreak mode.
        if self._on_keys is not None:
            self._loop.add_signal_handler(signal.SIGCONT, self._check_foreground)
        self._check_foreground()

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._stop_reading()
        if self._on_keys is not None:
            self._loop.remove_signal_handler(signal.SIGCONT)
        if self._saved_modes is not None and self._in_foreground():
            with contextlib.suppress(termios.error):
                termios.tcsetattr(self._fd, termios.TCSADRAIN, self._saved_modes)

    def _check_foreground(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._in_foreground():
            self._reading = True
            self._enter_cbreak_mode()
            self._loop.add_reader(self._fd, self._read)
            self._on_ready()
        else:
            self._stop_reading()
            self._timer = self._loop.call_later(FOREGROUND_POLL_S, self._check_foreground)

    def _enter_cbreak_mode(self) -> None:
        """Have the terminal deliver every key at once, if there is an `on_keys`."""
        if self._on_keys is None:
            return
        with contextlib.suppress(termios.error):  # the terminal is gone
            modes = termios.tcgetattr(self._fd)
            if self._saved_modes is None:
                self._saved_modes = [*modes]
            modes[_LOCAL_MODES] &= ~(termios.ICANON | termios.ECHO)
            termios.tcsetattr(self._fd, termios.TCSADRAIN, modes)

    def _stop_reading(self) -> None:
        if self._reading:
            self._reading = False
            self._loop.remove_reader(self._fd)

    def _in_foreground(self) -> bool:
        try:
            return os.tcgetpgrp(self._fd) == os.getpgrp()
        except OSError:
            # The terminal is gone, or is not the controlling terminal of this process.
            return False

    def _read(self) -> None:
        if not self._in_foreground():
            self._check_foreground()
            return
        try:
            data = os.read(self._fd, _READ_BYTES)
        except OSError:
            # The terminal is probably gone, so stop reading from it.
            self.stop()
            return
        if not data:
            self.stop()
            self._on_eof()
            return
        if self._on_keys is not None:
            self._on_keys(self._decoder.decode(data))
            return
        *lines, self._partial_line = (self._partial_line + data).split(b"\n")
        for line in lines:
            self._on_line(line.decode("utf-8", "replace"))
