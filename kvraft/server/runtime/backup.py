"""Creates backups, of a running member or of a data directory.

A backup file holds one applied state (see `core/storage/backups.py`). A backup directory is a whole
data directory with new ids, as `etcdctl backup` creates it: it starts only with
--force-new-cluster, and cannot be mistaken for the member that it was copied from.

Nothing here takes a lock or modifies its source.
"""

import random
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Final, NamedTuple

from kvraft.core.auth.model import without_passwords
from kvraft.core.raft.entry import SnapshotMeta
from kvraft.core.replica.replica import Replica
from kvraft.core.storage import Files, Identity, Recovered, Storage, datadir_status
from kvraft.core.storage.backups import SUFFIX, BackupEncoder, BackupInfo
from kvraft.core.storage.datadir import Paths
from kvraft.core.store.errors import CorruptSnapshot
from kvraft.core.store.limits import SNAPSHOT_CHUNK_NODES
from kvraft.core.store.store import Store
from kvraft.errors import Corrupt, ForeignData
from kvraft.lib.files import PosixFiles, disk_errors, make_dirs, missing_dirs, parent
from kvraft.server.bootstrap.replay import (
    NoMachine,
    apply_next,
    committed_index,
    last_index,
    replay,
)
lazy from kvraft.core.storage.etcd_snapshot import EtcdSnapshot
lazy from kvraft.lib.output_file import OutputFile

PROGRAM: Final = "kvraft"
_READ_ATTEMPTS: Final = 4
_RETRY_PAUSE_S: Final = 0.1


def backup_info(identity: Identity, replica: Replica, unix_s: int) -> BackupInfo:
    """Return the header for a backup of what a replica has applied."""
    meta = SnapshotMeta(replica.applied_index, replica.applied_term, replica.core.membership)
    return BackupInfo(*identity[::-1], meta, replica.store.index, unix_s, PROGRAM)


class OnlineBackup:
    """A frozen copy of a running member's store; implements `api.service.Backup`."""

    def __init__(
        self,
        identity: Identity,
        replica: Replica,
        unix_s: int,
        *,
        passwords: bool = True,
        v3_users: bool = True,
    ) -> None:
        self.etcd_index = replica.store.index
        self.raft_index = replica.applied_index
        self.raft_term = replica.applied_term
        self.file_name = f"{identity.cluster_id:x}-{self.raft_index}{SUFFIX}"
        self._info = backup_info(identity, replica, unix_s)
        self._view = replica.store.snapshot()
        if not passwords:
            self._view.edit_records(without_passwords)
        if not v3_users:
            self._view.omit_v3_users()

    def parts(self) -> Iterator[Callable[[], bytes]]:
        encoder = BackupEncoder(self._info)
        yield encoder.head
        for chunk in self._view.chunks(SNAPSHOT_CHUNK_NODES):
            yield partial(encoder.chunk, chunk)
        yield encoder.end

    def as_etcd_snapshot(self, omitted: str = "") -> EtcdSnapshot:
        """Return this state in etcd's format, instead of `parts`. `omitted` says what it lacks."""
        return EtcdSnapshot(self._info, self._view, omitted)

    def on_evict(self, abort: Callable[[], None]) -> None:
        self._view.on_evict = abort

    def close(self) -> None:
        self._view.close()


class DataDirState(NamedTuple):
    """The state that a data directory holds."""

    recovered: Recovered
    # The replica has applied every entry that is certainly committed.
    replica: Replica
    # This many entries follow the last applied entry. They may or may not be committed.
    uncertain_entries: int
    # `machine.skipped` shows whether the replica lacks the state of an application's machine.
    machine: NoMachine


def open_directory(files: Files, data_dir: str, wal_dir: str | None) -> DataDirState:
    """Read a data directory, whose member may be running, and apply its log.

    Raises Corrupt, ForeignData or DiskFailed.
    """
    read = partial(datadir_status.read, files, data_dir, wal_dir, evict=True)
    return retry_on_corruption(lambda: load_state(files, data_dir, wal_dir, read()))


