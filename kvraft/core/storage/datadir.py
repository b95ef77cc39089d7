"""A member's data directory: its layout, lock and modes, and the `Storage` that uses it.

    <data>/                     may be open to other users, for instance as a volume
    <data>/incomplete           marks a restore or copy that has not finished
    <data>/member/              0700
        lock                    held as long as the member runs
        starts                  the number of the last start
        forced                  the last start had --force-new-cluster
        wal/*.wal               the log (or a directory of its own, with its own lock)
        wal/*.wal.broken        copy of a segment made before its torn tail was cut
        snap/*.snap             snapshots
        snap/*.snap.broken      unreadable snapshots, set aside at start; or renamed by etcd
        */*.tmp                 never finished, removed at start

`wal.py` and `snapshots.py` define the file formats. All calls block; at most one thread at a time
may call `save`, and one more may write a snapshot meanwhile.

Invariants:
  - A member exists once its first segment does; that file holds its whole initial state, so a
    crash during creation leaves either a member or none.
  - A directory that is marked incomplete and has no log is never mistaken for an empty one.
    Nor is the directory of a member that has been started, if its log is missing.
  - A start never appends to a file that an earlier process wrote: the valid part of the last
    segment is copied, synced and renamed over it. After a failed sync the old file may be
    readable from the page cache and yet not be on the disk.
  - A snapshot is durable, and then recorded in the log, before anything older is removed; two
    snapshots are kept, and the log from the older one on.
  - Nothing is repaired or removed before the whole state has been read and validated. Only the
    copy of the last segment, which has the same bytes, may precede the reading of the snapshot.
"""

import posixpath
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from itertools import count
from threading import Lock
from typing import Final, NamedTuple

from kvraft.core.raft.entry import Entry, HardState, SnapshotMeta
from kvraft.core.storage import advice, recover, snapshots, wal
from kvraft.core.storage.record import MAGIC, Framer
from kvraft.core.storage.wal import SNAPSHOTS_KEPT, WAL_SEGMENT_BYTES, Identity, Wal
from kvraft.core.storage.wal_reader import WalReader
from kvraft.errors import Corrupt, DataLost, DiskFull, ForeignData, Locked, StorageError
from kvraft.lib.files import (
    BROKEN_SUFFIX,
    DIRECTORY_MODE,
    FILE_MODE,
    TEMPORARY_SUFFIX,
    Files,
    PosixFiles,
    absolute,
    disk_errors,
    make_dirs,
    parent,
    write_atomically,
)

_LENGTH_BYTES: Final = 8
_CHECKSUM_RECORD: Final = b"\x08\x04"
_PADDING_FLAG: Final = 0x80


def reject_etcd_files(files: Files, paths: Paths, segments: list[str]) -> None:
    """Raise ForeignData if these segments, or a file beside the snapshots, are etcd's.

    kvraft uses etcd's file names, so that operators recognize them, but the contents are not. An
    etcd directory gets migration advice instead of being reported as corrupt. etcd's log begins
    with an 8-byte length (little endian, with the padding of 3.x in the top byte) and a protobuf
    record of type 4, its running checksum.
    """
    data_dir, database = paths.data, f"{paths.snap}/{recover.ETCD_DATABASE}"
    migration = (
        f"nothing was changed. To convert its data, run kvraft restore {data_dir} --data-dir"
        " NEW-DIR, and start kvraft with that --data-dir. For several members, restore the same"
        " data on each, with its --name, --initial-cluster and --initial-advertise-peer-urls (see"
        " docs/operations/moving-from-etcd.md)"
    )
    with disk_errors(paths.snap):
        # etcd also creates its database when it fails to start on our data, which has a lock file.
        if files.exists(database) and not (segments and files.exists(paths.lock)):
            raise ForeignData(f"{data_dir} was written by etcd 3 ({database}); {migration}")
    for path in segments[:1]:
        with disk_errors(path):
            start = snapshots.read_prefix(files, path, _LENGTH_BYTES + len(_CHECKSUM_RECORD))
        if not start.startswith(MAGIC) and start.endswith(_CHECKSUM_RECORD):
            version = "etcd 3" if start[_LENGTH_BYTES - 1] & _PADDING_FLAG else "etcd 2"
            raise ForeignData(f"{data_dir} was written by {version} ({path}); {migration}")


