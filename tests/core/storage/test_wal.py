"""The write-ahead log on a disk that is full at any call, its preallocation, and its buffers.

After DiskFull nothing acknowledged is lost, nothing rejected reappears, and the same call succeeds
once there is space.
"""

import errno
import os
import random
import tracemalloc
from collections.abc import Callable
from functools import partial

import pytest

from jepsen_like.sim.disk import Disk, DiskFiles
from jepsen_like.sim.storage.history import DATA, IDENTITY, MEMBERS, WAL, write_snapshot
from kvraft.core.raft.entry import Entry, HardState, SnapshotMeta
from kvraft.core.raft.message import Append
from kvraft.core.storage import Recovered, Storage
from kvraft.core.storage.memory import MemoryFiles
from kvraft.core.storage.wal import LARGE_RECORD_BYTES, SMALL_SEGMENT_BYTES, Identity, Wal
from kvraft.errors import DiskFull
from kvraft.lib.files import PosixFiles
from kvraft.server.runtime.frames import FRAME_NUMBERS
from kvraft.server.transport.codec import FrameEncoder
from tests.core.storage.fakedisk import FIRST, STATE, FakeDisk, entry


class FullFiles(DiskFiles):
    """Fails one call with ENOSPC or EDQUOT, and the next `times` calls of the same kind.

    A failed sync drops its dirty pages, as the kernel does.
    """

    def __init__(self, disk: Disk) -> None:
        super().__init__(disk)
        self.made: list[str] = []
        self.fail_at = -1
        self.times = 0
        self.code = errno.ENOSPC

    def _may(self, call: str) -> None:
        self.made.append(call)
        number = len(self.made) - 1
        failed = self.fail_at == number
        if 0 <= self.fail_at < number and self.times and call == self.made[self.fail_at]:
            self.times -= 1
            failed = True
        if failed:
            raise OSError(self.code, os.strerror(self.code))

    def create(self, path: str) -> int:
        self._may("create")
        return super().create(path)

    def write(self, handle: int, data: bytes) -> int:
        self._may("write")
        return super().write(handle, data)

    def sync(self, handle: int) -> None:
        try:
            self._may("sync")
        except OSError:
            self._open[handle].dirty.clear()
            raise
        super().sync(handle)

    def truncate(self, handle: int, size: int) -> None:
        self._may("truncate")
        super().truncate(handle, size)

    def rename(self, old: str, new: str) -> None:
        self._may("rename")
        super().rename(old, new)

    def remove(self, path: str) -> None:
        self._may("remove")
        super().remove(path)

    def sync_dir(self, path: str) -> None:
        self._may("sync_dir")
        super().sync_dir(path)


def retry_while_full(step: Callable[[], object]) -> int:
    """Repeat a step until there is room; returns the number of failures."""
    for failures in range(9):
        try:
            step()
        except DiskFull:
            continue
        return failures
    pytest.fail("never succeeded")


def run_history(storage: Storage, large: int = 300) -> list[Entry]:
    """Batches, segments, snapshots, removals; each step as often as needed. Returns the log."""
    log = list(FIRST)
    for index in range(2, 9):
        added = entry(index, large if index % 3 else 5)
        retry_while_full(partial(storage.save, HardState(1, 0, index - 1), added, True))
        log += added
        if index % 2 == 0:
            meta = SnapshotMeta(index - 1, 1, MEMBERS)
            retry_while_full(partial(write_snapshot, storage, meta, (40,)))
            retry_while_full(partial(storage.purge, 1, 1))
    return log


def begin(disk: Disk) -> tuple[FullFiles, Storage]:
    disk.make_data_dir(DATA)
    files = FullFiles(disk)
    return files, Storage.create(files, DATA, IDENTITY, FIRST, STATE, segment_bytes=700)


@pytest.mark.ci
@pytest.mark.parametrize("times", [0, 1, 3])
@pytest.mark.parametrize("code", [errno.ENOSPC, errno.EDQUOT])
def test_full_disk_at_any_call_loses_no_data(code: int, times: int) -> None:
    files, storage = begin(Disk(random.Random(0)))
    first = len(files.made)
    run_history(storage)
    failed = set()
    for number in range(first, len(files.made)):
        for mode in ("nothing", "everything", "some"):
            disk = Disk(random.Random(number))
            full, storage = begin(disk)
            full.fail_at, full.times, full.code = number, times, code
            log = run_history(storage)
            failed.add(full.made[number])
            disk.power_cut(mode)
            _, found = Storage.open(DiskFiles(disk), DATA)
            assert found.snapshot is not None
            assert found.entries == log[found.snapshot.index :], (full.made[number], number)
    assert failed >= {"create", "write", "sync", "rename", "remove", "sync_dir"}


