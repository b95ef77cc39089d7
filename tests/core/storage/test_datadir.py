"""The data directory: permissions, locking, purging, and full or failing disks."""

import errno
import itertools
import os
import random
import tracemalloc
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from jepsen_like.sim.disk import Disk, DiskFiles, PowerCut
from jepsen_like.sim.storage.crash_states import RecordingDisk
from jepsen_like.sim.storage.history import (
    DATA,
    IDENTITY,
    MEMBERS,
    SNAP,
    WAL,
    Purge,
    Save,
    Snapshot,
    Step,
    create,
    reopen,
    run,
    write_snapshot,
)
from kvraft.core.raft.entry import Entry, HardState, SnapshotMeta
from kvraft.core.storage import Files, Identity, PosixFiles, Storage, datadir_status
from kvraft.core.storage.datadir import next_start
from kvraft.core.storage.memory import MemoryFiles
from kvraft.errors import (
    Corrupt,
    DiskFailed,
    DiskFull,
    ForeignData,
    Locked,
    OverloadError,
    StorageError,
)
from kvraft.lib.files import make_dirs
from kvraft.server.bootstrap.initial_state import delete_bootstrap_files
from kvraft.server.bootstrap.process_kind import RECEIPT_FILE
from tests.core.storage.fakedisk import FIRST, STATE, FakeDisk, entry

ROUND: list[Step] = [Save((900, 900), advance=2), Snapshot()]


def test_directories_of_a_killed_start_survive_a_power_cut() -> None:
    for call in range(1, 12):
        disk = Disk(random.Random(call))
        disk.make_data_dir(DATA)
        disk.cut_after_calls = call
        with suppress(PowerCut):  # only the process is gone
            Storage.create(DiskFiles(disk), DATA, IDENTITY, FIRST, STATE)
        disk.cut_after_calls = 0
        files = DiskFiles(disk)
        if not Storage.exists(files, DATA):
            Storage.create(files, DATA, IDENTITY, FIRST, STATE)
            assert disk.unsynced_directories == [], f"killed at call {call}"


def test_data_directory_of_a_killed_start_survives_a_power_cut() -> None:
    disk = Disk(random.Random(1))
    files = DiskFiles(disk)
    files.make_dir(DATA)  # and the process was killed before the next call
    make_dirs(files, DATA)
    assert disk.unsynced_directories == []


def test_storage_on_a_real_disk_is_locked_private_and_reopens(tmp_path: Path) -> None:
    files = PosixFiles()
    data = str(tmp_path / "new" / "a.etcd")
    assert not Storage.exists(files, data)
    storage = Storage.create(files, data, IDENTITY, FIRST, STATE)
    assert Storage.exists(files, data)
    storage.save(HardState(2, 5, 1), [Entry(2, 2, 0, b"\0\xff")], True)
    meta = SnapshotMeta(1, 1, MEMBERS)
    write_snapshot(storage, meta, (10, 0, 100_000))
    storage.save(HardState(2, 5, 2), [], False)
    assert storage.free_bytes() > 0
    with pytest.raises(Locked, match="another process"):
        Storage.open(files, data)
    storage.close()
    storage.close()
    storage, found = Storage.open(files, data)
    assert found == (IDENTITY, HardState(2, 5, 2), meta, [Entry(2, 2, 0, b"\0\xff")], [])
    assert [len(part) for part in storage.read_snapshot(meta)] == [10, 0, 100_000]
    storage.close()
    for directory, names, file_names in os.walk(data):
        assert os.stat(directory).st_mode & 0o777 == 0o700
        for name in file_names:
            assert os.stat(os.path.join(directory, name)).st_mode & 0o777 == 0o600
        assert not any(name.endswith(".tmp") for name in names + file_names)