INCOMPLETE: Final = "incomplete"
_GROUP_AND_OTHERS: Final = 0o077
_LOCK_NAME: Final = "lock"
_STARTS_NAME: Final = "starts"
_FORCED_NAME: Final = "forced"
_MAX_STARTS_BYTES: Final = 32
_OWN_FILES: Final = (wal.SUFFIX, snapshots.SUFFIX, BROKEN_SUFFIX, _LOCK_NAME, _STARTS_NAME)


type Locks = tuple[dict[str, int], list[str]]
"""The paths and handles that a running member holds, and warnings about them."""


class Incomplete(StorageError):
    """A restore or copy into the data directory has not finished."""


class Recovered(NamedTuple):
    """The recovered state of a stopped member."""

    identity: Identity
    hard_state: HardState
    snapshot: SnapshotMeta | None
    entries: list[Entry]  # after the snapshot, and after `evicted`
    repaired: list[str]  # repairs, for the log of the server

    @property
    def evicted(self) -> recover.Evicted | None:
        """The entries that `Storage.open` has left on the disk, if it was asked to."""
        return self.entries.evicted if isinstance(self.entries, recover.LogTail) else None


class Paths(NamedTuple):
    """The parts of a data directory."""

    data: str
    member: str
    wal: str
    snap: str

    @classmethod
    def of(cls, data_dir: str, wal_dir: str | None) -> Paths:
        """Derive the paths from --data-dir and --wal-dir."""
        data = absolute(data_dir)
        member = f"{data}/member"
        own = absolute(wal_dir) if wal_dir else f"{member}/wal"
        return cls(data, member, own, f"{member}/snap")

    @property
    def marker(self) -> str:
        """The file that exists while a restore or copy has not finished."""
        return f"{self.data}/{INCOMPLETE}"

    @property
    def lock(self) -> str:
        return f"{self.member}/{_LOCK_NAME}"

    @property
    def starts(self) -> str:
        """The file that exists once the member has been started."""
        return f"{self.member}/{_STARTS_NAME}"

    @property
    def forced(self) -> str:
        """The file that exists if the last start had --force-new-cluster."""
        return f"{self.member}/{_FORCED_NAME}"

    def dirs_from_flags(self) -> tuple[str, ...]:
        """Return the directories that flags name; the operator may have created them."""
        return (self.data,) if parent(self.wal) == self.member else (self.data, self.wal)


class SnapshotWriter:
    """Writes one snapshot. End it with `commit`, `seal` or `abort`; any StorageError aborts it."""

    __slots__ = ("_file", "_storage")

    def __init__(self, storage: Storage, file: snapshots.SnapshotFile) -> None:
        self._storage = storage
        self._file = file

    def write(self, chunk: bytes) -> None:
        """Append a chunk; readers get the same chunks."""
        self._file.write(chunk)

    def commit(self) -> None:
        """Finish a local snapshot: durable and recorded in the log on return."""
        self._storage._commit_snapshot(self._file)

    def seal(self) -> None:
        """Finish a received snapshot: durable on return, but without effect until it is adopted.

        The Raft core decides on adoption; a snapshot that is not adopted is removed at the next
        start.
        """
        self._file.finish()

    def abort(self) -> None:
        """Discard the unfinished snapshot; harmless after `commit`."""
        self._file.abort()


