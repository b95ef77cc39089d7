"""Determines from the data directory whether a process is a member or a proxy, and checks access.

`member/` means a member, and `proxy/` a proxy: a restart with other flags must not change the kind
and abandon the data. The messages are etcd 2.3's, with Go's wording for system errors. See
docs/server.md, "Data directory".
"""

import logging
import posixpath
from enum import Enum
from typing import Final

from kvraft.core.storage.datadir import INCOMPLETE, Paths
from kvraft.errors import DiskFull
from kvraft.lib.files import disk_error, make_dirs, with_read_only_advice
from kvraft.lib.program.logs import NOTICE, LogLine
from kvraft.lib.program.process import StartRefused, start_refused
lazy from kvraft.core.storage import Files

SEED_FILE: Final = "bootstrap-seed"  # see `rendezvous.py`
RECEIPT_FILE: Final = "discovery-receipt"  # see `discovery_receipt.py`
# `kvraft restore --replace` moves the old data aside under a name with this prefix.
REPLACED_PREFIX: Final = "replaced-"
_PROBE_FILE: Final = ".touch"
# Other names that a data directory may contain: created by mkfs, or by kvraft.
_EXPECTED_NAMES: Final = frozenset(("lost+found", _PROBE_FILE, INCOMPLETE, SEED_FILE, RECEIPT_FILE))


class ProcessKind(Enum):
    """The kinds of process."""

    EMPTY = ""  # nothing yet: the flags decide
    MEMBER = "member"
    PROXY = "proxy"


def detect_kind(files: Files, data_dir: str) -> tuple[ProcessKind, list[LogLine]]:
    """Return the kind of process, and the lines to log about it. Raises StartRefused."""
    try:
        names = sorted(files.list_dir(data_dir)) if files.exists(data_dir) else []
    except OSError:
        raise start_refused(f"error listing data dir: {data_dir}") from None
    found = [kind for kind in (ProcessKind.MEMBER, ProcessKind.PROXY) if kind.value in names]
    lines = [
        LogLine(
            logging.WARNING,
            "etcdmain",
            f"found invalid file/dir {name} under data dir {data_dir} "
            "(Ignore this if you are upgrading etcd)",
        )
        for name in names
        if name not in (ProcessKind.MEMBER.value, ProcessKind.PROXY.value)
        and name not in _EXPECTED_NAMES
        and not name.startswith(REPLACED_PREFIX)
    ]
    if len(found) > 1:
        both = start_refused("invalid datadir. Both member and proxy directories exist.")
        raise StartRefused(*lines, *both.lines)
    if not found:
        return ProcessKind.EMPTY, lines
    word = found[0].value
    text = f"the server is already initialized as {word} before, starting as etcd {word}..."
    lines.append(LogLine(NOTICE, "etcdmain", text))
    return found[0], lines


def name_warning(directory: str) -> str:
    """Return a warning about a suspicious directory name, which is used literally; else "".

    A shell would have removed quotes and expanded `~`. Environment files of containers and services
    are read without a shell, and may have Windows line endings.
    """
    quoted = len(directory) > 1 and directory[0] == directory[-1] and directory[0] in "'\""
    if quoted:
        problem = "is enclosed in quotes, which are treated as part of the name"
    elif directory.startswith("~"):
        problem = "begins with ~, which only a shell expands to a home directory"
    elif directory != directory.strip() or not directory.isprintable():
        problem = (
            "contains surrounding whitespace or control characters, such as Windows line endings"
        )
    else:
        return ""
    return f"the directory name {directory!r} {problem}; correct the flag or environment variable"


def make_data_dir(files: Files, data_dir: str) -> None:
    """Create the directory if it is missing, and try to write there. Raises StartRefused."""
    _make_writable_dir(files, data_dir, "cannot access data directory")


def make_wal_dir(files: Files, wal_dir: str) -> None:
    """As `make_data_dir`, for a log with a directory of its own. Raises StartRefused."""
    _make_writable_dir(files, wal_dir, "cannot write to WAL directory")


def _make_writable_dir(files: Files, directory: str, prefix: str) -> None:
    try:
        make_dirs(files, posixpath.normpath(directory))
    except OSError as error:
        path = error.filename or directory
        raise start_refused(f"{prefix}: mkdir {path}: {_go_error_text(error)}") from None
    _probe_writable(files, directory, prefix)


def check_writable(files: Files, data_dir: str, wal_dir: str | None) -> None:
    """Raise StartRefused unless the directories of an existing member are writable."""
    member = posixpath.join(data_dir, ProcessKind.MEMBER.value)
    _probe_writable(files, member, "cannot write to member directory")
    _probe_writable(
        files, wal_dir or posixpath.join(member, "wal"), "cannot write to WAL directory"
    )


def find_held_lock(files: Files, data_dir: str, wal_dir: str | None) -> str:
    """Return the path of another process's lock on these directories; empty if there is none."""
    paths = Paths.of(data_dir, wal_dir)
    for path in (paths.lock, f"{paths.wal}/lock"):
        try:
            if files.exists(path):
                files.close(files.lock(path))
        except BlockingIOError:
            return path
        except OSError:
            continue  # opening the directory will report the cause
    return ""


def in_use_error(detail: str) -> StartRefused:
    """Build the error for directories that another process has locked."""
    return StartRefused(
        # The first line is etcd's; the second has the path.
        LogLine(logging.CRITICAL, "etcdserver", "open wal error: file already locked"),
        LogLine(logging.CRITICAL, "etcdserver", detail),
    )


def _probe_writable(files: Files, directory: str, prefix: str) -> None:
    path = posixpath.join(directory, _PROBE_FILE)
    try:
        files.close(files.create(path))
        files.remove(path)
    except OSError as error:
        # A full disk is temporary, unlike missing permissions, so it does not prevent the start.
        if not isinstance(disk_error(path, error), DiskFull):
            raise start_refused(f"{prefix}: open {path}: {_go_error_text(error)}") from None


def _go_error_text(error: OSError) -> str:
    return with_read_only_advice((error.strerror or str(error)).lower())
