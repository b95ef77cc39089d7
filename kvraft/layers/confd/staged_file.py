"""Files staged next to their destinations, and hidden files with state for later runs."""

import hashlib
import os
import stat
from contextlib import suppress
from typing import Any, Final

from kvraft.layers.confd.logger import log
from kvraft.lib import system
from kvraft.lib.atomic_file import AtomicFile, FileError, file_error
from kvraft.lib.system.mounts import read_mounts

_READ_BYTES: Final = 1 << 20


class StagedFile(AtomicFile):
    """A rendered file beside its destination."""

    def __exit__(self, *error: Any) -> None:
        super().__exit__(*error)
        if self.keep and not self.replaced:
            log.info("Keeping staged file: %s", self.path)

    def fill(self, data: bytes, mode: int | None, uid: int | None, gid: int | None) -> None:
        super().fill(data, mode, uid, gid)
        # These are None unless they are configured, and this user may assign them.
        status = os.fstat(self._handle)
        self._uid = uid if uid == status.st_uid else None
        self._gid = gid if gid == status.st_gid else None

    def reopen_read_only(self) -> None:
        """Allow executing the file, which fails while it is open for writing. Raises FileError."""
        try:
            writable, self._handle = self._handle, _open_nonblocking(self.path, os.O_RDONLY)
            os.close(writable)
        except OSError as error:
            raise file_error("write", self.path, error) from None
        with suppress(OSError):  # not every file system has locks
            system.try_lock(self._handle)

    def differences(self) -> list[str]:
        """List how the destination differs, in confd's words. Raises FileError."""
        wanted = _file_properties(self.path)
        present = _file_properties(self.dest)
        if present is None or wanted is None:
            return [f"{self.dest} does not exist"]
        if wanted[:2] != present[:2] and _is_mount_point(self.dest):
            wanted = *self._owner_in_place(*present[:2]), *wanted[2:]
        names = ("UID", "GID", "mode", "md5sum")
        return [
            f"{self.dest} has {name} {is_} should be {should}"
            for name, is_, should in zip(names, present, wanted, strict=True)
            if is_ != should
        ]

    def _owner_in_place(self, uid: int, gid: int) -> tuple[int, int]:
        """Return a mounted file's next owner and group, given its current ones."""
        if os.geteuid() not in (0, uid):
            return uid, gid
        return uid if self._uid is None else self._uid, gid if self._gid is None else self._gid

    def _overwrite_in_place(self) -> None:
        try:
            present = os.stat(self.dest)
            if stat.S_IMODE(present.st_mode) != stat.S_IMODE(os.stat(self.path).st_mode):
                # Test the permission first, or the content would change without a reload.
                os.chmod(self.dest, stat.S_IMODE(present.st_mode))
            owner = self._owner_in_place(present.st_uid, present.st_gid)
            if owner != (present.st_uid, present.st_gid):
                with suppress(PermissionError):  # as in `fill`
                    os.chown(self.dest, *owner)
        except PermissionError as error:
            cause = file_error("chmod", self.dest, error)
            raise FileError(f"{cause}; remove the setting mode, or run as the owner") from None
        except OSError as error:
            raise file_error("write", self.dest, error) from None
        super()._overwrite_in_place()


def is_current(
    dest: str, data: bytes, mode: int | None, uid: int | None, gid: int | None, sibling: str
) -> bool:
    """Whether staging would find no difference. `sibling` is a new file, with the default owner."""
    try:
        with open(dest, "rb", opener=_open_nonblocking) as file:
            status, default = os.fstat(file.fileno()), os.stat(sibling)
            return (
                mode in (None, stat.S_IMODE(status.st_mode))
                and status.st_uid == (default.st_uid if uid is None else uid)
                and status.st_gid == (default.st_gid if gid is None else gid)
                and file.read(len(data) + 1) == data
            )
    except OSError:
        return False


