"""A running member detects that its files were removed, renamed or replaced."""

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

PATHS = ("", "member", "member/wal", "member/snap", "member/lock", "member/wal/*.wal")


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
    """Replace the path with an identical copy, which receives none of the later writes."""
    rename(path)
    copy = shutil.copytree if path.with_name("elsewhere").is_dir() else shutil.copy
    copy(path.with_name("elsewhere"), path)


@pytest.mark.parametrize("change", [remove, rename, replace])
@pytest.mark.parametrize("pattern", PATHS)
def test_save_fails_after_a_path_is_removed_renamed_or_replaced(
    storage: Storage, data: Path, pattern: str, change: Callable[[Path], None]
) -> None:
    (path,) = data.glob(pattern) if pattern else (data,)
    change(path)
    with pytest.raises(DiskFailed, match=f"{path}.* was removed, renamed or replaced while"):
        storage.check_paths()
    with pytest.raises(DiskFailed, match="was removed, renamed or replaced while") as caught:
        storage.save(None, entry(3), True)
    assert ("replace this member" in str(caught.value)) == (pattern != "member/lock")


def test_unlinked_segment_is_detected() -> None:
    files = MemoryFiles()
    storage = Storage.create(files, "/a", IDENTITY, FIRST, STATE)
    storage.check_paths()
    (name,) = files.list_dir("/a/member/wal")
    files.remove(f"/a/member/wal/{name}")
    with pytest.raises(DiskFailed, match=f"{name} was removed, renamed or replaced while"):
        storage.check_paths()


@pytest.mark.parametrize("pattern", ["", "lock", "*.wal"])
def test_separate_wal_directory_is_checked_too(tmp_path: Path, pattern: str) -> None:
    wal = tmp_path / "wal"
    storage = Storage.create(PosixFiles(), str(tmp_path / "a"), IDENTITY, FIRST, STATE, str(wal))
    storage.check_paths()
    (path,) = wal.glob(pattern) if pattern else (wal,)
    remove(path)
    with pytest.raises(DiskFailed, match=str(wal)):
        storage.check_paths()
    storage.close()


def test_unlinked_segment_is_detected_at_rotation(data: Path) -> None:
    """Afterwards only the new segment would be checked."""
    storage = Storage.create(PosixFiles(), str(data), IDENTITY, FIRST, STATE, segment_bytes=1000)
    (segment,) = data.glob("member/wal/*.wal")
    segment.unlink()
    with pytest.raises(DiskFailed, match="was removed, renamed or replaced while"):
        storage.save(None, entry(2, 1600), True)
    storage.close()


def test_rotation_and_purging_do_not_count_as_missing_files(data: Path) -> None:
    storage = Storage.create(PosixFiles(), str(data), IDENTITY, FIRST, STATE, segment_bytes=1000)
    for index in range(2, 9):
        storage.save(None, entry(index, 1600), True)
        write_snapshot(storage, SnapshotMeta(index, 1, MEMBERS), (5,))
        storage.purge(1, 1)
        storage.check_paths()
    storage.close()


def test_relative_data_directory_survives_a_chdir(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An application may change its working directory while a member runs in it."""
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
    def fail(*_: object, **__: object) -> os.stat_result:
        raise OSError(code, os.strerror(code))

    with monkeypatch.context() as patched:
        patched.setattr(os, "stat", fail)
        storage.check_paths()
    storage.save(None, entry(3), True)
