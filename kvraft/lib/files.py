"""All disk I/O of a member as one small protocol, and its POSIX implementation.

Durability depends on the order of disk calls, so all of them go through `Files`. Tests substitute a
disk that loses unsynced data, tears writes, forgets renames or fills up. This module does not
interpret the bytes. No other module opens, renames or removes a file of the data directory.

An implementation guarantees only this:
  - written bytes are durable once `sync` of the file has returned, and names once `sync_dir` of the
    directory has; until then any part of them may be lost, in any order;
  - `rename` within one directory replaces its target atomically;
  - errors are OSError with POSIX errno values; `lock` raises BlockingIOError if the lock is held.

Background: Pillai et al., "All File Systems Are Not Created Equal", OSDI 2014; Rebello et al.,
"Can Applications Recover from fsync Failures?", USENIX ATC 2020.
"""

import contextlib
import errno
import os
import posixpath
import stat
from collections.abc import Callable, Iterable, Iterator
from typing import Final, Protocol, TextIO

from kvraft.errors import Corrupt, DiskFailed, DiskFull, StorageError
from kvraft.lib import system
from kvraft.lib.system import forks

TEMPORARY_SUFFIX: Final = ".tmp"  # suffix of unfinished files, which startup removes
# A corrupt file is kept for inspection under this suffix. etcd, if run on a kvraft directory, also
# adds the suffix to intact files; kvraft's recovery still uses such files.
BROKEN_SUFFIX: Final = ".broken"

DIRECTORY_MODE: Final = 0o700
FILE_MODE: Final = 0o600

# `write_atomically` copies this much at a time, so that a large file is not in memory twice.
_WRITE_BYTES: Final = 1 << 20
# `extend_to` writes at most this many zeros, at the new end of the file. Any gap before them stays
# a sparse hole, so that the call is quick.
_MAX_ZERO_BYTES: Final = 512 << 10
PAGE_BYTES: Final = 4096
_NO_SPACE: Final = frozenset((errno.ENOSPC, errno.EDQUOT))
# From file systems that cannot sync a directory: VM shared folders, some CIFS and FUSE mounts.
_NO_DIRECTORY_SYNC: Final = frozenset(
    (errno.EINVAL, errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOSYS, errno.EBADF, errno.EISDIR)
)


class FileReader(Protocol):
    """The calls that read a file piece by piece."""

    def open_read(self, path: str) -> int: ...

    def read_at(self, handle: int, size: int, offset: int) -> bytes:
        """Up to `size` bytes from `offset`; fewer only at the end of the file."""

    def close(self, handle: int) -> None:
        """Close a file, or release a lock."""


class Files(FileReader, Protocol):
    """The disk calls. Handles are small integers; paths are absolute and use "/"."""

    def create(self, path: str) -> int:
        """Create a file (mode 0600) for writing; an existing one is truncated."""

    def write(self, handle: int, data: bytes) -> int:
        """Write at the handle's position; returns the bytes written, which may be fewer."""

    def sync(self, handle: int) -> None:
        """Return when all bytes of the file, and its length, are on stable storage."""

    def truncate(self, handle: int, size: int) -> None:
        """Truncate the file, and move the write position to its new end."""

    def extend_to(self, handle: int, size: int, record_bytes: int = 0) -> None:
        """Extend the file with zeros, without moving the write position.

        `record_bytes` is the expected size of the writes that will replace them. An implementation
        may do nothing, and may raise OSError after writing some of the zeros.
        """

    def read(self, path: str) -> bytes:
        """The whole file."""

    def lock(self, path: str) -> int:
        """Take the exclusive lock of this file, creating it if needed, without waiting."""

    def rename(self, old: str, new: str) -> None: ...

    def remove(self, path: str) -> None: ...

    def make_dir(self, path: str) -> None:
        """Create one directory, mode 0700."""

    def sync_dir(self, path: str) -> bool:
        """Make the directory's entries durable.

        Returns False at once if the file system cannot do that; a power loss may then lose new
        entries.
        """

    def list_dir(self, path: str) -> list[str]: ...

    def exists(self, path: str) -> bool:
        """Whether the path exists; raises OSError if permission is denied."""

    def mode(self, path: str) -> int:
        """Permission bits only."""

    def set_mode(self, path: str, mode: int) -> None: ...

    def free_bytes(self, path: str) -> int:
        """Bytes an unprivileged process may still write to the file system of `path`."""

    def open_dir(self, path: str) -> int:
        """Open a directory and return its handle, for `is_gone` and `remove_in`."""

    def remove_in(self, handle: int, name: str) -> None:
        """Durably remove a file, if it exists, from an open directory that `is_gone`."""

    def is_gone(self, path: str, handle: int) -> bool:
        """Whether the path definitely no longer refers to the file that `handle` has open.

        Also False if that is unknown, because permission is denied or the file system fails.
        """