class ReloadMarker:
    """Hidden files next to the destinations, which mean that their service still needs a reload.

    They outlive this process, which may exit between the change and the reload. Only a file of this
    user counts, as other users may write to the directory.
    """

    def __init__(self, *dests: str, required: bool = True) -> None:
        """Unless the files are `required`, one that cannot be created is no error."""
        parts = map(os.path.split, dests)
        self._paths = [os.path.join(directory, f".{name}.reload") for directory, name in parts]
        self._required = required

    def is_set(self) -> bool:
        return any(map(_is_own_path, self._paths))

    def set(self) -> None:
        """Create the marker files. Raises FileError."""
        for path in self._paths:
            try:
                # The service may read all files in the directory, like Prometheus with `rules/*`.
                os.close(_open_own(path, os.O_WRONLY | os.O_CREAT, 0o644))
            except FileError:
                if self._required:
                    raise

    def clear(self) -> None:
        """Remove the marker files. Raises FileError."""
        for path in filter(_is_own_path, self._paths):
            _remove(path)


class Manifest:
    """The list of files that `each` has made, kept in a hidden file beside them.

    No others are replaced or removed. A file is listed before it is made, and removed before it is
    dropped from the list. So a process that is killed in between leaves no unlisted file.
    """

    def __init__(self, dest: str) -> None:
        """Read the list, if there is one. Raises FileError."""
        name = os.path.basename(dest)
        directory = dest.removesuffix(name)
        self._path = f"{directory}.{name}.made"
        self.old, self.new, self.gone = set[str](), set[str](), set[str]()
        if os.path.lexists(self._path):
            with open(_open_own(self._path, os.O_RDONLY), encoding="utf-8-sig") as file:
                names = map(os.path.basename, file.read().splitlines())
                self.old = {directory + name for name in names if name}

    def update(self, changing: set[str]) -> None:
        """Remove the files in `gone`, and list the new ones in `changing`. Raises FileError."""
        for path in self.gone:
            _remove(path)
        listed = (self.old | self.new & changing) - self.gone
        if listed != self.old:
            with AtomicFile(self._path) as staged:
                text = "".join(f"{os.path.basename(path)}\n" for path in sorted(listed))
                staged.fill(text.encode(), 0o600, None, None)
                staged.replace()


def _remove(path: str) -> None:
    """Remove a file, if it exists. Raises FileError."""
    try:
        os.unlink(path)
    except FileNotFoundError:
        pass
    except OSError as error:
        raise file_error("remove", path, error) from None


def _open_own(path: str, flags: int, mode: int = 0o600) -> int:
    """Open a file that belongs to this user. Raises FileError."""
    try:
        # Through a link, another user could choose where the file is made.
        flags |= os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC
        handle = os.open(path, flags, mode)
    except OSError as error:
        raise file_error("open", path, error) from None
    if not _is_own_file(os.fstat(handle)):
        os.close(handle)
        raise FileError(f"open {path}: the file is owned by another user; remove it")
    return handle


def _open_nonblocking(path: str, flags: int) -> int:
    """Open a file without waiting: others may have put a pipe there."""
    return os.open(path, flags | os.O_NONBLOCK)


def _is_own_path(path: str) -> bool:
    try:
        return _is_own_file(os.lstat(path))
    except OSError:
        return False


def _is_own_file(status: os.stat_result) -> bool:
    return stat.S_ISREG(status.st_mode) and status.st_uid == os.geteuid()


def _is_mount_point(path: str) -> bool:
    """Unlike `os.path.ismount`, this also detects files, and mounts within one file system."""
    directory, name = os.path.split(path)
    real = os.path.join(os.path.realpath(directory), name)
    try:
        return any(mount.point == real for mount in read_mounts())
    except OSError:
        return False


def _file_properties(path: str) -> tuple[int, int, str, str] | None:
    """Read a file's owner, group, mode and digest; None if it is missing. Raises FileError."""
    try:
        with open(path, "rb", opener=_open_nonblocking) as file:
            status = os.fstat(file.fileno())
            digest = hashlib.md5(usedforsecurity=False)
            while block := file.read(_READ_BYTES):
                digest.update(block)
    except FileNotFoundError:
        return None
    except OSError as error:
        raise file_error("open", path, error) from None
    mode = "-" + stat.filemode(status.st_mode)[1:]
    return status.st_uid, status.st_gid, mode, digest.hexdigest()