class Storage:
    """Durable state of one running member."""

    def __init__(self, files: Files, paths: Paths, locks: Locks, log: Wal) -> None:
        """Use `create` or `open`."""
        self._files = files
        self._paths = paths
        self._held_handles, self.remarks = locks
        """Warnings about the file system that do not prevent a start."""
        self.retained_snapshots: Callable[[str], list[int]] | None = None
        """Takes the snapshot directory; `purge` spares these indices and the log after them."""
        self._wal = log
        self._set_aside: list[snapshots.SnapshotName] = []  # those that were corrupt at the start
        self._writer_numbers = count(1)
        self._newest_file: snapshots.SnapshotFile | None = None
        # The mutex guards the log, because one thread records a snapshot while another saves
        # batches.
        self._mutex = Lock()

    def with_advice(self, lost: DataLost) -> StorageError:
        """Build the error that stops the member, with the log's path and advice."""
        return advice.with_data_dir(
            Corrupt(self._paths.wal, 0, str(lost), advice.REPLACE), self._paths.data
        )

    @staticmethod
    def exists(
        files: Files, data_dir: str, wal_dir: str | None = None, *, restoring: bool = False
    ) -> bool:
        """True if a member was created in this directory.

        Raises Corrupt if only a part of one is left, ForeignData for an etcd directory, DiskFailed
        if this user may not read it, and Incomplete after an interrupted restore, unless the caller
        is `restoring` again.
        """
        paths = Paths.of(data_dir, wal_dir)
        names = _list_dir(files, paths.wal)
        segments = wal.segment_names(names)
        log_dir, found = paths.wal, segments
        if not segments:
            log_dir = f"{paths.data}/wal"  # etcd 2.0.0 and 2.0.1 have no member/
            # Ignore this path if it cannot be listed, because it may be an unrelated file.
            with suppress(StorageError):
                found = wal.segment_names(_list_dir(files, log_dir))
        reject_etcd_files(files, paths, [f"{log_dir}/{name.file_name()}" for name in found])
        _check_separate_log(files, paths, bool(segments), restoring)
        if segments:
            return True
        if INCOMPLETE in _list_dir(files, paths.data):
            if restoring:
                return False
            raise Incomplete(
                f"{paths.data} is incomplete: a restore or copy into it has not finished; run the"
                " same kvraft restore (or backup) command again, or move the directory's contents"
                " aside to start without that data"
            )
        rest = [name for name in names if name.endswith(wal.SUFFIX + BROKEN_SUFFIX)]
        rest += [
            name
            for name in _list_dir(files, paths.snap)
            if name.endswith((snapshots.SUFFIX, snapshots.SUFFIX + BROKEN_SUFFIX))
        ]
        # A member may not have a snapshot yet. A start is recorded only once the log is durable, so
        # an interrupted bootstrap or join leaves no such record.
        if not restoring and _STARTS_NAME in _list_dir(files, paths.member):
            rest.append(paths.starts)
        if rest:
            reason = f"the log is missing, but {rest[0]} shows that the directory held a member"
            remedy = (
                f"if the member has a --wal-dir, specify it and mount its disk; {advice.DAMAGED}"
            )
            raise Corrupt(paths.wal, 0, reason, remedy.replace(advice.DATA_DIR, paths.data))
        return False

    @classmethod
    def create(
        cls,
        files: Files,
        data_dir: str,
        identity: Identity,
        entries: Sequence[Entry],
        hard_state: HardState,
        wal_dir: str | None = None,
        *,
        snapshot: SnapshotMeta | None = None,
        chunks: Iterable[bytes] = (),
        restoring: bool = False,
        segment_bytes: int = WAL_SEGMENT_BYTES,
    ) -> Storage:
        """Create a member, durable on return; it may begin with a `snapshot` of these `chunks`.

        An earlier crash leaves no member, at most a snapshot file without a log, which `exists`
        rejects. An exception from `chunks` or the disk leaves nothing. With `restoring`, the
        directory may be marked incomplete, and the snapshot of an earlier attempt is removed.
        """
        paths = Paths.of(data_dir, wal_dir)
        locks = _create_directories(files, paths, restoring)
        writer: snapshots.SnapshotFile | None = None
        try:
            for name in snapshots.snapshot_names(_list_dir(files, paths.snap) if restoring else ()):
                files.remove(f"{paths.snap}/{name.file_name()}")
            if snapshot is not None:
                log_end = entries[-1].index if entries else snapshot.index
                writer = snapshots.SnapshotFile(
                    files, paths.snap, identity.cluster_id, snapshot, log_end, 0
                )
                for chunk in chunks:
                    writer.write(chunk)
                writer.finish()
            log = Wal.begin(
                files, paths.wal, identity, hard_state, entries, segment_bytes, snapshot=snapshot
            )
        except BaseException:
            if writer is not None:
                writer.abort()
                if files.exists(writer.path):
                    files.remove(writer.path)
            _release(files, locks[0])
            raise
        return cls(files, paths, locks, log)

    @classmethod
    def open(
        cls,
        files: Files,
        data_dir: str,
        wal_dir: str | None = None,
        *,
        segment_bytes: int = WAL_SEGMENT_BYTES,
        evict: bool = False,
        verify: bool = True,
    ) -> tuple[Storage, Recovered]:
        """Recover the state of a stopped member. Safe to repeat after a crash at any point; if it
        refuses the data, it has changed nothing.

        `evict`: leave most of a long log on the disk, where a running member can read it back.
        `verify`: if False, the snapshot is verified only before a repair. The caller must then read
        all of it before any other call, and open the storage again with `verify` if that fails.
        """
        paths = Paths.of(data_dir, wal_dir)
        if not cls.exists(files, data_dir, wal_dir):
            raise Corrupt(paths.wal, 0, "there is no log", "bootstrap this member first")
        with disk_errors(paths.data):
            make_dirs(files, paths.snap)
        locks = _lock_and_clean(files, paths)
        with _release_on_error(files, paths, locks[0]):
            verify = verify or files.exists(paths.marker)
            plan = recover.recover(files, paths.wal, paths.snap, evict=evict, verify=verify)
            storage = cls(files, paths, locks, _repair(files, paths, plan, segment_bytes))
            storage._set_aside = snapshots.renamed_snapshots(files.list_dir(paths.snap))
        if not (verify or plan.torn):
            # Restore the preallocated zeros: the start may still be refused.
            with suppress(OSError):
                files.extend_to(storage._wal.handle, len(plan.last.data))
        return storage, recovered(plan)

    def save(self, hard_state: HardState | None, entries: Sequence[Entry], sync: bool) -> None:
        """Append a batch to the log; durable on return. With `sync` False and no entries the
        state is only noted, and written with the next batch.

        DiskFull: nothing has changed, may be called again. DiskFailed: the process must exit.
        """
        self._write_log(self._wal.save, hard_state, entries, sync)

    def _write_log[**P](self, write: Callable[P, None], *args: P.args, **kwargs: P.kwargs) -> None:
        with self._mutex:
            try:
                write(*args, **kwargs)
            except StorageError, ValueError:
                raise
            except BaseException as error:
                # After an interrupt, the writer's position may not match its file. Another write,
                # or the truncation in `close`, would then corrupt the log.
                self._wal.reject_writes(f"{self._wal.path}: a write was interrupted by {error!r}")
                raise

    def snapshot_writer(self, meta: SnapshotMeta) -> SnapshotWriter:
        """Begin to write a local or received snapshot."""
        log = self._wal
        file = self._newest_file = snapshots.SnapshotFile(
            self._files,
            self._paths.snap,
            log.identity.cluster_id,
            meta,
            log.last_index,
            next(self._writer_numbers),
        )
        return SnapshotWriter(self, file)

    def adopt_received(self, meta: SnapshotMeta) -> None:
        """Replace the log by a received snapshot that has been sealed."""
        self._write_log(self._wal.record_snapshot, meta, adopted=True)

    def read_snapshot(self, meta: SnapshotMeta) -> Iterator[bytes]:
        """Yield the chunks of a snapshot, each verified; raises Corrupt."""
        cluster_id = self._wal.identity.cluster_id
        try:
            yield from snapshots.read_chunks(self._files, self._paths.snap, cluster_id, meta)
        except Corrupt as error:
            raise advice.with_data_dir(error, self._paths.data) from error

    def follow_snapshot(self, meta: SnapshotMeta) -> Iterator[bytes]:
        """As `read_snapshot`, or as `SnapshotFile.follow` while the snapshot is being written."""
        file = self._newest_file
        if file is None or file.meta != meta or not file.is_writing:
            yield from self.read_snapshot(meta)
            return
        try:
            yield from file.follow()
        except Corrupt as error:
            raise advice.with_data_dir(error, self._paths.data) from error

    def log_reader(self, first: int) -> Callable[[], list[Entry]]:
        """Return a function that reads the log piece by piece, from entry `first` or earlier.

        See `WalReader.read`. Another thread may call `save` meanwhile.
        """
        return WalReader(self._files, self._paths.wal, first).read

    def unreadable(self, meta: SnapshotMeta, reason: str) -> Corrupt:
        """Build the error for a snapshot whose checksums match but whose content is invalid."""
        path = f"{self._paths.snap}/{snapshots.snapshot_name(meta)}"
        return Corrupt(path, 0, reason, advice.DAMAGED.replace(advice.DATA_DIR, self._paths.data))

    def purge(self, max_snapshots: int, max_wals: int, keep_after: int | None = None) -> list[str]:
        """Remove the oldest files beyond these counts (0: no limit), except those that recovery may
        need, and the log after index `keep_after`. Returns the removed paths.
        """
        with disk_errors(self._paths.data):
            self._restore_snapshot_names()
            spared = self.retained_snapshots(self._paths.snap) if self.retained_snapshots else []
            if spared:
                keep_after = min(spared if keep_after is None else [*spared, keep_after])
            files, paths, recorded = self._files, self._paths, self._wal.snapshots
            removed = _purge_snapshots(files, paths, recorded, max_snapshots, spared)
            return removed + _purge_segments(files, paths, recorded, max_wals, keep_after)

    def _restore_snapshot_names(self) -> None:
        """Undo another program's renaming of snapshots, which would otherwise never be purged."""
        for name in snapshots.renamed_snapshots(self._files.list_dir(self._paths.snap)):
            if name not in self._set_aside:
                path = f"{self._paths.snap}/{name.file_name()}"
                self._files.rename(path + BROKEN_SUFFIX, path)

    def check_paths(self) -> None:
        """Raise DiskFailed if the log, the lock or the snapshot directory was removed or replaced.

        The next start would not find what this member writes, so nothing is saved after that. Any
        thread may call this method.
        """
        if self._missing_path():
            # Check again under the lock, because the writer may have just switched to a new
            # segment.
            with self._mutex:
                if path := self._missing_path():
                    describe = advice.lock_gone if _is_lock(path) else advice.file_gone
                    raise self._wal.reject_writes(describe(path))

    def _missing_path(self) -> str:
        """Return an open path that was removed or replaced; empty if there is none."""
        opened = {**self._held_handles, self._wal.path: self._wal.handle}
        # The locks come last, because a restart suffices only if nothing else is missing.
        for path in sorted(opened, key=_is_lock):
            if self._files.is_gone(path, opened[path]):
                return path
        return ""

    def is_forced(self) -> bool:
        """Return what `set_forced` has recorded."""
        with disk_errors(self._paths.member):
            return self._files.exists(self._paths.forced)

    def set_forced(self, forced: bool) -> None:
        """Record durably whether this start has --force-new-cluster."""
        directory = self._paths.member
        if forced == self.is_forced():
            return
        with disk_errors(directory):
            if forced:
                self._files.close(write_atomically(self._files, directory, _FORCED_NAME, b""))
            else:
                _remove(self._files, directory, [self._paths.forced])

    def disk_directories(self) -> dict[str, str]:
        """Return the paths of "wal" and "snap"; nothing unless the files are on a real disk."""
        paths = {"wal": self._paths.wal, "snap": self._paths.snap}
        return paths if isinstance(self._files, PosixFiles) else {}

    def free_bytes(self, *, for_log: bool = False) -> int:
        """Return the free space for snapshots, or for the log, which may have another disk."""
        return self._files.free_bytes(self._paths.wal if for_log else self._paths.snap)

    def close(self) -> None:
        """Release files and lock."""
        with self._mutex:
            try:
                self._wal.close()
            finally:
                _release(self._files, self._held_handles)

    def _commit_snapshot(self, file: snapshots.SnapshotFile) -> None:
        file.finish()
        try:
            self._write_log(self._wal.record_snapshot, file.meta, adopted=False)
        except DiskFull:
            # A snapshot that the log has not recorded only takes space: the next start ignores it.
            with disk_errors(file.path):
                _remove(self._files, self._paths.snap, [file.path])
            raise


