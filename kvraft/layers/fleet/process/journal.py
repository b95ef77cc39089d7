"""The output of a unit: read from pipes, and written with timestamps to size-limited files.

    1766219321042417 docker 379 Hello World

Each line names the program that wrote it; `systemd` writes the unit's events, in the wording that
users search for. Must not know how journals are displayed.
"""

import contextlib
import io
import os
import re
import select
import time
from typing import BinaryIO, Final, NamedTuple

from kvraft.lib.files import PosixFiles

# A journal is rotated at this size, about 10,000 lines. One older file is kept, so a unit's journal
# takes up to about twice as much disk space.
MAX_JOURNAL_BYTES: Final = 1 << 20
MAX_LINE_BYTES: Final = 48 << 10  # longer lines are split, as by journald
READ_BYTES: Final = 64 << 10  # the capacity of a pipe
FOLLOW_INTERVAL_S: Final = 0.2  # polling interval for new lines: feels immediate
SYSTEMD_AUTHOR: Final = "systemd"
ROTATED_SUFFIX: Final = ".1"
_LEVEL_PREFIX: Final = re.compile(rb"^<[0-7]>")  # the log level, see sd-daemon(3)
_FILE_MODE: Final = 0o600  # output may contain secrets


class JournalEntry(NamedTuple):
    """A line of output."""

    time_us: int  # since 1970
    author: str
    pid: int
    text: str

    @property
    def time_s(self) -> float:
        return self.time_us / 1e6


class Journal:
    """Appends to the journal of a unit. On a full disk the unit runs on, and lines are lost."""

    def __init__(self, path: str) -> None:
        self._path = path
        self._descriptor = -1
        self._size = 0
        self._open()

    def write(self, time_s: float, author: str, pid: int, lines: list[bytes]) -> None:
        prefix = f"{round(time_s * 1e6)} {'_'.join(author.split()) or '?'} {pid} ".encode(
            "utf-8", "replace"
        )
        data = b"".join(prefix + line + b"\n" for line in lines)
        if self._size and self._size + len(data) > MAX_JOURNAL_BYTES:
            try:
                self._rotate()
            except OSError:
                # Drop the lines, as after a failed write below. A full disk must not stop the unit.
                return
        with contextlib.suppress(OSError):
            self._size += os.write(self._descriptor, data)

    def close(self) -> None:
        os.close(self._descriptor)

    def _rotate(self) -> None:
        full = self._descriptor
        with contextlib.suppress(FileNotFoundError):  # a previous attempt has renamed it
            os.rename(self._path, self._path + ROTATED_SUFFIX)
        self._open()
        os.close(full)

    def _open(self) -> None:
        flags = os.O_WRONLY | os.O_CREAT | os.O_APPEND
        self._descriptor = os.open(self._path, flags, _FILE_MODE)
        self._size = os.fstat(self._descriptor).st_size


class LineSplitter:
    """Splits a stream of bytes into lines."""

    def __init__(self) -> None:
        self._partial_line = b""

    def feed(self, data: bytes) -> list[bytes]:
        """Return the complete lines; empty data means EOF, which completes the last one."""
        *lines, self._partial_line = (self._partial_line + data).split(b"\n")
        if self._partial_line and (not data or len(self._partial_line) >= MAX_LINE_BYTES):
            lines.append(self._partial_line)
            self._partial_line = b""
        return [
            line[at : at + MAX_LINE_BYTES]
            for line in lines
            for at in range(0, max(1, len(line)), MAX_LINE_BYTES)
        ]