class PosixFiles:
    """The real file system. On Windows, only the calls that take a path work."""

    def create(self, path: str) -> int:
        flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC
        handle = os.open(path, flags, FILE_MODE)
        # An etcd that is started on a running member's directory would truncate an unlocked log.
        system.mark_in_use(handle)
        return handle

    # These two run for every batch, so they have no Python wrapper.
    write = staticmethod(os.write)
    sync = staticmethod(system.sync_data)

    def truncate(self, handle: int, size: int) -> None:
        os.ftruncate(handle, size)
        os.lseek(handle, size, os.SEEK_SET)

    def extend_to(self, handle: int, size: int, record_bytes: int = 0) -> None:
        # Not ftruncate or fallocate: after those, the first write to each block still changes the
        # file system's metadata, which doubles the time of its sync.
        start = max(os.fstat(handle).st_size, size - _MAX_ZERO_BYTES)
        # Linux caches each write in folios of its size, and a later sync writes whole folios to the
        # disk. So small records need single pages. Under load, those would cost too many calls.
        zeros = bytes(max(record_bytes // PAGE_BYTES, 1) * PAGE_BYTES)
        for offset in range(start, size, len(zeros)):
            os.pwrite(handle, zeros[: size - offset], offset)

    def open_read(self, path: str) -> int:
        return os.open(path, os.O_RDONLY | os.O_CLOEXEC)

    def read_at(self, handle: int, size: int, offset: int) -> bytes:
        parts: list[bytes] = []
        while size > 0:
            part = os.pread(handle, size, offset)
            if not part:
                break
            parts.append(part)
            size -= len(part)
            offset += len(part)
        return parts[0] if len(parts) == 1 else b"".join(parts)

    def read(self, path: str) -> bytes:
        with open(path, "rb") as file:
            return file.read()

    def close(self, handle: int) -> None:
        forks.release_lock(handle)
        os.close(handle)

    def lock(self, path: str) -> int:
        handle = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, FILE_MODE)
        try:
            system.try_lock(handle)
        except OSError:
            os.close(handle)
            raise
        forks.exclude_lock(handle)
        return handle

    def rename(self, old: str, new: str) -> None:
        os.rename(old, new)

    def remove(self, path: str) -> None:
        os.unlink(path)

    def make_dir(self, path: str) -> None:
        os.mkdir(path, DIRECTORY_MODE)

    def sync_dir(self, path: str) -> bool:
        handle = self.open_dir(path)
        try:
            return self._sync_open_dir(handle)
        finally:
            os.close(handle)

    def _sync_open_dir(self, handle: int) -> bool:
        try:
            system.sync_file(handle)
        except OSError as error:
            if error.errno in _NO_DIRECTORY_SYNC:
                return False
            raise
        return True

    def list_dir(self, path: str) -> list[str]:
        return os.listdir(path)

    def exists(self, path: str) -> bool:
        try:
            os.stat(path)
        except FileNotFoundError, NotADirectoryError:
            return False
        return True

    def remove_dir(self, path: str) -> None:
        """Remove an empty directory; members never do, so it is not in `Files`."""
        os.rmdir(path)

    def is_dir(self, path: str) -> bool:
        """Whether the path is a directory. Members do not need this, so it is not in `Files`."""
        return os.path.isdir(path)

    def mode(self, path: str) -> int:
        return stat.S_IMODE(os.stat(path).st_mode)

    def set_mode(self, path: str, mode: int) -> None:
        os.chmod(path, mode)

    def fingerprint(self, path: str) -> tuple[int, ...] | None:
        """A value that changes when the file is replaced or written; None if stat fails."""
        try:
            status = os.stat(path)
        except OSError:
            return None
        # `cp -p` can keep the modification time. On Windows, the ctime is that of the creation.
        return status.st_ino, status.st_mtime_ns, status.st_ctime_ns, status.st_size

    def free_bytes(self, path: str) -> int:
        return disk_space(path)[0]

    def open_dir(self, path: str) -> int:
        return os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)

    def remove_in(self, handle: int, name: str) -> None:
        with contextlib.suppress(FileNotFoundError):
            os.unlink(name, dir_fd=handle)
            self._sync_open_dir(handle)

    def is_gone(self, path: str, handle: int) -> bool:
        # An open file keeps its inode number, even on file systems that synthesize them.
        try:
            return not os.path.samestat(os.stat(path), os.fstat(handle))
        except FileNotFoundError, NotADirectoryError:
            return True
        except OSError:
            return False

    def is_link(self, path: str) -> bool:
        """Whether the path is a symbolic link, even one whose target is missing."""
        return os.path.islink(path)

    def may_write(self, path: str) -> bool:
        """Whether this process may create files in a directory."""
        return os.access(path, os.W_OK | os.X_OK, effective_ids=True)

    def may_append(self, path: str) -> bool:
        """Whether this process may write to a file, or else create it."""
        if not os.path.exists(path):
            return self.may_write(f"{os.path.dirname(path) or '.'}/")
        return not os.path.isdir(path) and os.access(path, os.W_OK, effective_ids=True)

    def is_read_only(self, path: str) -> bool:
        """Whether the file system of `path` is mounted read-only."""
        return bool(os.statvfs(path).f_flag & os.ST_RDONLY)

    def owner(self, path: str) -> int:
        """The user id that a file belongs to."""
        return os.stat(path).st_uid

    def group(self, path: str) -> int:
        """The group id that a file belongs to."""
        return os.stat(path).st_gid

    def set_owner(self, path: str, user: int, group: int) -> None:
        """Change the owner of a file; a symbolic link is not followed."""
        os.chown(path, user, group, follow_symlinks=False)

    def modified_s(self, path: str) -> float:
        """When a file was changed last, in Unix seconds."""
        return os.stat(path).st_mtime

    def real_path(self, path: str) -> str:
        """The absolute path without symbolic links."""
        return os.path.realpath(path)