def test_a_record_whose_sync_was_rejected_goes_into_a_new_file() -> None:
    """A second sync of the old file says nothing about the pages that the first sync dropped."""
    disk = Disk(random.Random(0))
    disk.make_data_dir(DATA)
    files = FullFiles(disk)
    storage = Storage.create(files, DATA, IDENTITY, FIRST, STATE)
    for index in (2, 3):  # the segment is small at first, then large
        (before,) = (disk.names[path] for path in disk.names if path.endswith(".wal"))
        files.fail_at = len(files.made) + 1
        with pytest.raises(DiskFull):
            storage.save(None, entry(index), True)
        assert files.made[files.fail_at] == "sync"
        storage.save(None, entry(index, SMALL_SEGMENT_BYTES), True)
        newest = max(path for path in disk.names if path.endswith(".wal"))
        assert disk.names[newest] is not before
        assert len([path for path in disk.names if path.startswith(WAL)]) == index - 1
        if index == 3:
            break
    storage.close()


def test_the_new_file_after_a_rejected_sync_waits_until_there_is_space() -> None:
    class FullAtSync(FakeDisk):
        fills = False

        def sync(self, handle: int) -> None:
            if self.fills:
                self.fills, self.capacity = False, 0
                raise OSError(errno.ENOSPC, "No space left on device")
            super().sync(handle)

    disk = FullAtSync()
    storage = Storage.create(disk, DATA, IDENTITY, FIRST, STATE)
    (path,) = disk.paths(WAL, ".wal")
    before, disk.fills = disk.device.names[path], True
    for _ in range(2):
        with pytest.raises(DiskFull):
            storage.save(None, entry(2), True)
    disk.capacity = None
    storage.save(None, entry(2, 7), True)
    assert disk.device.names[path] is not before
    assert reopened(disk.copy()).entries == [*FIRST, *entry(2, 7)]


def test_retries_on_a_full_disk_create_no_extra_segments() -> None:
    disk = Disk(random.Random(0))
    files, storage = begin(disk)
    storage.save(None, entry(2, 900), True)
    segments = [path for path in disk.names if path.endswith(".wal")]
    for _ in range(20):
        files.fail_at = len(files.made) + 1
        with pytest.raises(DiskFull):
            storage.save(None, entry(3), True)
    assert [path for path in disk.names if path.endswith(".wal")] == segments
    storage.save(None, entry(3), True)
    storage.close()
    assert Storage.open(DiskFiles(disk), DATA)[1].entries[-1].index == 3


class CountingDisk(FakeDisk):
    """Records the length of the file at each sync."""

    def __init__(self) -> None:
        super().__init__()
        self.lengths: list[int] = []

    def sync(self, handle: int) -> None:
        super().sync(handle)
        self.lengths.append(len(self._open[handle].cached))


def reopened(disk: FakeDisk) -> Recovered:
    storage, found = Storage.open(disk, DATA)
    storage.close()
    return found


def test_preallocation_keeps_the_file_length_stable_across_syncs() -> None:
    disk = CountingDisk()
    storage = Storage.create(disk, DATA, IDENTITY, FIRST, STATE)
    disk.lengths.clear()
    for index in range(2, 102):
        storage.save(None, entry(index, 200), True)
    assert len(disk.lengths) == 100
    assert len(set(disk.lengths)) < 12


def test_close_truncates_the_preallocated_space(disk: FakeDisk) -> None:
    storage = Storage.create(disk, DATA, IDENTITY, FIRST, STATE)
    storage.save(None, entry(2, 200), True)
    (path,) = disk.paths(WAL, ".wal")
    running = disk.contents(path)
    storage.close()
    assert disk.contents(path) == running.rstrip(b"\0")
    assert len(disk.contents(path)) < len(running)


def test_close_on_a_full_disk_drops_only_the_state_that_was_not_durable(disk: FakeDisk) -> None:
    storage = Storage.create(disk, DATA, IDENTITY, FIRST, STATE)
    storage.save(None, entry(2), True)
    storage.save(STATE._replace(commit=2), [], False)
    disk.capacity = 0
    storage.close()
    found = reopened(disk.copy())
    assert (found.hard_state, found.entries) == (STATE, [*FIRST, *entry(2)])


@pytest.mark.parametrize("call", ["truncate", "close"])
def test_failure_to_tidy_a_finished_segment_loses_no_data(monkeypatch, disk, call: str) -> None:
    def fail(*_: int) -> None:
        raise OSError(errno.EIO, "Input/output error")

    storage = Storage.create(disk, DATA, IDENTITY, FIRST, STATE, segment_bytes=1 << 20)
    monkeypatch.setattr(disk, call, fail)
    for index in range(2, 7):
        storage.save(None, entry(index, 300_000), True)
    assert len(disk.paths(WAL, ".wal")) == 2
    assert len(reopened(disk.copy()).entries) == 6


def test_a_closed_segment_has_no_zeros_at_its_end(disk: FakeDisk) -> None:
    storage = Storage.create(disk, DATA, IDENTITY, FIRST, STATE, segment_bytes=1 << 20)
    for index in range(2, 12):
        storage.save(None, entry(index, 300_000), True)
    *closed, last = disk.paths(WAL, ".wal")
    assert closed
    assert all(not disk.contents(path).endswith(b"\0") for path in closed)
    assert disk.contents(last).endswith(b"\0")