class JournalReader:
    """Reads a journal while others write to it, without losing lines at a rotation."""

    def __init__(self, path: str) -> None:
        self._path = path
        self._file = _open_if_exists(path)
        self._partial_line = b""

    def last(self, count: int) -> list[JournalEntry]:
        """Return the last `count` entries; `read_new` continues after them."""
        found: list[JournalEntry] = []
        with _open_if_exists(self._path + ROTATED_SUFFIX) or io.BytesIO() as older:
            if self._file is None or not _is_file_at(self._file, self._path + ROTATED_SUFFIX):
                found = _parse_entries(older.read().split(b"\n"))
        found += self.read_new()
        return found[max(0, len(found) - count) :]

    def read_new(self) -> list[JournalEntry]:
        *lines, self._partial_line = (self._partial_line + self._read()).split(b"\n")
        return _parse_entries(lines)

    def close(self) -> None:
        if self._file is not None:
            self._file.close()

    def _read(self) -> bytes:
        data = b"" if self._file is None else self._file.read()
        if data or (self._file is not None and _is_file_at(self._file, self._path)):
            return data
        following = _open_if_exists(self._path)
        if following is None:
            return b""  # nothing yet, or the unit was forgotten
        if self._file is not None:
            data = self._file.read()  # written just before the rotation
            self._file.close()
        self._file = following
        return data + following.read()


def _open_if_exists(path: str) -> BinaryIO | None:
    try:
        return open(path, "rb")
    except FileNotFoundError:
        return None


def _is_file_at(file: BinaryIO, path: str) -> bool:
    return not PosixFiles().is_gone(path, file.fileno())


def _parse_entries(lines: list[bytes]) -> list[JournalEntry]:
    return [entry for line in lines if (entry := _parse_entry(line)) is not None]


def _parse_entry(line: bytes) -> JournalEntry | None:
    """Parse a line; None if it is corrupt."""
    parts = line.decode("utf-8", "replace").split(" ", 3)
    if len(parts) < 4 or not (parts[0].isdecimal() and parts[2].isdecimal()):
        return None
    return JournalEntry(int(parts[0]), parts[1], int(parts[2]), parts[3])


class _Source(NamedTuple):
    author: str
    pid: int
    lines: LineSplitter


class OutputPipes:
    """The output pipes of a unit's processes, registered with the runner's poll loop."""

    def __init__(self, journal: Journal, poll: select.poll, *, has_levels: bool = True) -> None:
        self._journal = journal
        self._poll = poll
        self._has_levels = has_levels
        self._sources: dict[int, _Source] = {}

    def add(self, pipe: int, author: str, pid: int) -> None:
        """Start reading a pipe, until all its writers have closed it."""
        os.set_blocking(pipe, False)
        self._sources[pipe] = _Source(author, pid, LineSplitter())
        self._poll.register(pipe, select.POLLIN)

    def read(self, pipe: int) -> bool:
        """Read the available output; False if there was none, or this is not a process's pipe."""
        source = self._sources.get(pipe)
        if source is None:
            return False
        try:
            data = os.read(pipe, READ_BYTES)
        except BlockingIOError:
            return False
        self._write_lines(source, data)
        if not data:
            self._close(pipe)
        return bool(data)

    def read_rest(self) -> None:
        """Read what exited processes have written; others may still write."""
        for pipe in list(self._sources):
            if self.read(pipe):
                # Read again to detect EOF, which flushes a last line that has no newline.
                self.read(pipe)

    def close(self) -> None:
        """Read what is there, and no more."""
        self.read_rest()
        for pipe, source in list(self._sources.items()):
            self._write_lines(source, b"")
            self._close(pipe)

    def _write_lines(self, source: _Source, data: bytes) -> None:
        """Write lines to the journal as journald does: without blank ones, and without levels."""
        lines = (
            _LEVEL_PREFIX.sub(b"", part.rstrip()) if self._has_levels else part.rstrip()
            for line in source.lines.feed(data)
            for part in line.split(b"\0")
        )
        if found := [line for line in lines if line]:
            self._journal.write(time.time(), source.author, source.pid, found)

    def _close(self, pipe: int) -> None:
        self._poll.unregister(pipe)
        os.close(pipe)
        del self._sources[pipe]