def read_at_most(path: str, size: int) -> bytes:
    """Read the start of a file, which may be a pipe."""
    with open(path, "rb") as file:
        return file.read(size)


def open_log_file(path: str) -> TextIO:
    """Open a file for appending, which stays correct if logrotate truncates it."""
    return open(path, "a", encoding="utf-8", errors="backslashreplace")


def descriptor_identity(handle: int) -> str:
    """Device and inode of an open file, as systemd writes them: `8:1234`; empty if closed."""
    try:
        status = os.fstat(handle)
    except OSError:
        return ""
    return f"{status.st_dev}:{status.st_ino}"


def fill_standard_streams() -> None:
    """Open /dev/null for each standard stream that is closed.

    Otherwise the next sockets and files get those descriptors, and `print` writes into them.
    """
    for handle in range(3):
        if not descriptor_identity(handle):
            opened = os.open(os.devnull, os.O_RDWR)
            if opened != handle:
                os.dup2(opened, handle)
                os.close(opened)


def has_terminal() -> bool:
    """Whether this process has a controlling terminal."""
    try:
        handle = os.open("/dev/tty", os.O_RDONLY | os.O_NOCTTY | os.O_NONBLOCK)
    except OSError:
        return False
    os.close(handle)
    return True


def absolute(path: str) -> str:
    """Return the absolute, normalized form of a path."""
    try:
        return posixpath.abspath(path)
    except FileNotFoundError:  # there is no working directory any more
        return posixpath.normpath(path)


def parent(path: str) -> str:
    """The directory of a path; for a bare name, the working directory."""
    return posixpath.dirname(path) or "."


def missing_dirs(files: Files, path: str) -> list[str]:
    """The directory and those of its ancestors that do not exist, innermost first."""
    missing: list[str] = []
    while not files.exists(path):
        missing.append(path)
        path = parent(path)
    return missing


