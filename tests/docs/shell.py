"""Runs a page's commands: `Shell` is one bash that keeps variables, directories and jobs.

Each command has its own `Screen` for stdout and stderr. Its background jobs keep writing there, so
their output is never mistaken for that of later commands. A command's exit is reported on a
separate channel, so no output can be mistaken for it. Servers run on a `Terminal`, where they
behave as they do for a reader: `kvraft dev` accepts commands there.
"""

import contextlib
import fcntl
import os
import select
import signal
import subprocess
import termios
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Final

# Reads commands from descriptor 3, each preceded by the name of its screen; both are
# NUL-terminated. Writes each exit code to descriptor 4.
_LOOP: Final = """
while IFS= read -r -d '' screen <&3 && IFS= read -r -d '' command <&3; do
  eval "$command" </dev/null >"$screen" 2>&1 3<&- 4>&-
  printf '%s\\n' "$?" >&4
done
"""
# The pipe buffer of a screen, which may not be read for a while.
_SCREEN_BYTES: Final = 1 << 18
_READ_BYTES: Final = 65536
STOP_TIMEOUT_S: Final = 3.0


class ShellError(Exception):
    """A command that did not exit in time."""


class Screen:
    """The output of one command and its background jobs."""

    def __init__(self) -> None:
        self._read, self._write = os.pipe()
        with contextlib.suppress(PermissionError):  # over the user's limit: keep the default
            fcntl.fcntl(self._write, fcntl.F_SETPIPE_SZ, _SCREEN_BYTES)
        os.set_blocking(self._read, False)
        self._text = b""
        self.closed = False
        """Whether the output is complete: all writers have closed the pipe."""

    @property
    def name(self) -> str:
        """A path under which another process can write to it."""
        return f"/proc/{os.getpid()}/fd/{self._write}"

    def fileno(self) -> int:
        """For `select`."""
        return self._read

    def leave(self) -> None:
        """Close our write end after the command exits; only background jobs still write."""
        if self._write >= 0:
            os.close(self._write)
            self._write = -1

    def lines(self) -> list[str]:
        """All that has been printed."""
        while not self.closed:
            try:
                data = os.read(self._read, _READ_BYTES)
            except BlockingIOError:
                break
            self._text += data
            if not data:
                self.closed = True
                os.close(self._read)
        lines = self._text.decode("utf-8", "replace").split("\n")
        return lines[:-1] if lines[-1] == "" else lines

    def close(self) -> None:
        """Close both ends of the pipe."""
        self.leave()
        if not self.closed:
            self.closed = True
            os.close(self._read)


class Shell:
    """A bash in a directory, in a process group of its own."""

    def __init__(self, directory: Path, environment: Mapping[str, str]) -> None:
        command_end, self._commands = os.pipe()
        self._ends, end_end = os.pipe()
        # bash wants them as 3 and 4; a shell that only moves descriptors does that safely
        self._process = subprocess.Popen(
            ["bash", "-c", f'exec bash --noprofile --norc -c "$0" 3<&{command_end} 4>&{end_end}']
            + [_LOOP],
            cwd=directory,
            env=dict(environment),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            pass_fds=(command_end, end_end),
            start_new_session=True,
        )
        os.close(command_end)
        os.close(end_end)
        self._reported = b""
        self._screens: list[Screen] = []

    def begin(self, command: str) -> Screen:
        """Start a command without waiting for it to exit."""
        screen = Screen()
        self._screens.append(screen)
        os.write(self._commands, f"{screen.name}\0{command}\0".encode())
        return screen

    def run(self, command: str, timeout_s: float) -> tuple[int, Screen]:
        """Run a command; return its exit code and its output."""
        screen = self.begin(command)
        status = self.ended(timeout_s)
        if status is None:
            raise ShellError(f"did not exit within {timeout_s:g} s: {command}")
        return status, screen

    def ended(self, timeout_s: float = 0.0) -> int | None:
        """The exit code of the command that was begun; None while it runs."""
        deadline = time.monotonic() + timeout_s
        while b"\n" not in self._reported:
            unfinished = {s.fileno(): s for s in self._screens if not s.closed}
            left = max(0, deadline - time.monotonic())
            ready, _, _ = select.select([self._ends, *unfinished], [], [], left)
            if not ready:
                return None
            for number in unfinished.keys() & set(ready):
                unfinished[number].lines()  # a full screen blocks the program that writes
            if self._ends not in ready:
                continue
            data = os.read(self._ends, 4096)
            if not data:  # the shell itself has ended: `exit` was typed
                self._screens[-1].leave()
                return self._process.wait()
            self._reported += data
        status, _, self._reported = self._reported.partition(b"\n")
        self._screens[-1].leave()
        return int(status)

    def close(self) -> None:
        """Stop the shell and everything that was started in it."""
        for number in (signal.SIGTERM, signal.SIGKILL):
            try:
                os.killpg(self._process.pid, number)
                self._process.wait(3)
            except ProcessLookupError, subprocess.TimeoutExpired:
                continue
        self._process.wait()
        for descriptor in (self._commands, self._ends):
            os.close(descriptor)
        for screen in self._screens:
            screen.close()


class Terminal:
    """One command on a pseudo terminal, which neither echoes nor changes line ends."""

    def __init__(self, directory: Path, environment: Mapping[str, str], command: str) -> None:
        self._screen, inside = os.openpty()
        _, _, control, local, *rest = termios.tcgetattr(inside)
        termios.tcsetattr(inside, termios.TCSANOW, [0, 0, control, local & ~termios.ECHO, *rest])
        self._process = subprocess.Popen(
            # a session with that terminal, whose first process is the command itself
            ["setsid", "--ctty", "bash", "-c", f"exec {command}"],
            cwd=directory,
            env=dict(environment),
            stdin=inside,
            stdout=inside,
            stderr=inside,
        )
        os.close(inside)
        self._text = b""

    def type(self, line: str) -> None:
        """Type a line, and Enter."""
        os.write(self._screen, line.encode() + b"\n")

    def peek(self) -> list[str]:
        """The whole lines printed since the last call of `output`."""
        while select.select([self._screen], [], [], 0)[0]:
            try:
                data = os.read(self._screen, _READ_BYTES)
            except OSError:  # the command has ended
                break
            if not data:
                break
            self._text += data
        return self._text.decode("utf-8", "replace").split("\n")[:-1]

    def output(self) -> list[str]:
        """Like `peek`, but consume the lines."""
        lines = self.peek()
        self._text = self._text[self._text.rfind(b"\n") + 1 :]
        return lines

    def close(self) -> None:
        """Stop the command with SIGINT, then SIGTERM, then SIGKILL."""
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGKILL):
            if self._process.poll() is not None:
                break
            os.killpg(self._process.pid, number)
            deadline = time.monotonic() + STOP_TIMEOUT_S
            while self._process.poll() is None and time.monotonic() < deadline:
                self.peek()  # a full terminal blocks the program that writes
                time.sleep(0.01)
        self._process.wait()
        os.close(self._screen)