def test_wal_can_be_in_a_separate_directory(tmp_path: Path) -> None:
    files = PosixFiles()
    data, wal = str(tmp_path / "a"), str(tmp_path / "fast" / "wal")
    storage = Storage.create(files, data, IDENTITY, FIRST, STATE, wal)
    assert Storage.exists(files, data, wal)
    assert not Storage.exists(files, data)
    with pytest.raises(Locked, match="fast/wal/lock"):
        Storage.open(files, str(tmp_path / "b"), wal)
    storage.close()
    storage, found = Storage.open(files, data, wal)
    assert found.entries == FIRST
    storage.close()


@pytest.mark.parametrize("data_dir", ["here", "a/b", "./here/"])
def test_data_directory_can_be_a_relative_path(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, data_dir: str
) -> None:
    monkeypatch.chdir(tmp_path)
    Storage.create(PosixFiles(), data_dir, IDENTITY, FIRST, STATE, "log").close()
    storage, recovered = Storage.open(PosixFiles(), data_dir, "log")
    storage.close()
    assert recovered.entries == FIRST


@pytest.mark.parametrize("mode", [0o750, 0o755, 0o777, 0o1777, 0o2775])
def test_existing_directory_keeps_its_mode_and_gets_a_warning(tmp_path: Path, mode: int) -> None:
    """`mkdir` and container volumes use such modes. The contents are still private."""
    data, wal = tmp_path / "data", tmp_path / "wal"
    for path in (data, wal):
        path.mkdir()
        (path / "lost+found").mkdir(mode=0o755)
        path.chmod(mode)
    storage = Storage.create(PosixFiles(), str(data), IDENTITY, FIRST, STATE, str(wal))
    for remark, path in zip(storage.remarks, (data, wal), strict=True):
        assert remark.startswith(f"{path} has mode {mode:04o}, which gives other users access")
        assert remark.endswith(f"chmod 700 {path}")
        assert path.stat().st_mode & 0o7777 == mode
    storage.close()
    for path in (data / "member", data / "member" / "snap", *wal.glob("*.wal"), wal / "lock"):
        assert not path.stat().st_mode & 0o077
    storage, found = Storage.open(PosixFiles(), str(data), str(wal))
    assert len(storage.remarks) == 2
    assert found.entries == FIRST
    storage.close()


def test_open_removes_group_permissions_from_existing_files(tmp_path: Path) -> None:
    """Kubernetes gives a group access to all files of a volume at each mount."""
    data = tmp_path / "a"
    storage = Storage.create(PosixFiles(), str(data), IDENTITY, FIRST, STATE)
    assert storage.remarks == []
    write_snapshot(storage, SnapshotMeta(1, 1, MEMBERS), (1,))
    storage.close()
    below = sorted(data.rglob("*"))
    assert len(below) == 6
    for path in below:
        path.chmod(path.stat().st_mode | (0o2070 if path.is_dir() else 0o060))
    storage, _ = Storage.open(PosixFiles(), str(data))
    assert storage.remarks == []
    storage.close()
    assert {path.stat().st_mode & 0o777 for path in below if path.is_dir()} == {0o700}
    assert {path.stat().st_mode & 0o777 for path in below if path.is_file()} == {0o600}


def test_a_file_system_without_modes_is_tolerated() -> None:
    class Shared(FakeDisk):
        """Shows one mode for all files, which cannot be changed."""

        def mode(self, path: str) -> int:
            return 0o777

        def set_mode(self, path: str, mode: int) -> None:
            raise PermissionError(errno.EPERM, "Operation not permitted", path)

    storage = create(Shared())
    (remark,) = storage.remarks
    assert remark.startswith(f"{DATA}/member is accessible to other users, who can read all")
    storage.close()