def purge_stopped(
    files: Files, paths: Paths, max_snapshots: int, max_wals: int, spared: Sequence[int] = ()
) -> list[str]:
    """As `Storage.purge`, for a member that lacks the space to start. Raises StorageError.

    `spared`: the indices of snapshots to keep, with the log from the first of them on.
    """
    held, _ = _lock_and_clean(files, paths)
    with _release_on_error(files, paths, held):
        plan = recover.recover(files, paths.wal, paths.snap, evict=True)
        recorded = plan.log_end.snapshots
        removed: list[str] = []
        # If a snapshot is corrupt, keep the older files, which a manual repair may need.
        if not plan.bad_snapshots:
            removed += _purge_snapshots(files, paths, recorded, max_snapshots, list(spared))
            removed += _purge_segments(files, paths, recorded, max_wals, min(spared, default=None))
    _release(files, held)
    return removed


def _purge_snapshots(
    files: Files, paths: Paths, recorded: Sequence[SnapshotMeta], keep: int, spared: list[int]
) -> list[str]:
    if not keep or not recorded:
        return []
    # The newest files may include a received one that was not adopted, which recovery cannot use.
    needed = {*spared, *(meta.index for meta in recorded[-SNAPSHOTS_KEPT:])}
    found = snapshots.snapshot_names(files.list_dir(paths.snap))
    old = [name for name in found if name.index <= recorded[-1].index][: -max(keep, SNAPSHOTS_KEPT)]
    removed = [f"{paths.snap}/{name.file_name()}" for name in old if name.index not in needed]
    _remove(files, paths.snap, removed)
    return removed


