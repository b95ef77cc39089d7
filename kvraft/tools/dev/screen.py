"""Writes for the user of `kvraft dev`: lines; on a terminal also a prompt, and colour."""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import Final, TextIO

from kvraft.tools.dev.editor import window

_CLEAR_LINE: Final = "\r\x1b[K"
_PROMPT: Final = "> "
_USUAL_COLUMNS: Final = 80


class Screen:
    """Writes to one stream, until that is closed."""

    def __init__(self, out: TextIO, environ: Mapping[str, str]) -> None:
        self._out = out
        self.terminal = out.isatty() and environ.get("TERM") != "dumb"
        """Whether a line can be edited here."""
        self._colour = self.terminal and not environ.get("NO_COLOR")
        self._prompted = False
        self._typed = ("", 0)
        self._broken = False

    def line(self, text: str = "") -> None:
        """A line that stays; a prompt that was shown comes again below it."""
        prompted = self._prompted
        self._write((_CLEAR_LINE if prompted else "") + text + "\n")
        self._prompted = False
        if prompted:
            self.prompt()

    def note(self, text: str) -> None:
        """A line for a user who waits; only on a terminal."""
        if self.terminal:
            self.line(self.dim(text))

    def prompt(self) -> None:
        """Ask for a command, on a terminal; what was typed ahead stands there already."""
        if self.terminal and not self._prompted:
            self._prompted = True
            self._write(self._input())

    def typed(self, text: str, cursor: int) -> None:
        """The line after the prompt has changed, and the cursor stands at this character."""
        self._typed = (text, cursor)
        if self._prompted:
            self._write(_CLEAR_LINE + self._input())

    def entered(self, line: str) -> None:
        """Keep a typed command above its answer; without an editor the terminal does so."""
        if self.terminal:
            self._write((_CLEAR_LINE if self._prompted else "") + _PROMPT + line + "\n")
        self._prompted = False

    def leave_prompt(self) -> None:
        """End the prompt: the next text begins on a line of its own."""
        if self._prompted:
            self._prompted = False
            self._write("\n")

    def bold(self, text: str) -> str:
        return self._styled("1", text)

    def dim(self, text: str) -> str:
        return self._styled("2", text)

    def red(self, text: str) -> str:
        return self._styled("31", text)

    def _styled(self, code: str, text: str) -> str:
        return f"\x1b[{code}m{text}\x1b[0m" if self._colour else text

    def _input(self) -> str:
        shown, after_cursor = window(*self._typed, self._columns() - len(_PROMPT))
        return _PROMPT + shown + (f"\x1b[{after_cursor}D" if after_cursor else "")

    def _columns(self) -> int:
        try:
            return os.get_terminal_size(self._out.fileno()).columns or _USUAL_COLUMNS
        except (OSError, ValueError):  # no terminal, or closed
            return _USUAL_COLUMNS

    def _write(self, text: str) -> None:
        if self._broken:
            return
        try:
            self._out.write(text)
            self._out.flush()
        except OSError:
            self._broken = True  # the cluster goes on: it may have other users
