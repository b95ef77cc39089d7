"""`kvraftctl backup`: the order of the checks, failures that leave nothing, and the copy."""

import re

import pytest

from kvraft.core.storage import PosixFiles
from kvraft.server.runtime.backup import open_directory
from kvraft_cli.commands.backup import BackupFailed, BackupPaths, back_up
from kvraft_cli.output import format_log_line
from tests.cli.conftest import kvraftctl
from tests.server import directories


def failure(paths):
    with pytest.raises(BackupFailed) as failed:
        back_up(paths)
    return str(failed.value)


def test_backup_has_the_same_data_with_new_ids(tmp_path):
    directories.make(tmp_path / "d", keys=30, snapshots_at=(12,))
    before = directories.contents(tmp_path / "d")
    back_up(BackupPaths(str(tmp_path / "d"), "", str(tmp_path / "b"), ""))
    assert directories.contents(tmp_path / "d") == before
    parts = {path.name for path in (tmp_path / "b/member").iterdir() if path.is_dir()}
    assert parts == {"snap", "wal"}
    left = open_directory(PosixFiles(), str(tmp_path / "d"), None)
    right = open_directory(PosixFiles(), str(tmp_path / "b"), None)
    assert right.replica.store.digest() == left.replica.store.digest()
    assert set(right.recovered.identity).isdisjoint(left.recovered.identity)


def test_with_v3_of_etcdctl_3_is_accepted(tmp_path):
    directories.make(tmp_path / "d", keys=1)
    words = (f"--data-dir={tmp_path}/d", f"--backup-dir={tmp_path}/b", "--with-v3")
    assert kvraftctl("backup", *words).code == 0


def test_backup_supports_separate_wal_directories(tmp_path):
    directories.make(tmp_path / "d", keys=5)
    (tmp_path / "d/member/wal").rename(tmp_path / "w")
    paths = BackupPaths(*(str(tmp_path / name) for name in ("d", "w", "b", "bw")))
    back_up(paths)
    assert not (tmp_path / "b/member/wal").exists()
    assert list((tmp_path / "bw").glob("*.wal"))
    copy = open_directory(PosixFiles(), paths.backup_dir, paths.backup_wal_dir)
    assert copy.replica.store.index > 5
    assert failure(paths) == "file already exists"


def test_empty_path_flags_default_to_the_working_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert failure(BackupPaths("", "", "b", "")) == "open member/snap: no such file or directory"
    directories.make(tmp_path, keys=5)
    back_up(BackupPaths("", "", "b", ""))
    assert (tmp_path / "b/member/snap").is_dir()
    assert failure(BackupPaths("b", "", "", "")) == "file already exists"


def test_target_error_is_reported_before_source_error(tmp_path):
    (tmp_path / "f").write_text("x")
    target = tmp_path / "f/b"
    text = f"failed creating backup snapshot dir {target}/member/snap: mkdir {tmp_path}/f: "
    assert failure(BackupPaths("none", "", str(target), "")) == text + "not a directory"
    assert failure(BackupPaths("none", "", str(tmp_path / "f"), "")).endswith(
        f"mkdir {tmp_path}/f: not a directory"
    )


def test_failed_backup_removes_the_directories_it_created(tmp_path):
    paths = BackupPaths(str(tmp_path / "d"), "", str(tmp_path / "x/b"), "")
    snap = f"open {tmp_path}/d/member/snap: no such file or directory"
    assert failure(paths) == snap
    (tmp_path / "d/member/snap").mkdir(parents=True)
    assert failure(paths) == f"open {tmp_path}/d/member/wal: no such file or directory"
    (tmp_path / "d/member/wal").mkdir()
    assert failure(paths) == "wal: file not found"
    (tmp_path / "d/member/snap/other").touch()
    assert "there is no log" in failure(paths)
    (tmp_path / "d/member/wal/0.wal").write_bytes(b"garbage")
    failure(paths)
    assert not (tmp_path / "x").exists()
    # a directory that already existed is kept
    (tmp_path / "x").mkdir()
    failure(paths)
    assert list((tmp_path / "x").iterdir()) == []


def test_corrupt_log_is_reported_in_one_line_that_names_the_file(tmp_path):
    directories.make(tmp_path / "d", keys=30)
    [log] = (tmp_path / "d/member/wal").glob("*.wal")
    data = log.read_bytes()
    log.write_bytes(data[:200] + bytes([data[200] ^ 1]) + data[201:])
    text = failure(BackupPaths(str(tmp_path / "d"), "", str(tmp_path / "b"), ""))
    assert str(log) in text
    assert "\n" not in text
    assert not (tmp_path / "b").exists()


def test_log_lines_have_a_timestamp():
    assert re.fullmatch(
        r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d\.540877 I \| file already exists\n",
        format_log_line("file already exists", 1_800_000_000.540877),
    )