def make_dirs(files: Files, path: str) -> None:
    """Create a directory and its missing parents, each one durable before the next."""
    missing = missing_dirs(files, path)
    # A killed process may have created the last one without syncing its parent; a power loss would
    # then lose everything in it. A user who cannot read the parent did not create it.
    with contextlib.suppress(PermissionError):
        files.sync_dir(parent(parent(missing[-1]) if missing else path))
    for directory in reversed(missing):
        # Members that start concurrently may share parent directories.
        with contextlib.suppress(FileExistsError):
            files.make_dir(directory)
        files.sync_dir(parent(directory))


def with_read_only_advice(reason: str) -> str:
    """Return the text of a system error, with the fix if it is a read-only file system."""
    is_read_only = reason.lower().endswith(os.strerror(errno.EROFS).lower())
    return f"{reason}; make this path writable, or choose another" if is_read_only else reason


def disk_error(path: str, error: OSError) -> StorageError:
    """Convert an OSError to DiskFull, which a member survives, or DiskFailed, which is fatal."""
    if error.errno in _NO_SPACE:
        return DiskFull(f"{path}: {error.strerror}")
    return DiskFailed(f"{path}: {error.strerror or error}")


@contextlib.contextmanager
def disk_errors(path: str) -> Iterator[None]:
    """Convert each OSError in the block with `disk_error`."""
    try:
        yield
    except OSError as error:
        raise disk_error(path, error) from error


def unreadable_error(path: str, error: OSError, advice: str) -> StorageError:
    """The error for an unreadable file: Corrupt, unless permission is denied."""
    if isinstance(error, PermissionError):
        return disk_error(path, error)
    return Corrupt(path, 0, error.strerror or str(error), advice)


def write_all(files: Files, handle: int, data: bytes) -> None:
    """Append all of `data`. After a short write, the next call raises the cause."""
    written = files.write(handle, data)
    while written < len(data):
        more = files.write(handle, data[written:])
        if more <= 0:
            raise OSError(errno.EIO, "write returned 0 bytes")
        written += more


def write_atomically(
    files: Files,
    directory: str,
    name: str,
    data: bytes | memoryview,
    *,
    sync_directory: bool = True,
) -> int:
    """Write a file atomically and durably; returns it open for appending.

    A crash at any point leaves the old file or the new one, plus a temporary file that the next
    start removes. Raises DiskFailed or DiskFull, which may also leave either file. Without
    `sync_directory`, a power loss may restore the old file until the directory is synced.
    """
    path = f"{directory}/{name}"
    temporary = path + TEMPORARY_SUFFIX
    handle = -1
    try:
        handle = files.create(temporary)
        for start in range(0, len(data), _WRITE_BYTES):
            write_all(files, handle, bytes(data[start : start + _WRITE_BYTES]))
        files.sync(handle)
        files.rename(temporary, path)
        if sync_directory:
            files.sync_dir(directory)
    except OSError as error:
        discard(files, handle, temporary)
        raise disk_error(path, error) from error
    return handle


def write_file(
    files: Files,
    path: str,
    parts: Iterable[bytes],
    check: Callable[[str], object] = lambda temporary: None,
) -> None:
    """Write a temporary file, and rename it once it is durable and `check` accepts its path.

    Raises DiskFull or DiskFailed.
    """
    directory = parent(path)
    temporary = path + TEMPORARY_SUFFIX
    handle = -1
    try:
        handle = files.create(temporary)
        for part in parts:
            write_all(files, handle, part)
        files.sync(handle)
        check(temporary)
        files.rename(temporary, path)
        files.sync_dir(directory)
        files.close(handle)
    except OSError as error:
        discard(files, handle, temporary)
        raise disk_error(path, error) from error
    except BaseException:
        discard(files, handle, temporary)
        raise


def discard(files: Files, handle: int, temporary: str) -> None:
    """Discard a temporary file; if that fails, the next start removes it."""
    try:
        if handle >= 0:
            files.close(handle)
        files.remove(temporary)
    except OSError:
        return


def disk_space(path: str) -> tuple[int, int]:
    """Return the free and the total bytes of a file system, without its reserved blocks."""
    figures = os.statvfs(path)
    free = figures.f_bavail * figures.f_frsize
    return free, free + (figures.f_blocks - figures.f_bfree) * figures.f_frsize