@pytest.mark.parametrize("code", [errno.EINVAL, errno.EOPNOTSUPP, errno.EBADF, errno.EISDIR])
def test_a_file_system_that_cannot_sync_directories_is_tolerated(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, code: int
) -> None:
    def fsync(handle: int) -> None:
        raise OSError(code, os.strerror(code))

    monkeypatch.setattr(os, "fsync", fsync)  # used for directories only
    data = tmp_path / "new" / "a"
    storage = Storage.create(PosixFiles(), str(data), IDENTITY, FIRST, STATE)
    (remark,) = storage.remarks
    assert remark.startswith(f"the file system of {data} cannot sync directories")
    write_snapshot(storage, SnapshotMeta(1, 1, MEMBERS), (1,))
    storage.close()
    storage, found = Storage.open(PosixFiles(), str(data))
    assert found.snapshot == SnapshotMeta(1, 1, MEMBERS)
    storage.close()


def test_io_error_in_a_directory_sync_raises_disk_failed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fsync(handle: int) -> None:
        raise OSError(errno.EIO, os.strerror(errno.EIO))

    monkeypatch.setattr(os, "fsync", fsync)
    with pytest.raises(DiskFailed, match="Input/output error"):
        Storage.create(PosixFiles(), str(tmp_path / "a"), IDENTITY, FIRST, STATE)


@pytest.mark.parametrize(
    "remove",
    [
        lambda storage, _: storage.purge(1, 1),
        lambda storage, _: storage.set_forced(False),
        lambda _, files: delete_bootstrap_files(files, DATA),
    ],
    ids=["old files", "forced marker", "receipt"],
)
def test_removed_files_do_not_return_after_a_power_cut(remove) -> None:
    disk = Disk(random.Random(1))
    disk.make_data_dir(DATA)
    files = DiskFiles(disk)
    storage = Storage.create(files, DATA, IDENTITY, FIRST, STATE, segment_bytes=4096)
    for index in range(2, 8):
        storage.save(HardState(2, 5, index), [Entry(2, index, 0, bytes(3000))], True)
        write_snapshot(storage, SnapshotMeta(index, 2, MEMBERS), (10,))
    storage.set_forced(True)
    disk.put(f"{DATA}/{RECEIPT_FILE}", b"")
    before = set(disk.names)
    remove(storage, files)
    removed = before - set(disk.names)
    assert removed
    assert not removed & set(disk.stable_names)


def test_removal_from_an_open_directory_is_synced(tmp_path, monkeypatch) -> None:
    (tmp_path / "receipt").touch()
    synced = []
    monkeypatch.setattr(os, "fsync", lambda handle: synced.append(os.listdir(handle)))
    files = PosixFiles()
    handle = files.open_dir(str(tmp_path))
    files.remove_in(handle, "receipt")
    files.close(handle)
    assert synced == [[]]


def test_make_dirs_tolerates_concurrent_creation_of_parents(tmp_path: Path) -> None:
    """Two members find a parent directory missing, but only one can create it."""

    class Late(PosixFiles):
        def make_dir(self, path: str) -> None:
            with suppress(FileExistsError):
                os.mkdir(path)  # by the other member
            super().make_dir(path)

    make_dirs(Late(), str(tmp_path / "new" / "dir" / "a"))
    assert (tmp_path / "new" / "dir" / "a").is_dir()


def test_a_directory_that_may_not_be_read_does_not_count_as_empty(tmp_path: Path) -> None:
    class Closed(PosixFiles):
        """The data of another user."""

        def exists(self, path: str) -> bool:
            if "member" in path:
                raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), path)
            return super().exists(path)

    with pytest.raises(DiskFailed, match=f"{tmp_path}/member/wal: Permission denied"):
        Storage.exists(Closed(), str(tmp_path))


def test_a_second_member_is_not_created_over_the_first(disk: FakeDisk) -> None:
    create(disk).close()
    with pytest.raises(Corrupt, match="already holds a member"):
        create(disk)


@pytest.mark.parametrize("leftover", ["snap", "broken"])
def test_snapshots_without_a_log_are_rejected_with_advice(disk: FakeDisk, leftover: str) -> None:
    storage, _ = run(disk, ROUND)
    storage.close()
    for name in disk.names(WAL):
        disk.remove(f"{WAL}/{name}")
    if leftover == "broken":
        for name in disk.names(SNAP):
            disk.remove(f"{SNAP}/{name}")
        disk.put(f"{WAL}/0000000000000000-0000000000000000.wal.broken", b"x")
    for attempt in (lambda: Storage.exists(disk, DATA), lambda: create(disk), lambda: reopen(disk)):
        with pytest.raises(Corrupt, match="replace this member"):
            attempt()