def _purge_segments(
    files: Files, paths: Paths, recorded: Sequence[SnapshotMeta], keep: int, keep_after: int | None
) -> list[str]:
    if not keep or len(recorded) < SNAPSHOTS_KEPT:
        return []
    names = wal.segment_names(files.list_dir(paths.wal))
    index = recorded[-SNAPSHOTS_KEPT].index
    if keep_after is not None:
        index = min(index, keep_after)
    needed = recover.first_needed_segment(names, index)
    removable = max(0, min(needed, len(names) - keep))
    removed = [f"{paths.wal}/{name.file_name()}" for name in names[:removable]]
    _remove(files, paths.wal, removed)
    return removed


def _remove(files: Files, directory: str, paths: list[str]) -> None:
    for path in paths:
        files.remove(path)
    if paths:
        files.sync_dir(directory)


def recovered(plan: recover.RecoveryPlan) -> Recovered:
    end = plan.log_end
    return Recovered(end.identity, end.state, plan.snapshot, plan.entries, plan.notes)


def _check_separate_log(files: Files, paths: Paths, has_log: bool, restoring: bool) -> None:
    """Raise Corrupt if a WAL directory would hide the data directory's own contents.

    If there are snapshots, recovery compares the log with those instead.
    """
    default = Paths.of(paths.data, None).wal
    if paths.wal == default or snapshots.snapshot_names(_list_dir(files, paths.snap)):
        return
    hidden = recover.log_identity(files, default)
    if hidden is not None and not has_log:
        remedy = "move those files into the WAL directory, or omit --wal-dir"
        raise Corrupt(paths.wal, 0, f"there is no log, but {default} has one", remedy)
    if hidden is not None and recover.log_identity(files, paths.wal) not in (hidden, None):
        raise Corrupt(paths.wal, 0, f"{default} has the log of another member", advice.MIXED)
    if has_log and not restoring and INCOMPLETE in _list_dir(files, paths.data):
        reason = f"this log may be older than the unfinished restore or copy into {paths.data}"
        raise Corrupt(paths.wal, 0, reason, advice.MIXED)


