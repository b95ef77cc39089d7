"""`kvraftctl backup`: a copy of a data directory under new ids, also while its member runs.

The server's own storage code validates the data (`server/runtime/backup.py`); this module adds
etcdctl's order of checks and its messages. A rejected source leaves no new directory; an
interrupted copy is marked incomplete. Start the copy once with `kvraft --force-new-cluster`.
"""

import os
import posixpath
from collections.abc import Sequence
from typing import Final, NamedTuple

from kvraft.core.storage import PosixFiles
from kvraft.errors import KvraftError
from kvraft.lib import system
from kvraft.lib.cli.errors import BAD_ARGUMENTS, SUCCESS, Failure
from kvraft.server.runtime.backup import backup_directory
from kvraft_cli.output import format_log_line, os_error_text
lazy from kvraft.lib.cli.flags import Flags
lazy from kvraft_cli.context import Context

# Only the owner may access the copy, which contains all keys.
# A member uses the same mode for its own directories.
_DIRECTORY_MODE: Final = 0o700


class BackupFailed(Exception):
    """Nothing was copied; the text is for the user."""


class BackupPaths(NamedTuple):
    """The values of the flags. An empty one means the working directory or the usual path in it."""

    data_dir: str
    wal_dir: str
    backup_dir: str
    backup_wal_dir: str


def run(context: Context, flags: Flags, arguments: Sequence[str]) -> int:
    if problem := system.unix_only("kvraftctl backup"):
        raise Failure(f"{problem}\n", BAD_ARGUMENTS)
    names = ("data-dir", "wal-dir", "backup-dir", "backup-wal-dir")
    try:
        back_up(BackupPaths(*(flags.text(name) for name in names)))
    except BackupFailed as failure:
        raise Failure(format_log_line(str(failure)), BAD_ARGUMENTS) from failure
    return SUCCESS


def back_up(paths: BackupPaths) -> None:
    """Copy the data directory; the copy is durable on return. Raises BackupFailed."""
    target = _join(paths.backup_dir, "member/snap")
    target_log = paths.backup_wal_dir or _join(paths.backup_dir, "member/wal")
    created = _make_directories(target)
    try:
        _check_source(paths)
        if _list_directory(target_log):
            raise BackupFailed("file already exists")
        _copy(paths)
    except BackupFailed:
        for path in reversed(created):
            try:
                os.rmdir(path)
            except OSError:
                break  # another program has put something there
        raise


def _make_directories(path: str) -> list[str]:
    """Create a directory and its missing parents. Return the new ones, outermost first."""
    missing: list[str] = []
    while not os.path.lexists(path):
        missing.append(path)
        path = posixpath.dirname(path) or "."
    target = missing[0] if missing else path
    failed = f"failed creating backup snapshot dir {target}: mkdir "
    if not os.path.isdir(path):
        raise BackupFailed(f"{failed}{path}: not a directory")
    missing.reverse()
    for number, directory in enumerate(missing):
        try:
            os.mkdir(directory, _DIRECTORY_MODE)
        except OSError as error:
            for done in reversed(missing[:number]):
                os.rmdir(done)
            raise BackupFailed(f"{failed}{directory}: {os_error_text(error)}") from error
    return missing


def _check_source(paths: BackupPaths) -> None:
    """Check that the source directories exist and hold files, with etcdctl's messages."""
    found = []
    log = paths.wal_dir or _join(paths.data_dir, "member/wal")
    for path in (_join(paths.data_dir, "member/snap"), log):
        try:
            found += os.listdir(path)
        except OSError as error:
            raise BackupFailed(f"open {path}: {os_error_text(error)}") from error
    if not found:
        raise BackupFailed("wal: file not found")


def _copy(paths: BackupPaths) -> None:
    try:
        backup_directory(
            PosixFiles(),
            paths.data_dir or ".",
            paths.wal_dir or None,
            paths.backup_dir or ".",
            paths.backup_wal_dir or None,
        )
    except KvraftError as error:
        raise BackupFailed(str(error)) from error
    except OSError as error:
        raise BackupFailed(f"{error.filename or 'backup'}: {os_error_text(error)}") from error


def _list_directory(path: str) -> list[str]:
    try:
        return os.listdir(path)
    except OSError:
        return []


def _join(directory: str, rest: str) -> str:
    return posixpath.normpath(posixpath.join(directory, rest))