def test_unfinished_files_are_removed_and_foreign_ones_left(disk: FakeDisk) -> None:
    create(disk).close()
    for path in (f"{WAL}/0000000000000001-0000000000000002.wal.tmp", f"{SNAP}/x.snap.tmp"):
        disk.put(path, b"half")
    disk.put(f"{WAL}/notes.txt", b"mine")
    storage, _ = reopen(disk)
    assert disk.names(WAL) == ["0000000000000000-0000000000000000.wal", "notes.txt"]
    assert disk.names(SNAP) == []
    storage.close()


def test_failed_sync_is_permanent_until_a_restart(disk: FakeDisk) -> None:
    storage = create(disk)
    storage.save(None, entry(2), True)
    disk.device.fail_next_sync = True
    with pytest.raises(DiskFailed, match="input/output error"):
        storage.save(None, entry(3), True)
    syncs = disk.device.syncs
    for _ in range(2):
        with pytest.raises(DiskFailed):
            storage.save(None, entry(3), True)
        with pytest.raises(DiskFailed):
            storage.save(HardState(5, 1, 1), [], True)
    assert disk.device.syncs == syncs
    storage.close()
    storage, found = reopen(disk)
    assert [e.index for e in found.entries] in ([1, 2], [1, 2, 3])
    # The entries count only because the start has rewritten and synced them.
    assert disk.device.syncs > syncs
    storage.close()


def test_failed_write_is_permanent(monkeypatch: pytest.MonkeyPatch) -> None:
    def write(handle: int, data: bytes) -> int:
        monkeypatch.undo()
        raise OSError(errno.EIO, os.strerror(errno.EIO))

    disk = FakeDisk()
    storage = create(disk)
    monkeypatch.setattr(disk, "write", write)
    with pytest.raises(DiskFailed):
        storage.save(None, entry(2), True)
    with pytest.raises(DiskFailed):
        storage.save(None, entry(2), True)


def test_short_writes_are_completed() -> None:
    class Short(FakeDisk):
        def write(self, handle: int, data: bytes) -> int:
            return super().write(handle, data[:7])

    disk = Short()
    storage, model = run(disk, [Save((100, 900), advance=1), Snapshot(), Save((9,))])
    storage.close()
    assert model.admits(reopen(disk)[1])


@pytest.mark.parametrize("spare", [0, 1, 27, 28, 60, 500])
def test_full_disk_rejects_writes_and_recovers_without_loss(disk: FakeDisk, spare: int) -> None:
    storage = create(disk)
    storage.save(None, entry(2), True)
    (path,) = (f"{WAL}/{name}" for name in disk.names(WAL))
    whole = disk.contents(path)
    disk.capacity = disk.used_bytes() + spare
    for _ in range(3):
        with pytest.raises(OverloadError) as caught:
            storage.save(HardState(1, 0, 2), entry(3, 600), True)
        assert isinstance(caught.value, DiskFull)
        assert disk.contents(path) == whole
        assert not disk.device.names[path].dirty, "the next record must be alone in its sync window"
    assert reopen(disk.copy())[1].entries == [*FIRST, *entry(2)]
    disk.capacity = None
    storage.save(HardState(1, 0, 2), entry(3, 600), True)
    storage.close()
    assert reopen(disk)[1].entries == [*FIRST, *entry(2), *entry(3, 600)]


def test_full_disk_at_segment_rotation_does_not_fail_the_batch(disk: FakeDisk) -> None:
    storage = create(disk)
    record = 29 + 20
    disk.capacity = disk.used_bytes() + 1600 + record
    storage.save(None, entry(2, 1600), True)
    assert len(disk.names(WAL)) == 1
    disk.capacity = None
    storage.save(None, entry(3, 100), True)
    assert len(disk.names(WAL)) == 2
    storage.save(None, entry(4), True)
    storage.close()
    assert [e.index for e in reopen(disk)[1].entries] == [1, 2, 3, 4]


