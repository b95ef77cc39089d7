"""Files are replaced atomically, and no temporary files are left behind."""

import contextlib
import errno
import os
from pathlib import Path

import pytest

from kvraft.layers.confd.staged_file import ReloadMarker, StagedFile
from kvraft.lib.atomic_file import AtomicFile, FileError
from tests.layers.confd.fakes import FakeStore, resource, updater_for


def put(dest, data, mode=None, keep=False):
    with StagedFile(str(dest), keep) as stage:
        stage.fill(data, mode, None, None)
        differences = stage.differences()
        if differences and not keep:
            stage.replace()
    return differences


def test_new_file_is_created_with_mode_644(tmp_path):
    dest = tmp_path / "out"
    assert put(dest, b"new") == [f"{dest} does not exist"]
    assert dest.read_bytes() == b"new"
    assert dest.stat().st_mode & 0o777 == 0o644
    assert os.listdir(tmp_path) == ["out"]
    assert put(dest, b"new") == []


def test_differences_are_reported_as_in_confd(tmp_path):
    dest = tmp_path / "out"
    dest.write_bytes(b"a")
    dest.chmod(0o640)
    sums = "0cc175b9c0f1b6a831c399e269772661 should be 92eb5ffee6ae2fec3ad71c777531578f"
    assert put(dest, b"b") == [f"{dest} has md5sum {sums}"]
    assert dest.stat().st_mode & 0o777 == 0o640
    assert put(dest, b"b", 0o600) == [f"{dest} has mode -rw-r----- should be -rw-------"]
    assert dest.stat().st_mode & 0o777 == 0o600


def test_keep_option_preserves_the_stage_file(tmp_path):
    dest = tmp_path / "out"
    put(dest, b"new", keep=True)
    (name,) = os.listdir(tmp_path)
    assert name.removeprefix(".out").isdecimal()
    assert (tmp_path / name).read_bytes() == b"new"


def test_stale_stage_files_of_killed_process_are_removed(tmp_path):
    dest = tmp_path / "out"
    with StagedFile(str(dest)) as running:
        names = [".out0123", ".out01", ".out123", ".out0x", "out0123", Path(running.path).name]
        for name in names:
            (tmp_path / name).touch()
            if name != ".out01":  # this file stays recent
                os.utime(tmp_path / name, (1, 1))
        put(dest, b"new")
        assert sorted(os.listdir(tmp_path)) == sorted(["out", *names[1:]])


def test_stale_file_cleanup_skips_stage_files_whose_guard_is_open(tmp_path):
    pattern, dest = str(tmp_path / "pattern"), tmp_path / "out"
    with AtomicFile(pattern) as guard, StagedFile(str(dest), guard=guard) as stage:
        stage.fill(b"new", None, None, None)
        stage.close()
        (tmp_path / ".pattern01-2").touch()  # its guard is gone
        for path in tmp_path.iterdir():
            os.utime(path, (1, 1))
        with AtomicFile(pattern):
            stage.replace()
    assert (os.listdir(tmp_path), dest.read_bytes()) == (["out"], b"new")


def test_symlink_is_replaced_instead_of_its_target(tmp_path):
    dest, other = tmp_path / "out", tmp_path / "other"
    other.write_bytes(b"other")
    dest.symlink_to(other)
    put(dest, b"new")
    assert not dest.is_symlink()
    assert other.read_bytes() == b"other"


def test_fifo_at_dest_is_replaced_without_blocking(tmp_path):
    dest = tmp_path / "out"
    os.mkfifo(dest)
    assert put(dest, b"new")
    assert dest.read_bytes() == b"new"


def test_bind_mounted_file_is_overwritten_in_place(tmp_path, monkeypatch):
    dest = tmp_path / "out"
    dest.write_bytes(b"a longer one")
    inode = dest.stat().st_ino

    def busy(_old, _new):
        raise OSError(errno.EBUSY, os.strerror(errno.EBUSY))

    monkeypatch.setattr(os, "rename", busy)
    put(dest, b"new", 0o600)
    assert dest.read_bytes() == b"new"
    assert (dest.stat().st_ino, dest.stat().st_mode & 0o777) == (inode, 0o600)
    assert os.listdir(tmp_path) == ["out"]