def apply_uncertain_entries(state: DataDirState) -> None:
    """Advance the replica to the end of its log, as a forced new cluster would.

    The commit index on disk lags behind, so these entries may be acknowledged writes.
    """
    state.replica.store.attach(state.machine)
    apply_next(state.replica, [])
    state.replica.store.attach(None)


def write_backup(identity: Identity, replica: Replica, output: OutputFile) -> None:
    """Write the applied state of a replica as a backup file. Raises OutputError."""
    copy = OnlineBackup(identity, replica, int(time.time()))
    with output.open() as write:
        for part in copy.parts():
            write(part())


@contextmanager
def mark_incomplete(files: PosixFiles, data_dir: str) -> Iterator[None]:
    """Mark a data directory as incomplete until the block has created its member.

    However the command ends, no member bootstraps an empty cluster there. Only if the source is
    rejected before anything was written is the directory left as it was found.
    """
    paths = Paths.of(data_dir, None)
    with disk_errors(paths.data):
        created, was_marked = missing_dirs(files, paths.data), files.exists(paths.marker)
        if created:
            make_dirs(files, parent(paths.data))
            # `make_dirs` would sync the new directory before the marker exists. A kill during that
            # sync would leave the directory without a marker.
            files.make_dir(paths.data)
        # An existing marker may name the directory of an interrupted `restore --replace`.
        if not was_marked:
            files.close(files.create(paths.marker))
        files.sync_dir(paths.data)
        make_dirs(files, paths.data)
    try:
        yield
    except Corrupt, ForeignData:
        with suppress(OSError):
            if not was_marked and not files.exists(paths.lock):
                files.remove(paths.marker)
                for directory in created:
                    files.remove_dir(directory)
        raise
    with disk_errors(paths.marker):
        files.remove(paths.marker)


def backup_directory(
    files: PosixFiles,
    data_dir: str,
    wal_dir: str | None,
    backup_dir: str,
    backup_wal_dir: str | None,
    rng: random.Random | None = None,
) -> Identity:
    """Copy a data directory, whose member may be running, under new random ids.

    The copy starts only with --force-new-cluster. Returns its ids. Raises as `open_directory`, and
    Corrupt if there is a member at the target already.
    """
    rng = rng or random.SystemRandom()
    identity = Identity(rng.getrandbits(64) | 1, rng.getrandbits(64) | 1)
    if Storage.exists(files, backup_dir, backup_wal_dir, restoring=True):
        raise Corrupt(backup_dir, 0, "file already exists", "choose another --backup-dir")

    def copy() -> None:
        found = datadir_status.read(files, data_dir, wal_dir)
        chunks: Iterable[bytes] = ()
        if found.snapshot is not None:
            chunks = datadir_status.read_snapshot(files, data_dir, found.identity, found.snapshot)
        Storage.create(
            files,
            backup_dir,
            identity,
            found.entries,
            found.hard_state,
            backup_wal_dir,
            snapshot=found.snapshot,
            chunks=chunks,
            restoring=True,
        ).close()

    with mark_incomplete(files, backup_dir):
        retry_on_corruption(copy)
    return identity


def retry_on_corruption[T](attempt: Callable[[], T]) -> T:
    """Retry a read of files that a running member may be replacing, until an error repeats."""
    last = ""
    for number in range(_READ_ATTEMPTS):
        try:
            return attempt()
        except (Corrupt, ForeignData, CorruptSnapshot) as error:
            if str(error) == last or number == _READ_ATTEMPTS - 1:
                raise
            last = str(error)
        time.sleep(_RETRY_PAUSE_S)
    raise AssertionError("unreachable")


def load_state(
    files: Files, data_dir: str, wal_dir: str | None, recovered: Recovered
) -> DataDirState:
    """As `open_directory`, for a log that has been read already, and without a retry."""
    log_reader = partial(datadir_status.log_reader, files, data_dir, wal_dir)
    store = Store()
    if recovered.snapshot is not None:
        chunks = datadir_status.read_snapshot(
            files, data_dir, recovered.identity, recovered.snapshot
        )
        store = Store.restore(chunks)
    commit = committed_index(recovered, store, log_reader)
    machine = NoMachine()
    replica = replay(recovered, store, commit, log_reader, machine)
    store.attach(None)
    return DataDirState(recovered, replica, last_index(recovered) - commit, machine)