def test_failed_sync_at_segment_rotation_is_permanent() -> None:
    class LaterFailure(FakeDisk):
        def create(self, path: str) -> int:
            if path.endswith(".wal.tmp") and len(self.names(WAL)) == 1:
                self.device.fail_next_sync = True
            return super().create(path)

    disk = LaterFailure()
    storage = create(disk)
    with pytest.raises(DiskFailed):
        storage.save(None, entry(2, 1600), True)
    with pytest.raises(DiskFailed):
        storage.save(None, entry(3), True)


def test_a_full_disk_rejects_a_snapshot_and_leaves_no_trace(disk: FakeDisk) -> None:
    storage, model = run(disk, [Save((9, 9), advance=2)])
    meta = Snapshot().meta(model)
    assert meta is not None
    for spare in (0, 50, 150, 400, 520, 560, 600, 640):
        disk.capacity = disk.used_bytes() + spare
        try:
            write_snapshot(storage, meta, (400,))
        except DiskFull:
            assert disk.names(SNAP) == []
        else:
            assert spare > 400
            break
    else:
        pytest.fail("never succeeded")
    disk.capacity = None
    storage.save(None, [Entry(1, model.last + 1, 0, b"x")], True)
    storage.close()
    assert reopen(disk)[1].snapshot == meta


def test_an_aborted_snapshot_leaves_no_trace(disk: FakeDisk) -> None:
    storage, _ = run(disk, [Save((9,), advance=1)])
    writer = storage.snapshot_writer(SnapshotMeta(2, 1, MEMBERS))
    writer.write(b"part")
    writer.abort()
    writer.abort()
    assert disk.names(SNAP) == []
    with pytest.raises(ValueError, match="no longer"):
        writer.write(b"more")
    storage.close()
    assert reopen(disk)[1].snapshot is None


def test_nothing_is_purged_before_there_are_two_snapshots(disk: FakeDisk) -> None:
    storage, model = run(disk, [*ROUND, Save((900, 900)), Purge()])
    assert len(disk.names(WAL)) == 3
    assert len(disk.names(SNAP)) == 1
    storage.close()
    assert model.admits(reopen(disk)[1])


def test_purge_keeps_two_snapshots_and_the_log_of_the_older(disk: FakeDisk) -> None:
    storage, model = run(disk, ROUND * 5)
    assert (len(disk.names(SNAP)), len(disk.names(WAL))) == (5, 6)
    assert storage.purge(0, 0) == []
    removed = storage.purge(3, 5)
    assert [path.rpartition("/")[0] for path in removed] == [SNAP, SNAP, WAL]
    storage.purge(1, 1)
    assert len(disk.names(SNAP)) == 2
    newest = sorted(disk.names(SNAP))[-1]
    storage.close()
    assert model.admits(reopen(disk.copy())[1])
    disk.put(f"{SNAP}/{newest}", b"damaged")
    found = reopen(disk)[1]
    assert found.snapshot is not None
    assert found.snapshot.index + len(found.entries) == model.last
    assert found.entries[0].index == found.snapshot.index + 1


def test_unsynced_hard_state_is_written_with_the_next_batch(disk: FakeDisk) -> None:
    storage = create(disk)
    storage.save(None, entry(2), True)
    calls = disk.device.calls
    storage.save(HardState(1, 0, 2), [], False)
    assert disk.device.calls == calls
    storage.save(None, entry(3), True)
    assert disk.device.calls == calls + 2
    durable = disk.copy()
    assert reopen(durable)[1].hard_state == HardState(1, 0, 2)


