"""A running member notices if its files are no longer those that the next start finds."""

from __future__ import annotations

import errno
import os
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from jepsen_like.sim.storage.history import IDENTITY, MEMBERS, write_snapshot
from kvraft.core.raft.entry import SnapshotMeta
from kvraft.core.storage import PosixFiles, Storage
from kvraft.core.storage.memory import MemoryFiles
from kvraft.errors import DiskFailed
from tests.core.storage.fakedisk import FIRST, STATE, entry

PLACES = ("", "member", "member/wal", "member/snap", "member/lock", "member/wal/*.wal")


@pytest.fixture
def data(tmp_path: Path) -> Path:
    return tmp_path / "above" / "a.etcd"


@pytest.fixture
def storage(data: Path) -> Iterator[Storage]:
    made = Storage.create(PosixFiles(), str(data), IDENTITY, FIRST, STATE)
    made.save(None, entry(2), True)
    made.check_paths()
    yield made
    made.close()


def remove(path: Path) -> None:
    if path.is_dir():
        shutil.rmtree(path)
    else:
        path.unlink()


def rename(path: Path) -> None:
    path.rename(path.with_name("elsewhere"))


def replace(path: Path) -> None:
    """By a copy that is right to the last byte, but gets nothing of what is written from now on."""
    rename(path)
    copy = shutil.copytree if path.with_name("elsewhere").is_dir() else shutil.copy
    copy(path.with_name("elsewhere"), path)


@pytest.mark.parametrize("change", [remove, rename, replace])
@pytest.mark.parametrize("place", PLACES)
def test_nothing_is_saved_where_no_start_would_find_it(
    storage: Storage, data: Path, place: str, change: Callable[[Path], None]
) -> None:
    (path,) = data.glob(place) if place else (data,)
    change(path)
    with pytest.raises(DiskFailed, match=f"{path}.* was removed, renamed or replaced while"):
        storage.check_paths()
    with pytest.raises(DiskFailed, match="was removed, renamed or replaced while"):
        storage.save(None, entry(3), True)


def test_a_log_without_a_name_is_noticed() -> None:
    files = MemoryFiles()
    storage = Storage.create(files, "/a", IDENTITY, FIRST, STATE)
    storage.check_paths()
    (name,) = files.list_dir("/a/member/wal")
    files.remove(f"/a/member/wal/{name}")
    with pytest.raises(DiskFailed, match=f"{name} was removed, renamed or replaced while"):
        storage.check_paths()


@pytest.mark.parametrize("place", ["", "lock", "*.wal"])
def test_a_log_in_a_directory_of_its_own_is_looked_after_too(tmp_path: Path, place: str) -> None:
    wal = tmp_path / "wal"
    storage = Storage.create(PosixFiles(), str(tmp_path / "a"), IDENTITY, FIRST, STATE, str(wal))
    storage.check_paths()
    (path,) = wal.glob(place) if place else (wal,)
    remove(path)
    with pytest.raises(DiskFailed, match=str(wal)):
        storage.check_paths()
    storage.close()


def test_a_log_that_was_replaced_is_noticed_when_its_segment_ends(data: Path) -> None:
    """Afterwards only the new segment would be looked for."""
    storage = Storage.create(PosixFiles(), str(data), IDENTITY, FIRST, STATE, segment_bytes=1000)
    (segment,) = data.glob("member/wal/*.wal")
    segment.unlink()
    with pytest.raises(DiskFailed, match="was removed, renamed or replaced while"):
        storage.save(None, entry(2, 1600), True)
    storage.close()


def test_segments_and_snapshots_that_come_and_go_are_no_loss(data: Path) -> None:
    storage = Storage.create(PosixFiles(), str(data), IDENTITY, FIRST, STATE, segment_bytes=1000)
    for index in range(2, 9):
        storage.save(None, entry(index, 1600), True)
        write_snapshot(storage, SnapshotMeta(index, 1, MEMBERS), (5,))
        storage.purge(1, 1)
        storage.check_paths()
    storage.close()


def test_the_directory_is_found_again_from_anywhere(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A program may change its working directory while a member runs in it."""
    monkeypatch.chdir(tmp_path)
    storage = Storage.create(PosixFiles(), "a", IDENTITY, FIRST, STATE, segment_bytes=1000)
    (tmp_path / "below").mkdir()
    monkeypatch.chdir(tmp_path / "below")
    storage.check_paths()
    storage.save(None, entry(2, 1600), True)
    storage.check_paths()
    storage.close()
    assert len(list(tmp_path.glob("a/member/wal/*.wal"))) == 2


@pytest.mark.parametrize("code", [errno.EACCES, errno.EIO, errno.ESTALE, errno.ETIMEDOUT])
def test_files_that_cannot_be_checked_do_not_count_as_gone(
    storage: Storage, monkeypatch: pytest.MonkeyPatch, code: int
) -> None:
    def refuse(*_: object, **__: object) -> os.stat_result:
        raise OSError(code, os.strerror(code))

    with monkeypatch.context() as patched:
        patched.setattr(os, "stat", refuse)
        storage.check_paths()
    storage.save(None, entry(3), True)
