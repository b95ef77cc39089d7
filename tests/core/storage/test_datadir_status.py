"""Reading a data directory without its lock: all of it is verified, and nothing is changed."""

from pathlib import Path

import pytest

from jepsen_like.sim.storage.history import DATA, IDENTITY, SNAP, WAL, Save, Snapshot, Step, run
from kvraft.core.storage import PosixFiles, datadir_status
from kvraft.errors import Corrupt, StorageError
from tests.core.storage.fakedisk import FakeDisk

ROUNDS: list[Step] = [Save((900, 900), advance=2), Snapshot()] * 4


def test_a_running_member_is_read_without_its_lock_and_unchanged(disk: FakeDisk) -> None:
    storage, model = run(disk, ROUNDS)
    before = disk.state()
    found = datadir_status.read_status(disk, DATA)
    assert model.admits(found.recovered)
    assert (found.problems, found.remarks) == ([], [])
    assert found.segments == len(disk.paths(WAL, ".wal"))
    assert found.snapshots == 4
    assert model.admits(datadir_status.read(disk, DATA))
    meta = found.recovered.snapshot
    assert meta is not None
    assert list(datadir_status.read_snapshot(disk, DATA, IDENTITY, meta)) == list(
        storage.read_snapshot(meta)
    )
    assert disk.state() == before
    storage.close()


def test_status_reports_corruption_in_files_that_a_start_skips(disk: FakeDisk) -> None:
    run(disk, ROUNDS)[0].close()
    for path in (disk.paths(WAL, ".wal")[0], disk.paths(SNAP, ".snap")[0]):
        for offset in (5, 60, -3):
            corrupted = disk.copy()
            corrupted.flip(path, offset)
            before = corrupted.state()
            found = datadir_status.read_status(corrupted, DATA)
            assert [path in problem for problem in found.problems] == [True]
            assert corrupted.state() == before


def test_status_reports_corruption_that_a_start_recovers_from(disk: FakeDisk) -> None:
    run(disk, ROUNDS)[0].close()
    newest = disk.paths(SNAP, ".snap")[-1]
    disk.flip(newest, 100)
    found = datadir_status.read_status(disk, DATA)
    assert newest in found.problems[0]
    assert found.recovered.snapshot is not None


def test_status_detects_changed_bytes_in_any_file(disk: FakeDisk) -> None:
    run(disk, [Save((9, 700), advance=2), Snapshot(), Save((700, 5), advance=1)])[0].close()
    for path in [*disk.paths(WAL, ".wal"), *disk.paths(SNAP, ".snap")]:
        for offset in range(0, len(disk.contents(path)), 5):
            corrupted = disk.copy()
            corrupted.flip(path, offset)
            try:
                assert datadir_status.read_status(corrupted, DATA).problems, (path, offset)
            except StorageError:
                continue


def test_torn_tail_is_a_remark_and_not_a_problem(disk: FakeDisk) -> None:
    run(disk, [Save((9, 700), advance=2)])[0].close()
    (path,) = disk.paths(WAL, ".wal")
    disk.put(path, disk.contents(path)[:-20])
    found = datadir_status.read_status(disk, DATA)
    assert found.problems == []
    assert "was interrupted" in found.remarks[0]
    assert disk.paths(WAL, ".broken") == []


def test_an_empty_directory_is_rejected_with_advice(tmp_path: Path) -> None:
    with pytest.raises(Corrupt, match="there is no log.*data directory"):
        datadir_status.read_status(PosixFiles(), str(tmp_path))