def test_noncontiguous_entries_are_rejected_before_writing(disk: FakeDisk) -> None:
    storage = create(disk)
    calls = disk.device.calls
    for wrong in (entry(3), entry(1), [*entry(2), *entry(4)]):
        with pytest.raises(ValueError, match="do not follow"):
            storage.save(None, wrong, True)
    assert disk.device.calls == calls


def test_adopting_a_snapshot_persists_its_term(disk: FakeDisk) -> None:
    storage = create(disk)
    storage.save(HardState(3, 7, 1), [], True)
    meta = SnapshotMeta(9, 5, MEMBERS)
    write_snapshot(storage, meta, (1,), received=True)
    storage.adopt_received(meta)
    storage.close()
    assert reopen(disk)[1].hard_state == HardState(5, 0, 9)


def test_snapshot_corrupted_at_run_time_is_rejected_when_read(disk: FakeDisk) -> None:
    storage, model = run(disk, [*ROUND])
    assert model.snapshot is not None
    (name,) = disk.names(SNAP)
    whole = disk.contents(f"{SNAP}/{name}")
    disk.flip(f"{SNAP}/{name}", -200)
    with pytest.raises(Corrupt, match="wrong checksum"):
        list(storage.read_snapshot(model.snapshot))
    disk.put(f"{SNAP}/{name}", whole + b"x")
    with pytest.raises(Corrupt, match="after the trailer"):
        list(storage.read_snapshot(model.snapshot))
    other = model.snapshot._replace(membership=MEMBERS._replace(learners=(9,)))
    disk.put(f"{SNAP}/{name}", whole)
    with pytest.raises(Corrupt, match="does not match the log"):
        list(storage.read_snapshot(other))
    storage.close()


def test_a_snapshot_of_another_cluster_is_rejected(disk: FakeDisk) -> None:
    storage, _ = run(disk, ROUND)
    storage.close()
    (name,) = disk.names(SNAP)
    foreign = FakeDisk()
    other = Storage.create(foreign, DATA, Identity(0xA1, 0xC2), FIRST, STATE)
    other.save(None, [Entry(1, 2, 0, b""), Entry(1, 3, 0, b"")], True)
    write_snapshot(other, SnapshotMeta(3, 1, MEMBERS), (5,))
    disk.put(f"{SNAP}/{name}", foreign.contents(f"{SNAP}/{name}"))
    with pytest.raises(ForeignData, match="belongs to cluster c2"):
        reopen(disk)


def test_every_truncation_and_changed_byte_of_a_snapshot_is_detected(disk: FakeDisk) -> None:
    storage = create(disk)
    meta = SnapshotMeta(1, 1, MEMBERS)
    write_snapshot(storage, meta, (40, 3))
    (name,) = disk.names(SNAP)
    path = f"{SNAP}/{name}"
    whole = disk.contents(path)
    for size in range(len(whole)):
        flipped = whole[:size] + bytes([whole[size] ^ 0x11]) + whole[size + 1 :]
        for corrupted in (whole[:size], flipped):
            disk.put(path, corrupted)
            with pytest.raises(Corrupt):
                list(storage.read_snapshot(meta))
    storage.close()