def _create_directories(files: Files, paths: Paths, restoring: bool) -> Locks:
    """Make the directories of a new member and take their locks."""
    if Storage.exists(files, paths.data, paths.wal, restoring=restoring):
        reason = "the directory already holds a member"
        raise Corrupt(paths.wal, 0, reason, "start that member, or use another --data-dir")
    with disk_errors(paths.data):
        for path in (paths.snap, paths.wal):
            make_dirs(files, path)
    return _lock_and_clean(files, paths)


def _list_dir(files: Files, path: str) -> list[str]:
    """List a directory; empty if it does not exist."""
    with disk_errors(path):
        return files.list_dir(path) if files.exists(path) else []


@contextmanager
def _release_on_error(files: Files, paths: Paths, held: dict[str, int]) -> Iterator[None]:
    """Release the locks if a start fails, and put this data directory into the error."""
    try:
        with disk_errors(paths.data):
            yield
    except StorageError as error:
        _release(files, held)
        if isinstance(error, Corrupt | ForeignData):
            raise advice.with_data_dir(error, paths.data) from error
        raise


def _lock_and_clean(files: Files, paths: Paths) -> Locks:
    """Take the locks, restrict the files to their owner, and remove unfinished files."""
    held: dict[str, int] = {}
    with _release_on_error(files, paths, held):
        _lock(files, paths.lock, held)
        if parent(paths.wal) != paths.member:
            _lock(files, f"{paths.wal}/{_LOCK_NAME}", held)
        _restrict_modes(files, paths)
        for directory in (paths.wal, paths.snap):
            held[directory] = files.open_dir(directory)
        for directory in (paths.wal, paths.snap):
            for name in _list_dir(files, directory):
                if name.endswith(TEMPORARY_SUFFIX):
                    files.remove(f"{directory}/{name}")
        return held, _file_system_warnings(files, paths)