def test_write_error_names_the_path(tmp_path):
    with pytest.raises(FileError, match=r"^open .*/none/\.out\d+: no such file or directory$"):
        put(tmp_path / "none" / "out", b"")
    (tmp_path / "folder").mkdir()
    with pytest.raises(FileError, match="folder: is a directory"):
        put(tmp_path / "folder", b"")
    assert os.listdir(tmp_path) == ["folder"]


@pytest.mark.parametrize(
    ("error", "keep", "kept"),
    [(LookupError, False, []), (LookupError, True, [b"new"]), (KeyboardInterrupt, True, [])],
)
def test_error_keeps_old_file_and_optionally_the_stage_file(tmp_path, error, keep, kept):
    """A rejected file is useful for debugging; an interrupted write is not."""
    dest = tmp_path / "out"
    dest.write_bytes(b"old")
    with contextlib.suppress(error), StagedFile(str(dest), keep) as stage:
        stage.fill(b"new", None, None, None)
        raise error
    assert [path.read_bytes() for path in sorted(tmp_path.iterdir())] == [*kept, b"old"]


def test_reload_marker_rejects_symlinks_and_fifos(tmp_path):
    """In a shared directory, another user could choose where root creates a file."""
    dest, elsewhere = str(tmp_path / "out"), tmp_path / "elsewhere"
    path = tmp_path / ".out.reload"
    path.symlink_to(elsewhere)
    with pytest.raises(FileError, match=r"^open .*/\.out\.reload: "):
        ReloadMarker(dest).set()
    assert not elsewhere.exists()
    elsewhere.touch()
    assert not ReloadMarker(dest).is_set()
    path.unlink()
    os.mkfifo(path)
    with pytest.raises(FileError, match=r"^open .*/\.out\.reload: "):
        ReloadMarker(dest).set()
    assert not ReloadMarker(dest).is_set()


def test_reload_marker_owned_by_another_user_is_not_trusted(tmp_path, monkeypatch):
    dest = str(tmp_path / "out")
    ReloadMarker(dest).set()
    monkeypatch.setattr(os, "geteuid", lambda: os.getuid() + 1)
    assert not ReloadMarker(dest).is_set()
    with pytest.raises(FileError, match="is owned by another user; remove it"):
        ReloadMarker(dest).set()


def test_reload_marker_is_readable_by_the_service(tmp_path):
    previous = os.umask(0o022)
    try:
        ReloadMarker(str(tmp_path / "out")).set()
    finally:
        os.umask(previous)
    assert (tmp_path / ".out.reload").stat().st_mode & 0o777 == 0o644


def test_reload_marker_persists_until_cleared(tmp_path):
    dest = str(tmp_path / "out")
    ReloadMarker(dest).set()
    assert ReloadMarker(dest).is_set()
    ReloadMarker(dest).clear()
    ReloadMarker(dest).clear()
    assert not ReloadMarker(dest).is_set()


@pytest.mark.ci
def test_check_command_can_execute_the_staged_file(tmp_path):
    script = f"#!/bin/sh\ntouch {tmp_path}/checked"
    config = resource(tmp_path, script, mode=0o755, check_cmd="{{.src}}")
    store = FakeStore({"/a": "new"})
    updater_for(store).make((config,), [store.read(config.store_keys)])
    assert sorted(os.listdir(tmp_path)) == ["a.tmpl", "checked", "out"]


def test_file_is_not_removed_as_abandoned_during_a_long_check(tmp_path):
    dest = tmp_path / "out"
    with StagedFile(str(dest)) as stage:
        stage.fill(b"slow", None, None, None)
        stage.reopen_read_only()
        os.utime(stage.path, (0, 0))
        put(dest, b"fast")
        stage.replace()
    assert dest.read_bytes() == b"slow"