def test_batch_above_the_record_limit_is_split(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kvraft.core.storage.wal.WAL_RECORD_BYTES", 1000)
    disk = FakeDisk()
    storage = create(disk)
    batch = [Entry(2, index, 0, b"x" * 300) for index in range(2, 12)]
    storage.save(HardState(2, 4, 8), batch, True)
    with pytest.raises(ValueError, match="exceeds the record size limit"):
        storage.save(None, entry(12, 2000), True)
    storage.close()
    _, found = reopen(disk)
    assert (found.hard_state, found.entries) == (HardState(2, 4, 8), [*FIRST, *batch])


def test_received_snapshot_is_ignored_on_restart_unless_it_was_adopted(disk: FakeDisk) -> None:
    storage = create(disk)
    last = storage._wal.last_index
    meta = SnapshotMeta(last + 40, 3, MEMBERS)
    write_snapshot(storage, meta, (1,), received=True)
    later = HardState(4, 4, last)
    storage.save(later, [Entry(4, last + 1, 0, b"x")], True)
    storage.close()
    reopened, found = reopen(disk.copy())
    assert found.hard_state == later
    assert found.snapshot is None
    assert [entry.index for entry in found.entries][-1] == last + 1
    reopened.close()


def test_two_writers_of_one_snapshot_do_not_share_a_file() -> None:
    disk = FakeDisk()
    storage = create(disk)
    meta = SnapshotMeta(storage._wal.last_index + 40, 3, MEMBERS)
    first, second = storage.snapshot_writer(meta), storage.snapshot_writer(meta)
    first.write(b"whole")
    second.write(b"who")
    first.seal()
    assert list(storage.read_snapshot(meta)) == [b"whole"]
    second.abort()
    assert list(storage.read_snapshot(meta)) == [b"whole"]
    storage.close()


@pytest.mark.parametrize("is_saved", [True, False])
def test_a_snapshot_is_followed_until_it_is_durable_or_discarded(is_saved) -> None:
    storage = create(FakeDisk())
    writer = storage.snapshot_writer(META)
    chunks = storage.follow_snapshot(META)
    assert next(chunks) == b""
    writer.write(b"one")
    assert [next(chunks), next(chunks)] == [b"one", b""]
    writer.write(b"two")
    if is_saved:
        writer.seal()
        assert list(chunks) == [b"two"]
        assert list(storage.follow_snapshot(META)) == [b"one", b"two"]
    else:
        writer.abort()
        with pytest.raises(StorageError, match="could not be saved"):
            next(chunks)
    storage.close()


# --- a member that begins with a snapshot --------------------------------------------------

META = SnapshotMeta(42, 3, MEMBERS)
KNOWN = HardState(3, 0, 42)
CHUNKS = [b"one", b"two" * 300]


def begin(files: Files, entries: list[Entry], state: HardState = KNOWN) -> Storage:
    return Storage.create(files, DATA, IDENTITY, entries, state, snapshot=META, chunks=CHUNKS)


def entries_after(count: int, size: int = 10) -> list[Entry]:
    return [Entry(3, META.index + 1 + i, 0, b"x" * size) for i in range(count)]


@pytest.mark.parametrize("count", [0, 1, 20])
def test_storage_can_be_created_from_a_snapshot(disk: FakeDisk, count: int) -> None:
    entries = entries_after(count)
    begin(disk, entries).close()
    storage, found = Storage.open(disk.copy(), DATA)
    assert found == (IDENTITY, KNOWN, META, entries, [])
    assert list(storage.read_snapshot(META)) == CHUNKS
    first = META.index + count + 1
    storage.save(HardState(4, 1, first), [Entry(4, first, 0, b"on")], True)
    storage.close()
    assert datadir_status.read_status(disk, DATA).problems == []


def test_many_entries_after_a_snapshot_take_several_records(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("kvraft.core.storage.wal.MAX_FRAME_BYTES", 500)
    disk = FakeDisk()
    entries = entries_after(20, 100)
    begin(disk, entries, KNOWN._replace(commit=META.index + 15)).close()
    _, found = Storage.open(disk, DATA)
    assert (found.entries, found.hard_state.commit) == (entries, META.index + 15)


def test_power_cut_during_creation_never_exposes_a_partial_member() -> None:
    rng = random.Random(1)
    outcomes = set()
    for call in itertools.count(1):
        disk = RecordingDisk(random.Random(call))
        disk.make_data_dir(DATA)
        disk.cut_after_calls = call
        try:
            begin(DiskFiles(disk), entries_after(2))
            break
        except PowerCut:
            pass
        for left in map(DiskFiles, disk.crash_states(24, rng)):
            try:
                there = Storage.exists(left, DATA)
            except Corrupt:
                outcomes.add("refused")
                continue
            outcomes.add("whole" if there else "none")
            if there:
                assert Storage.open(left, DATA)[1].entries == entries_after(2)
    assert outcomes == {"refused", "whole", "none"}


def test_failed_creation_leaves_no_files_or_locks() -> None:
    def broken() -> Iterator[bytes]:
        yield b"one"
        raise Corrupt("/x.backup", 3, "cut off", "")

    disk = FakeDisk()
    with pytest.raises(Corrupt, match="cut off"):
        Storage.create(disk, DATA, IDENTITY, [], KNOWN, snapshot=META, chunks=broken())
    assert (disk.names(SNAP), disk.names(WAL), disk._locked) == ([], [], {})
    disk.capacity = disk.used_bytes() + 300
    with pytest.raises(DiskFull):
        begin(disk, [])
    assert (disk.names(SNAP), disk.names(WAL)) == ([], [])
    disk.capacity = None
    begin(disk, []).close()


def empty_member() -> MemoryFiles:
    files = MemoryFiles()
    for directory in ("/data", "/data/member"):
        files.make_dir(directory)
    return files


def test_start_number_rises_even_if_the_clock_goes_back() -> None:
    files = empty_member()
    numbers = [next_start(files, "/data", seconds) for seconds in (1000, 1000, 1000, 7, 5000, 4999)]
    assert numbers == [1000, 1001, 1002, 1003, 5000, 5001]


def test_unreadable_start_number_raises_corrupt() -> None:
    files = empty_member()
    handle = files.create("/data/member/starts")
    files.write(handle, b"damaged")
    files.close(handle)
    with pytest.raises(Corrupt, match="not a number"):
        next_start(files, "/data", 1000)


SEGMENT_BYTES = 8_000_000


def save_large_entries(storage: Storage, first: int, count: int) -> None:
    for index in range(first, first + count):
        entries = [Entry(STATE.term, index, 0, bytes(SEGMENT_BYTES // 16))]
        storage.save(STATE._replace(commit=index), entries, True)


def peak_of_start(directory: Path) -> tuple[float, int]:
    """Return the peak memory in segments, and the last recovered index."""
    tracemalloc.start()
    try:
        storage, recovered = Storage.open(PosixFiles(), str(directory), evict=True)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    storage.close()
    return peak / SEGMENT_BYTES, recovered.entries[-1].index


@pytest.mark.ci
def test_start_does_not_copy_a_preallocated_segment_in_memory(tmp_path) -> None:
    storage = Storage.create(PosixFiles(), str(tmp_path), IDENTITY, FIRST, STATE)
    save_large_entries(storage, len(FIRST) + 1, 16)
    storage.close()
    (segment,) = tmp_path.glob("member/wal/*.wal")
    os.truncate(segment, SEGMENT_BYTES + 100_000)  # as after a crash
    peak, last = peak_of_start(tmp_path)
    assert last == len(FIRST) + 16
    assert peak < 2.6


@pytest.mark.ci
def test_start_does_not_keep_the_entries_before_the_snapshot(tmp_path) -> None:
    storage = Storage.create(
        PosixFiles(), str(tmp_path), IDENTITY, FIRST, STATE, segment_bytes=SEGMENT_BYTES
    )
    save_large_entries(storage, len(FIRST) + 1, 15)
    write_snapshot(storage, SnapshotMeta(len(FIRST) + 15, STATE.term, MEMBERS), [1])
    save_large_entries(storage, len(FIRST) + 16, 16)
    storage.close()
    assert len([*tmp_path.glob("member/wal/*.wal")]) == 2
    peak, last = peak_of_start(tmp_path)
    assert last == len(FIRST) + 31
    assert peak < 2.6


@pytest.mark.linux
def test_a_sync_of_a_real_file_reaches_the_kernel() -> None:
    """Only a power cut would show a missing sync. But the kernel rejects a sync of a pipe."""
    reader, writer = os.pipe()
    with open(reader), open(writer, "w"), pytest.raises(OSError, match=os.strerror(errno.EINVAL)):
        PosixFiles().sync(writer)