def _is_lock(path: str) -> bool:
    return path.endswith(f"/{_LOCK_NAME}")


def _lock(files: Files, path: str, held: dict[str, int]) -> None:
    try:
        held[path] = files.lock(path)
    except BlockingIOError as error:
        raise Locked(
            f"{path}: another process uses this data directory; stop it first (fuser {path} shows"
            " it), or use another --data-dir"
        ) from error


def _release(files: Files, held: dict[str, int]) -> None:
    while held:
        files.close(held.popitem()[1])


def _restrict_modes(files: Files, paths: Paths) -> None:
    """Restrict the member's files and directories to their owner, if the file system allows:
    mounting a volume may have opened them to a group. Directories named by flags keep their modes.
    """
    directories = (paths.member, paths.wal, paths.snap)
    ours = dict.fromkeys(directories, DIRECTORY_MODE)
    for directory in directories:
        names = [name for name in _list_dir(files, directory) if name.endswith(_OWN_FILES)]
        ours.update(dict.fromkeys((f"{directory}/{name}" for name in names), FILE_MODE))
    for path, mode in ours.items():
        if path not in paths.dirs_from_flags() and files.mode(path) & _GROUP_AND_OTHERS:
            with suppress(OSError):
                files.set_mode(path, mode)


def _file_system_warnings(files: Files, paths: Paths) -> list[str]:
    """Problems of the file system that do not prevent a start."""
    remarks = []
    if files.mode(paths.member) & _GROUP_AND_OTHERS:
        remarks.append(
            f"{paths.member} is accessible to other users, who can read all keys, and its mode"
            " cannot be changed; use another file system, or allow no other users on this machine"
        )
    else:
        remarks += [
            f"{path} has mode {files.mode(path):04o}, which gives other users access to the"
            f" directory, but not to the member's files; to restrict it, run: chmod 700 {path}"
            for path in paths.dirs_from_flags()
            if files.mode(path) & _GROUP_AND_OTHERS
        ]
    remarks += [
        f"the file system of {path} cannot sync directories, so a power failure may lose new log"
        " files and the acknowledged writes in them; use a local disk"
        for path in paths.dirs_from_flags()
        if not files.sync_dir(path)
    ]
    return remarks


