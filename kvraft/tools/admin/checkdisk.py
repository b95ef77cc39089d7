"""The part of `kvraft --check` about the data directory: its owner, its state, its disk.

To time syncs it writes to a file that it has unlinked: nothing is left of that, even after a crash.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Final

from kvraft.core.ids import format_id
from kvraft.core.storage import PosixFiles, Storage, datadirstatus
from kvraft.core.storage.datadir import Paths
from kvraft.errors import StorageError
from kvraft.lib.files import DIRECTORY_MODE, parent
from kvraft.server.bootstrap import proxy_state as proxystate
from kvraft.server.bootstrap.process_kind import ProcessKind, lock_held, name_warning
from kvraft.tools.admin.findings import Finding, error, ok, warning

if TYPE_CHECKING:
    from kvraft.server.bootstrap.settings import ServerSettings

DISK_TOO_FULL_BYTES: Final = 128 << 20  # two segments of the log: the present one and the next
DISK_NEARLY_FULL_BYTES: Final = 2 << 30  # two snapshots of a million keys, and the log between
CLOCK_BACKWARD_S: Final = 60  # a file may be that much younger than now: file servers' clocks

_SYNCS: Final = 50
_BLOCK: Final = b"\xa5" * 4096
_FINE_MS: Final = 10.0
"""A good 99th percentile; what the etcd manuals ask of a disk."""
_PROBE: Final = ".kvraft-check.tmp"
_GROUP_AND_OTHERS: Final = 0o077
_MOUNTS: Final = "/proc/self/mountinfo"
_IN_MEMORY: Final = frozenset(("tmpfs", "ramfs"))
_OVER_NETWORK: Final = frozenset(("nfs", "nfs4", "cifs", "smb3", "9p", "ceph", "glusterfs"))
_LAYERED: Final = frozenset(("overlay", "aufs"))


def check_disk(
    settings: ServerSettings,
    kind: ProcessKind,
    own_uid: int,
    timer: Callable[[], float] = time.perf_counter,
) -> Iterator[Finding]:
    """Everything about the directories of these settings."""
    files = PosixFiles()
    paths = Paths.of(settings.data_dir, settings.wal_dir)
    for given in (settings.data_dir, settings.wal_dir or ""):
        if reason := name_warning(given):
            yield warning(f"{reason}.")
    yield from _content(files, settings, kind, paths)
    try:
        yield from _modes(files, paths, own_uid)
    except OSError as problem:
        yield error(
            f"{problem.filename or paths.data} cannot be looked at ({problem.strerror}); give the "
            "directory to the user that runs kvraft, or name another with --data-dir."
        )
        return
    directories = dict.fromkeys((paths.data, paths.wal) if settings.wal_dir else (paths.data,))
    for directory in directories:
        there = _existing(files, directory)
        if there != directory:
            yield ok(f"{directory} does not exist and will be created in {there}.")
        if files.is_read_only(there):
            yield error(
                f"{there} is on a file system that is mounted read-only; mount it for writing, or "
                "name another directory with --data-dir."
            )
            continue
        if not files.may_write(there):
            yield error(
                f"This user may not create files in {there}; give the directory to the user that "
                "runs kvraft, or name another with --data-dir."
            )
            continue
        if not files.sync_dir(there):
            yield warning(
                f"The file system of {there} cannot sync directories, so a power cut may take new "
                "files of the log, and acknowledged writes with them; use a local disk."
            )
        yield from _space(files, there)
        yield from _file_system(files, there)
        if kind is not ProcessKind.PROXY:
            yield from _speed(files, there, settings.heartbeat_ms, timer)


def _existing(files: PosixFiles, path: str) -> str:
    """The directory itself, or the nearest one above that exists."""
    while not files.exists(path):
        path = parent(path)
    return path


# --- what is in it ----------------------------------------------------------------------


def _content(
    files: PosixFiles, settings: ServerSettings, kind: ProcessKind, paths: Paths
) -> Iterator[Finding]:
    try:
        if kind is ProcessKind.PROXY:
            saved = proxystate.load(settings.data_dir)
            urls = " ".join(saved or ())
            yield ok(f"{paths.data} belongs to a proxy that knows the members {urls or '-'}.")
        elif Storage.exists(files, settings.data_dir, settings.wal_dir):
            lock = lock_held(files, settings.data_dir, settings.wal_dir)
            if lock:
                yield error(
                    f"Another process works on {paths.data} (it holds {lock}); stop it first, or "
                    "name another --data-dir."
                )
            yield from _member(files, settings, paths)
        else:
            yield ok(f"There is no member in {paths.data} yet: a start makes a new one.")
    except StorageError as problem:
        yield error(f"The data directory cannot be used: {problem}.")


def _member(files: PosixFiles, settings: ServerSettings, paths: Paths) -> Iterator[Finding]:
    found = datadirstatus.read_status(files, settings.data_dir, settings.wal_dir)
    recovered = found.recovered
    own, cluster = (format_id(i) for i in recovered.identity)
    yield ok(
        f"{paths.data} belongs to member {own} of cluster {cluster}, at commit index "
        f"{recovered.hard_state.commit}; {found.segments} log segments, {found.snapshots} "
        "snapshots. It will be restarted; flags about founding a cluster have no effect."
    )
    for text in found.problems:  # in files that a start does not need, such as old snapshots
        yield warning(f"There is damage that a start would get around: {text}.")
    for text in [*found.remarks, *recovered.repaired]:
        yield warning(f"{text}.")
    newest = max(files.modified_s(f"{paths.wal}/{name}") for name in files.list_dir(paths.wal))
    if newest > time.time() + CLOCK_BACKWARD_S:
        yield warning(
            "The clock of this machine is behind the newest file of the log, so it was set back "
            "or has not been set yet: check that the time service runs."
        )


def _modes(files: PosixFiles, paths: Paths, own_uid: int) -> Iterator[Finding]:
    for path in dict.fromkeys(paths):
        if not files.exists(path):
            continue
        mode = files.mode(path)
        if mode & _GROUP_AND_OTHERS:
            yield warning(
                f"{path} has mode {mode:04o}, which lets other users in; run: "
                f"chmod {DIRECTORY_MODE:o} {path}"
            )
        owner = files.owner(path)
        if owner != own_uid:
            yield warning(
                f"{path} belongs to user {owner}, and this is user {own_uid}: files made now could "
                "not be read when kvraft runs as the other one."
            )


# --- free space and file system ---------------------------------------------------------


def _space(files: PosixFiles, path: str) -> Iterator[Finding]:
    free = files.free_bytes(path)
    text = f"{free / 2**30:.1f} GiB are free in {path}"
    if free < DISK_TOO_FULL_BYTES:
        yield error(f"Only {text}; the log needs at least a segment of 64 MB: make room.")
    elif free < DISK_NEARLY_FULL_BYTES:
        yield warning(f"Only {text}; a full disk stops all writes: make room.")
    else:
        yield ok(f"{text}.")


def _file_system(files: PosixFiles, path: str) -> Iterator[Finding]:
    kind = _kind_of_file_system(files, path)
    if kind in _IN_MEMORY:
        yield warning(
            f"{path} is on {kind}, in memory: everything is gone when the machine restarts. Only "
            "for trying things out."
        )
    elif kind in _OVER_NETWORK or kind.split(".")[0] == "fuse":  # unlike `fuseblk`
        yield warning(
            f"{path} is on {kind}: locks and syncs over a network may promise more than they keep; "
            "use a local disk."
        )
    elif kind in _LAYERED:
        yield warning(
            f"{path} is on {kind}, inside of a container's image: it goes when the container goes; "
            "mount a volume there."
        )
    elif kind:
        yield ok(f"{path} is on {kind}.")


def _kind_of_file_system(files: PosixFiles, path: str) -> str:
    """The type of the mount that a path lies in; empty where the system does not tell."""
    try:
        lines = files.read(_MOUNTS).decode("utf-8", "replace").splitlines()
    except OSError:
        return ""
    wanted = files.real_path(path)
    found, kind = "", ""
    for line in lines:
        # 36 35 98:0 /root /mount/point rw,noatime master:1 - ext4 /dev/sda1 rw; proc(5)
        front, _dash, back = line.partition(" - ")
        point = front.split()[4].replace("\\040", " ")
        inside = point == "/" or wanted == point or wanted.startswith(point + "/")
        if inside and len(point) >= len(found):
            found, kind = point, back.split()[0]
    return kind


# --- how fast it is ---------------------------------------------------------------------


def _speed(
    files: PosixFiles, directory: str, heartbeat_ms: int, timer: Callable[[], float]
) -> Iterator[Finding]:
    try:
        times_ms = sorted(_sync_times_ms(files, directory, timer))
    except OSError as problem:
        yield error(f"Writing in {directory} failed: {problem.strerror or problem}.")
        return
    median, worst = times_ms[len(times_ms) // 2], times_ms[-1]
    text = f"Syncing 4 KiB in {directory} takes {median:.1f} ms (median) and at most {worst:.1f} ms"
    if worst <= max(_FINE_MS, heartbeat_ms / 10):
        yield ok(f"{text}: fine.")
    elif worst <= heartbeat_ms:
        yield warning(
            f"{text}: slow, each write waits for a sync; a faster disk, or one of its own for the "
            "log (--wal-dir), would help."
        )
    else:
        yield warning(
            f"{text}: too slow for a heartbeat every {heartbeat_ms} ms, leaders will be lost; use "
            "a faster disk, or raise --heartbeat-interval and --election-timeout on all members."
        )


def _sync_times_ms(
    files: PosixFiles, directory: str, timer: Callable[[], float]
) -> Iterator[float]:
    path = f"{directory}/{_PROBE}"
    handle = files.create(path)
    try:
        files.remove(path)  # from now on the file is gone as soon as it is closed
        for _sync in range(_SYNCS):
            begin_s = timer()
            files.write(handle, _BLOCK)
            files.sync(handle)
            yield (timer() - begin_s) * 1000
    finally:
        files.close(handle)


def is_new_member(settings: ServerSettings) -> bool:
    """Whether a start would create or join a cluster; False also if that cannot be told."""
    try:
        return not Storage.exists(PosixFiles(), settings.data_dir, settings.wal_dir)
    except StorageError:
        return False
