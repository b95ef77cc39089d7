"""Reads typed lines, but only while this process may read from the terminal.

A process in the background that reads from its terminal is stopped by the kernel. So nothing is
read while another job is in the foreground, and a look now and then tells when that has changed.
Where standard input is no terminal, it is left alone. Where a line is edited, each key is taken at
once and the terminal echoes nothing; at the end it is as it was.
"""

from __future__ import annotations

import asyncio
import codecs
import contextlib
import os
import signal
import termios
from collections.abc import Callable
from typing import Any, Final, TextIO

FOREGROUND_POLL_S: Final = 0.5
_READ_BYTES: Final = 4096
_LOCAL_MODES: Final = 3  # where `tcgetattr` has them


class Keyboard:
    """Calls `on_line` for each line, and `on_end` when the user says that there are no more."""

    def __init__(
        self,
        stdin: TextIO | None,
        *,
        on_ready: Callable[[], None],
        on_line: Callable[[str], None],
        on_end: Callable[[], None],
        on_keys: Callable[[str], None] | None = None,
    ) -> None:
        """`on_ready`: the terminal is ours, from the start or again.

        `on_keys`: takes the keys as they are typed, in place of lines and their end.
        """
        self._loop = asyncio.get_running_loop()
        self._stdin = stdin
        self._on_ready = on_ready
        self._on_line = on_line
        self._on_end = on_end
        self._fd = -1
        self._reading = False
        self._timer: asyncio.TimerHandle | None = None
        self._partial_line = b""
        self._on_keys = on_keys
        self._decoder = codecs.getincrementaldecoder("utf-8")("replace")
        self._modes: list[Any] | None = None  # of the terminal, as they were

    def start(self) -> None:
        """Begin to listen, if there is a terminal."""
        try:
            if self._stdin is None or not self._stdin.isatty():
                return
            self._fd = self._stdin.fileno()
        except (OSError, ValueError):  # closed
            return
        if self._on_keys is not None:  # a shell that goes on with a job may set modes of its own
            self._loop.add_signal_handler(signal.SIGCONT, self._check_foreground)
        self._check_foreground()

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._stop_reading()
        if self._on_keys is not None:
            self._loop.remove_signal_handler(signal.SIGCONT)
        if self._modes is not None and self._in_foreground():
            with contextlib.suppress(termios.error):
                termios.tcsetattr(self._fd, termios.TCSADRAIN, self._modes)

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
        """Set the terminal to hand over every key, if `on_keys` wants them."""
        if self._on_keys is None:
            return
        with contextlib.suppress(termios.error):  # it is gone
            modes = termios.tcgetattr(self._fd)
            if self._modes is None:
                self._modes = [*modes]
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
            return False  # the terminal is gone, or not the one that controls us

    def _read(self) -> None:
        if not self._in_foreground():
            self._check_foreground()
            return
        try:
            data = os.read(self._fd, _READ_BYTES)
        except OSError:  # the terminal is gone; SIGHUP says so, too
            self.stop()
            return
        if not data:
            self.stop()
            self._on_end()
            return
        if self._on_keys is not None:
            self._on_keys(self._decoder.decode(data))
            return
        *lines, self._partial_line = (self._partial_line + data).split(b"\n")
        for line in lines:
            self._on_line(line.decode("utf-8", "replace"))