def _repair(files: Files, paths: Paths, plan: recover.RecoveryPlan, segment_bytes: int) -> Wal:
    """Execute the repairs of a plan. A crash may come at any point, because the last segment is
    replaced last.
    """
    last = plan.last
    # Use a view, because a copy of the segment would add a third to the peak memory.
    valid = memoryview(last.data)[: last.scan.end]
    file_name = last.name.file_name()
    for path in plan.renamed:
        files.rename(path + BROKEN_SUFFIX, path)
    if plan.torn:
        files.close(write_atomically(files, paths.wal, file_name + BROKEN_SUFFIX, last.data))
    for meta in plan.bad_snapshots:
        path = f"{paths.snap}/{snapshots.snapshot_name(meta)}"
        files.rename(path, path + BROKEN_SUFFIX)
    for name in plan.orphans:
        files.remove(f"{paths.snap}/{name.file_name()}")
    # Recovery found the data complete. If the `incomplete` marker file still exists, a restore or
    # copy was interrupted after its last write.
    if files.exists(paths.marker):
        files.remove(paths.marker)
    files.sync_dir(paths.snap)
    for directory in (paths.member, paths.data):
        files.sync_dir(directory)
    # A user who cannot read the parent of the WAL directory has created nothing in it.
    with suppress(PermissionError):
        files.sync_dir(parent(paths.wal))
    handle = write_atomically(files, paths.wal, file_name, valid)
    framer = Framer(last.scan.seed, last.scan.chain, last.scan.end)
    return Wal(
        files,
        paths.wal,
        plan.log_end,
        name=last.name,
        handle=handle,
        framer=framer,
        segment_bytes=segment_bytes,
    )


def next_start(files: Files, data_dir: str, unix_seconds: int) -> int:
    """Return the number of this start, which increases even if the clock goes back; durable.

    Request ids and forwarding sessions derive from it, so that those of two runs are never
    confused. It is never below the clock's seconds, because a long run may have used up the numbers
    up to those of the next start.
    """
    directory = posixpath.join(posixpath.normpath(data_dir), "member")
    path = f"{directory}/{_STARTS_NAME}"
    with disk_errors(path):
        last = files.read(path)[:_MAX_STARTS_BYTES] if files.exists(path) else b"0"
    try:
        number = max(int(last) + 1, unix_seconds)
    except ValueError:
        advice = "remove the file if this machine's clock is correct"
        raise Corrupt(path, 0, "not a number", advice) from None
    files.close(write_atomically(files, directory, _STARTS_NAME, b"%d\n" % number))
    return number
