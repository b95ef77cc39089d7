"""Writes a file atomically, for confd, fleet, cloud-config and commands; members use `files.py`.

Even after a crash, the destination is the old file or the new one. The exception is a destination
that is a mount point, which can only be overwritten in place.
"""

import contextlib
import errno
import os
import re
import stat
import time
from types import TracebackType
from typing import Final, Self

from kvraft.errors import CallerError
from kvraft.lib import system
from kvraft.lib.files import PosixFiles

DEFAULT_MODE: Final = 0o644
# An unlocked temporary file of this age was abandoned: locking a new one takes microseconds.
STALE_S: Final = 60.0
# A temporary file's name includes at most this much of the destination's name. The rest of the 255
# bytes that a name may have is left for numbers and a suffix.
_MAX_STEM_BYTES: Final = 200
# A temporary file whose name has this digit before the random number may be removed once it is
# abandoned. Files created with `keep` lack the digit.
_REMOVABLE_MARK: Final = "0"


class FileError(CallerError):
    """A file cannot be read or written; the message is Go's."""


class AtomicFile:
    """A temporary file next to its destination; a context manager that removes it unless renamed.

    With `keep`, a complete file that was not renamed remains for inspection.

    A lock on the open file shows other processes that it is in use. To hold more files than there
    are descriptors, give them a common `guard`, whose lock covers them all, and `close` them.
    """

    def __init__(
        self, dest: str, keep: bool = False, guard: AtomicFile | None = None, suffix: str = ""
    ) -> None:
        """Create the empty temporary file. Raises FileError."""
        directory, name = os.path.split(guard.dest if guard else dest)
        name = os.fsencode(name)[:_MAX_STEM_BYTES].decode(errors="ignore")
        self.dest: str = dest
        self.keep = keep
        self.replaced = False
        self._filled = self._closed = False
        start = os.path.join(directory, f".{name}{'' if keep else _REMOVABLE_MARK}")
        if guard is None:
            _remove_abandoned(directory, name, suffix)
        elif not keep:
            start = f"{guard.path}-"
        while True:
            self.path: str = f"{start}{int.from_bytes(os.urandom(4), 'big')}{suffix}"
            flags = os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC
            try:
                self._handle = os.open(self.path, flags, 0o600)
                break
            except FileExistsError:
                continue
            except OSError as error:
                raise file_error("open", self.path, error) from None
        with contextlib.suppress(OSError):  # not every file system has locks
            system.try_lock(self._handle)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if not self._closed:
            os.close(self._handle)
        # Also after an error, when the file is most useful for debugging.
        self.keep = self.keep and self._filled and (error is None or isinstance(error, Exception))
        if not (self.replaced or self.keep):
            with contextlib.suppress(FileNotFoundError):
                os.unlink(self.path)

    def fill(self, data: bytes, mode: int | None, uid: int | None, gid: int | None) -> None:
        """Write the content; the default mode is the destination's. Raises FileError."""
        if mode is None:
            mode = _mode_of(self.dest)
        try:
            with open(self._handle, "wb", closefd=False) as file:
                file.write(data)
            # Only root may give a file to another user; as with confd, that is no error.
            with contextlib.suppress(PermissionError):
                os.fchown(self._handle, -1 if uid is None else uid, -1 if gid is None else gid)
            # The mode is set after the owner, because a change of owner clears the setuid bits.
            os.fchmod(self._handle, mode)
            self._filled = True
        except OSError as error:
            raise file_error("write", self.path, error) from None

    def close(self) -> None:
        """Sync the content and release the descriptor, with its lock. Raises FileError."""
        try:
            system.sync_file(self._handle)
        except OSError as error:
            raise file_error("write", self.path, error) from None
        self._closed = True
        os.close(self._handle)

    def replace(self) -> None:
        """Sync the temporary file, and rename it to its destination. Raises FileError."""
        try:
            if not self._closed:
                system.sync_file(self._handle)
            os.rename(self.path, self.dest)
        except OSError as error:
            if error.errno != errno.EBUSY:
                raise file_error("rename", f"{self.path} {self.dest}", error) from None
            # EBUSY usually means that the destination is a bind mount, as is common in containers.
            self._overwrite_in_place()
        else:
            self.replaced = True

    def _overwrite_in_place(self) -> None:
        try:
            with open(self.path, "rb") as staged, open(self.dest, "r+b") as file:
                file.write(staged.read())
                file.truncate()
                mode = stat.S_IMODE(os.fstat(staged.fileno()).st_mode)
                # Only the owner may set the mode, even to its current value.
                if mode != stat.S_IMODE(os.fstat(file.fileno()).st_mode):
                    os.fchmod(file.fileno(), mode)
        except OSError as error:
            raise file_error("write", self.dest, error) from None


def _remove_abandoned(directory: str, name: str, suffix: str) -> None:
    """Remove temporary files left by a killed process or a power loss."""
    left = re.compile(rf"(\.{re.escape(name)}{_REMOVABLE_MARK}\d+{re.escape(suffix)})(?:-\d+)?")
    files = PosixFiles()
    try:
        found = list(filter(None, map(left.fullmatch, os.listdir(directory or "."))))
    except OSError:
        return  # creating the file will report the cause
    for match in found:
        # A file without a guard is its own guard.
        path, guard = (os.path.join(directory, each) for each in match.group(0, 1))
        with contextlib.suppress(OSError):
            if not os.path.islink(guard) and time.time() - files.modified_s(path) > STALE_S:
                files.close(files.lock(guard))  # raises while the file's owner is running
                for each in {path, guard}:
                    os.unlink(each)


def _mode_of(path: str) -> int:
    try:
        return stat.S_IMODE(os.stat(path).st_mode)
    except FileNotFoundError:
        return DEFAULT_MODE
    except OSError as error:
        raise file_error("stat", path, error) from None


def file_error(operation: str, path: str, error: OSError) -> FileError:
    """A FileError with the operation, the path and the cause."""
    return FileError(f"{operation} {path}: {(error.strerror or str(error)).lower()}")
