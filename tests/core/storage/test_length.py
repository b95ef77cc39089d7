"""The log's file is longer than what is written, so that a sync need not write a new length."""

from __future__ import annotations

import errno

import pytest

from jepsen_like.sim.storage.history import DATA, IDENTITY, WAL
from kvraft.core.storage import Recovered, Storage
from tests.core.storage.fakedisk import FIRST, STATE, FakeDisk, entry


class CountingDisk(FakeDisk):
    """Notes each sync of a file that has another length than at the sync before."""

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


def test_most_syncs_leave_the_length_as_it_is() -> None:
    disk = CountingDisk()
    storage = Storage.create(disk, DATA, IDENTITY, FIRST, STATE)
    disk.lengths.clear()
    for index in range(2, 102):
        storage.save(None, entry(index, 200), True)
    assert len(disk.lengths) == 100
    assert len(set(disk.lengths)) < 12


def test_a_stopped_member_leaves_nothing_behind_its_last_record(disk: FakeDisk) -> None:
    storage = Storage.create(disk, DATA, IDENTITY, FIRST, STATE)
    storage.save(None, entry(2, 200), True)
    (path,) = disk.paths(WAL, ".wal")
    running = disk.contents(path)
    storage.close()
    assert disk.contents(path) == running.rstrip(b"\0")
    assert len(disk.contents(path)) < len(running)


def test_a_closed_segment_has_no_zeros_at_its_end(disk: FakeDisk) -> None:
    storage = Storage.create(disk, DATA, IDENTITY, FIRST, STATE, segment_bytes=1 << 20)
    for index in range(2, 12):
        storage.save(None, entry(index, 300_000), True)
    *closed, last = disk.paths(WAL, ".wal")
    assert closed
    assert all(not disk.contents(path).endswith(b"\0") for path in closed)
    assert disk.contents(last).endswith(b"\0")


def test_a_killed_member_finds_all_and_has_nothing_to_repair(disk: FakeDisk) -> None:
    storage = Storage.create(disk, DATA, IDENTITY, FIRST, STATE)
    storage.save(None, entry(2, 200), True)
    found = reopened(disk.copy())
    assert found.entries == [*FIRST, *entry(2, 200)]
    assert found.repaired == []


@pytest.mark.parametrize("arrived", [1, 40, 600, 1300])
def test_a_record_that_has_not_arrived_whole_is_cut_off(disk: FakeDisk, arrived: int) -> None:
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


def test_where_no_file_can_be_made_longer_it_grows_with_each_record() -> None:
    class Short(FakeDisk):
        def lengthen(self, handle: int, size: int) -> None:
            raise OSError(errno.ENOSPC, "No space left on device")

    disk = Short()
    storage = Storage.create(disk, DATA, IDENTITY, FIRST, STATE)
    for index in range(2, 6):
        storage.save(None, entry(index), True)
    (path,) = disk.paths(WAL, ".wal")
    assert not disk.contents(path).endswith(b"\0")
    assert len(reopened(disk.copy()).entries) == 5
