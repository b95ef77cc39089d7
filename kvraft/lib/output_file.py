"""The output file of a command, such as a backup or an export, written as cp and tar would.

* `-` is standard output.
* Pipes, devices and open descriptors (`/dev/stdout`, `/dev/fd/3`) are written to, never replaced.
* A symbolic link is followed. A write-protected file is rejected.
* A regular file appears complete or not at all, and no error or catchable signal leaves a temporary
  file. An existing file is overwritten in place only if its directory is read-only, or if it is
  private to another user and group.
* The content is secret, so a new file has mode 0600. A replaced file keeps its owner, and keeps its
  mode unless that gave access to all users.
"""

import os
import signal
import stat
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from types import FrameType
from typing import BinaryIO, TextIO

from kvraft.errors import CallerError
from kvraft.lib import system
from kvraft.lib.atomic_file import AtomicFile, FileError
from kvraft.lib.files import FILE_MODE, TEMPORARY_SUFFIX, PosixFiles, with_read_only_advice

type Write = Callable[[bytes], None]


class OutputError(CallerError):
    """The output cannot be written."""


class OutputFile:
    """A destination that has been examined, but not opened."""

    def __init__(self, name: str, stdout: TextIO) -> None:
        """Examine the destination `name`. Raises OutputError."""
        if not os.path.basename(name) or (name != "-" and os.path.isdir(name)):
            raise OutputError(f"{name!r} is a directory or empty; specify a file name")
        self.name = name
        self._stdout = stdout
        self._path = os.path.realpath(name)
        self._old_stat: os.stat_result | None = None
        if name != "-":
            with _as_output_error(name), suppress(FileNotFoundError):
                self._old_stat = os.stat(name)
        self.is_stdout = name == "-" or self._is_open_as(stdout)
        """If so, the command must print its messages elsewhere."""
        self.is_atomic = not (self.is_stdout or system.WINDOWS) and self._is_replaceable()
        """If not, what has been written cannot be taken back."""

    def _is_open_as(self, stream: TextIO) -> bool:
        try:
            return self._old_stat is not None and os.path.samestat(
                self._old_stat, os.fstat(stream.fileno())
            )
        except OSError:
            return False

    def _is_replaceable(self) -> bool:
        return self._old_stat is None or (
            stat.S_ISREG(self._old_stat.st_mode)
            and not (os.path.islink(self.name) and self.name.startswith(("/dev/", "/proc/")))
            # Only root can keep another user's ownership; keeping the content secret comes first.
            and (
                os.geteuid() in (0, self._old_stat.st_uid)
                or self._old_stat.st_mode & stat.S_IRWXO != 0
            )
            and os.access(self._path, os.W_OK)
            and os.access(os.path.dirname(self._path), os.W_OK)
        )

    @contextmanager
    def open(self) -> Iterator[Write]:
        """Yield a function that writes; the output is complete when the block ends normally.

        Raises OutputError, also for an OSError in the block.
        """
        name = "standard output" if self.name == "-" else self.name
        with _as_output_error(name), ExitStack() as stack:
            # An event loop would postpone Ctrl-C until everything has been written.
            if callable(signal.getsignal(signal.SIGINT)):
                stack.enter_context(_signal_handler(signal.SIGINT, signal.default_int_handler))
            file: BinaryIO = self._stdout.buffer
            if not self.is_stdout:
                path = stack.enter_context(self._replacement()) if self.is_atomic else self.name
                file = stack.enter_context(open(path, "wb"))

            def write(data: bytes) -> None:
                try:
                    file.write(data)
                except OSError as error:
                    # The caller would attribute a plain OSError to its input instead of this
                    # output.
                    raise _output_error(name, error) from error

            yield write
            file.flush()

    @contextmanager
    def _replacement(self) -> Iterator[str]:
        """Yield the path of a temporary file that becomes the destination."""
        with AtomicFile(self._path, suffix=TEMPORARY_SUFFIX) as new, ExitStack() as stack:
            for number in (signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT):
                if signal.getsignal(number) == signal.SIG_DFL:
                    stack.enter_context(_signal_handler(number, partial(_remove_and_die, new.path)))
            yield new.path
            if old := self._old_stat:
                mode = FILE_MODE if old.st_mode & stat.S_IRWXO else stat.S_IMODE(old.st_mode)
                new.fill(b"", mode, old.st_uid, old.st_gid)
            new.replace()
        # A directory without read permission accepts new files, but cannot be opened for a sync.
        with suppress(PermissionError):
            PosixFiles().sync_dir(os.path.dirname(self._path))


@contextmanager
def _signal_handler(
    number: int, handler: Callable[[int, FrameType | None], object]
) -> Iterator[None]:
    with ExitStack() as stack:
        if threading.current_thread() is threading.main_thread():
            stack.callback(signal.signal, number, signal.signal(number, handler))
        yield


def _remove_and_die(path: str, number: int, _: FrameType | None) -> None:
    with suppress(OSError):
        os.unlink(path)
    signal.signal(number, signal.SIG_DFL)
    signal.raise_signal(number)
    # Process 1 of a container survives the signal, since default actions do not apply to it.
    os._exit(128 + number)


@contextmanager
def _as_output_error(name: str) -> Iterator[None]:
    try:
        yield
    except (OSError, FileError) as error:
        raise _output_error(name, error) from error


def _output_error(name: str, error: Exception) -> OutputError:
    # The text of a FileError begins with the temporary path, which means nothing to the user.
    reason = getattr(error, "strerror", None) or str(error).rpartition(": ")[2]
    return OutputError(f"cannot write {name}: {with_read_only_advice(reason.lower())}")