def test_preallocated_space_needs_no_repair_after_a_kill(disk: FakeDisk) -> None:
    storage = Storage.create(disk, DATA, IDENTITY, FIRST, STATE)
    storage.save(None, entry(2, 200), True)
    found = reopened(disk.copy())
    assert found.entries == [*FIRST, *entry(2, 200)]
    assert found.repaired == []


@pytest.mark.parametrize("arrived", [1, 40, 600, 1300])
def test_torn_record_in_preallocated_space_is_dropped(disk: FakeDisk, arrived: int) -> None:
    storage = Storage.create(disk, DATA, IDENTITY, FIRST, STATE)
    storage.save(None, entry(2, 200), True)
    (path,) = disk.paths(WAL, ".wal")
    before = disk.contents(path)
    storage.save(None, entry(3, 2000), True)
    after = disk.contents(path)
    begun = len(before.rstrip(b"\0"))
    torn = max(begun, (begun + arrived) // 512 * 512)  # a disk loses whole blocks
    disk.put(path, after[:torn] + bytes(len(after) - torn))
    found = reopened(disk.copy())
    assert found.entries == [*FIRST, *entry(2, 200)]


def test_segment_grows_with_each_record_if_preallocation_fails() -> None:
    class Short(FakeDisk):
        def extend_to(self, handle: int, size: int, record_bytes: int = 0) -> None:
            raise OSError(errno.ENOSPC, "No space left on device")

    disk = Short()
    storage = Storage.create(disk, DATA, IDENTITY, FIRST, STATE)
    for index in range(2, 6):
        storage.save(None, entry(index), True)
    (path,) = disk.paths(WAL, ".wal")
    assert not disk.contents(path).endswith(b"\0")
    assert len(reopened(disk.copy()).entries) == 5


LARGE = 8 << 20


class DiscardingFiles(MemoryFiles):
    """A disk that discards all writes."""

    def write(self, handle: int, data: bytes) -> int:
        return len(data)


def wal_writer() -> Callable[[int], object]:
    files = DiscardingFiles()
    files.make_dir("/wal")
    log = Wal.begin(files, "/wal", Identity(1, 2), HardState(1, 0, 0), [Entry(1, 1, 0, b"")])

    def save(size: int) -> None:
        log.save(None, [Entry(1, log.last_index + 1, 0, bytes(size))], True)

    return save


def frame_sender() -> Callable[[int], object]:
    encoder = FrameEncoder(FRAME_NUMBERS)

    def send(size: int) -> None:
        encoder.encode([Append(1, 2, 1, 0, 0, 0, [Entry(1, 1, 0, bytes(size))], 0)])

    return send


@pytest.mark.parametrize("make", [wal_writer, frame_sender])
def test_memory_of_a_large_batch_is_released(
    make: Callable[[], Callable[[int], object]],
) -> None:
    pack = make()
    pack(1)
    tracemalloc.start()
    try:
        before, _ = tracemalloc.get_traced_memory()
        pack(LARGE)
        after, peak = tracemalloc.get_traced_memory()
        pack(1)
    finally:
        tracemalloc.stop()
    assert peak - before > LARGE, "tracemalloc does not see the packer's buffer"
    assert after - before < LARGE // 4


def test_preallocation_on_a_real_disk_keeps_the_records_and_the_write_position(tmp_path) -> None:
    files, path = PosixFiles(), tmp_path / "file"
    handle = files.create(str(path))
    files.write(handle, b"first")
    files.extend_to(handle, 100)
    files.write(handle, b"second")
    files.extend_to(handle, 8)
    files.extend_to(handle, 200)
    files.close(handle)
    assert path.read_bytes() == b"firstsecond".ljust(200, b"\0")


def test_little_space_is_preallocated_after_a_large_record(disk: FakeDisk) -> None:
    storage = Storage.create(disk, DATA, IDENTITY, FIRST, STATE)
    storage.save(None, entry(2, LARGE_RECORD_BYTES), True)
    (path,) = disk.paths(WAL, ".wal")
    assert disk.contents(path).count(b"\0") < 5000
    storage.save(None, entry(3, 5000), True)
    assert disk.contents(path).count(b"\0") > 30_000
    assert len(reopened(disk.copy()).entries) == 3


@pytest.mark.parametrize(
    ("sizes", "pages"),
    [([300], 1), ([30_000], 7), ([*[300] * 20, 50_000], 1)],
    ids=["small", "batches", "an occasional large one"],
)
def test_zeros_are_written_in_pieces_no_larger_than_the_usual_record(
    tmp_path, monkeypatch, sizes, pages
) -> None:
    files, pieces = PosixFiles(), []
    monkeypatch.setattr(PosixFiles, "sync", lambda *_: None)
    log = Wal.begin(files, str(tmp_path), IDENTITY, HardState(1, 0, 0), [Entry(1, 1, 0, b"")])
    pwrite = os.pwrite
    monkeypatch.setattr(
        os, "pwrite", lambda fd, data, at: pieces.append((at, len(data))) or pwrite(fd, data, at)
    )
    for size in sizes * (2_000_000 // sum(sizes)):
        log.save(None, [Entry(1, log.last_index + 1, 0, bytes(size))], True)
    log.close()
    assert max(size for at, size in pieces if at > 1_000_000) == pages * 4096
