"""A disk that says "full" at any call, also at those where few expect it: nothing acknowledged is
lost, nothing refused comes back, and the same call succeeds once there is room."""

from __future__ import annotations

import errno
import os
import random
from collections.abc import Callable
from functools import partial

import pytest

from jepsen_like.sim.disk import Disk, DiskFiles
from jepsen_like.sim.storage.history import DATA, IDENTITY, MEMBERS, WAL, write_snapshot
from kvraft.core.raft.entry import Entry, HardState, SnapshotMeta
from kvraft.core.storage import Storage
from kvraft.core.storage.wal import SMALL_SEGMENT_BYTES
from kvraft.errors import DiskFull
from tests.core.storage.fakedisk import FIRST, STATE, entry


class FullFiles(DiskFiles):
    """Answers ENOSPC or EDQUOT to one call, and to as many of the same kind after it as it is
    told; a refused sync forgets what it should have written, as those of the system do."""

    def __init__(self, disk: Disk) -> None:
        super().__init__(disk)
        self.made: list[str] = []
        self.refuse_at = -1
        self.times = 0
        self.code = errno.ENOSPC

    def _may(self, call: str) -> None:
        self.made.append(call)
        number = len(self.made) - 1
        refused = self.refuse_at == number
        if 0 <= self.refuse_at < number and self.times and call == self.made[self.refuse_at]:
            self.times -= 1
            refused = True
        if refused:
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


def patiently(step: Callable[[], object]) -> int:
    """Repeat a step until there is room; returns how often it was refused."""
    for refusals in range(9):
        try:
            step()
        except DiskFull:
            continue
        return refusals
    pytest.fail("never succeeded")


def life(storage: Storage, large: int = 300) -> list[Entry]:
    """Batches, segments, snapshots, removals; each step as often as needed. Returns the log."""
    log = list(FIRST)
    for index in range(2, 9):
        added = entry(index, large if index % 3 else 5)
        patiently(partial(storage.save, HardState(1, 0, index - 1), added, True))
        log += added
        if index % 2 == 0:
            meta = SnapshotMeta(index - 1, 1, MEMBERS)
            patiently(partial(write_snapshot, storage, meta, (40,)))
            patiently(partial(storage.purge, 1, 1))
    return log


def begin(disk: Disk) -> tuple[FullFiles, Storage]:
    disk.make_data_dir(DATA)
    files = FullFiles(disk)
    return files, Storage.create(files, DATA, IDENTITY, FIRST, STATE, segment_bytes=700)


@pytest.mark.parametrize("times", [0, 1, 3])
@pytest.mark.parametrize("code", [errno.ENOSPC, errno.EDQUOT])
def test_any_call_may_find_no_space(code: int, times: int) -> None:
    files, storage = begin(Disk(random.Random(0)))
    first = len(files.made)
    life(storage)
    refused = set()
    for number in range(first, len(files.made)):
        for mode in ("nothing", "everything", "some"):
            disk = Disk(random.Random(number))
            full, storage = begin(disk)
            full.refuse_at, full.times, full.code = number, times, code
            log = life(storage)
            refused.add(full.made[number])
            disk.power_cut(mode)
            _, found = Storage.open(DiskFiles(disk), DATA)
            assert found.snapshot is not None
            assert found.entries == log[found.snapshot.index :], (full.made[number], number)
    assert refused >= {"create", "write", "sync", "rename", "remove", "sync_dir"}


def test_a_record_whose_sync_was_refused_goes_into_a_new_file() -> None:
    """A second sync of the old file says nothing about the pages that the first one refused."""
    disk = Disk(random.Random(0))
    disk.make_data_dir(DATA)
    files = FullFiles(disk)
    storage = Storage.create(files, DATA, IDENTITY, FIRST, STATE)
    for index in (2, 3):  # the segment is small at first, then large
        (before,) = (disk.names[path] for path in disk.names if path.endswith(".wal"))
        files.refuse_at = len(files.made) + 1
        with pytest.raises(DiskFull):
            storage.save(None, entry(index), True)
        assert files.made[files.refuse_at] == "sync"
        storage.save(None, entry(index, SMALL_SEGMENT_BYTES), True)
        newest = max(path for path in disk.names if path.endswith(".wal"))
        assert disk.names[newest] is not before
        assert len([path for path in disk.names if path.startswith(WAL)]) == index - 1
        if index == 3:
            break
    storage.close()


def test_a_full_disk_gets_no_segment_for_each_attempt() -> None:
    disk = Disk(random.Random(0))
    files, storage = begin(disk)
    storage.save(None, entry(2, 900), True)
    segments = [path for path in disk.names if path.endswith(".wal")]
    for _ in range(20):
        files.refuse_at = len(files.made) + 1
        with pytest.raises(DiskFull):
            storage.save(None, entry(3), True)
    assert [path for path in disk.names if path.endswith(".wal")] == segments
    storage.save(None, entry(3), True)
    storage.close()
    assert Storage.open(DiskFiles(disk), DATA)[1].entries[-1].index == 3
