"""datadirkind.py: what a data directory says, and whether it can be used."""

import errno
import logging
import os

import pytest

from kvraft.core.storage import PosixFiles
from kvraft.lib.program.logs import NOTICE, LogLine
from kvraft.lib.program.process import StartRefused
from kvraft.server.bootstrap import process_kind
from kvraft.server.bootstrap.process_kind import ProcessKind


class Broken(PosixFiles):
    """A disk on which one kind of call fails."""

    def __init__(self, call, number):
        self.call = call
        self.number = number

    def _fail(self, call, path):
        if call == self.call:
            raise OSError(self.number, os.strerror(self.number), path)

    def create(self, path):
        self._fail("create", path)
        return super().create(path)

    def make_dir(self, path):
        self._fail("make_dir", path)
        super().make_dir(path)

    def list_dir(self, path):
        self._fail("list_dir", path)
        return super().list_dir(path)


def _make(directory, *names):
    for name in names:
        (directory / name).mkdir()
    return str(directory)


@pytest.mark.parametrize(
    ("names", "mode", "word"),
    [
        ([], ProcessKind.EMPTY, ""),
        (["lost+found", ".touch"], ProcessKind.EMPTY, ""),
        (["member"], ProcessKind.MEMBER, "member"),
        (["proxy"], ProcessKind.PROXY, "proxy"),
    ],
)
def test_the_data_directory_decides(tmp_path, names, mode, word):
    found, lines = process_kind.detect_kind(PosixFiles(), _make(tmp_path, *names))
    assert found is mode
    text = f"the server is already initialized as {word} before, starting as etcd {word}..."
    assert lines == ([LogLine(NOTICE, "etcdmain", text)] if word else [])


def test_nothing_is_there(tmp_path):
    assert process_kind.detect_kind(PosixFiles(), str(tmp_path / "no")) == (ProcessKind.EMPTY, [])


def test_other_names_are_junk(tmp_path):
    _found, lines = process_kind.detect_kind(PosixFiles(), _make(tmp_path, "wal", "a", "member"))
    texts = [line.text for line in lines if line.level == logging.WARNING]
    assert texts == [
        f"found invalid file/dir {name} under data dir {tmp_path} "
        "(Ignore this if you are upgrading etcd)"
        for name in ("a", "wal")
    ]


def test_both_kinds_are_refused(tmp_path):
    with pytest.raises(StartRefused) as caught:
        process_kind.detect_kind(PosixFiles(), _make(tmp_path, "member", "proxy", "junk"))
    junk, both = caught.value.lines
    assert "junk" in junk.text
    text = "invalid datadir. Both member and proxy directories exist."
    assert both == LogLine(logging.CRITICAL, "etcdmain", text)
    assert caught.value.code == 1


def test_a_directory_that_cannot_be_listed(tmp_path):
    (line,) = _refusal(
        lambda: process_kind.detect_kind(Broken("list_dir", errno.EIO), str(tmp_path))
    )
    assert line.text == f"error listing data dir: {tmp_path}"


def _refusal(call):
    with pytest.raises(StartRefused) as caught:
        call()
    return caught.value.lines


def test_the_directory_is_made_with_its_parents(tmp_path):
    path = tmp_path / "a" / "b"
    process_kind.make_data_dir(PosixFiles(), f"{path}/")
    assert path.stat().st_mode & 0o777 == 0o700
    assert list(path.iterdir()) == []
    process_kind.make_data_dir(PosixFiles(), str(path))


def test_a_directory_that_cannot_be_made(tmp_path):
    path = f"{tmp_path}/new"
    (line,) = _refusal(lambda: process_kind.make_data_dir(Broken("make_dir", errno.EACCES), path))
    assert line.text == f"cannot access data directory: mkdir {path}: permission denied"
    assert (line.level, line.package) == (logging.CRITICAL, "etcdmain")


def test_a_directory_that_cannot_be_written(tmp_path):
    path = str(tmp_path)
    (line,) = _refusal(lambda: process_kind.make_data_dir(Broken("create", errno.EROFS), path))
    text = f"cannot access data directory: open {path}/.touch: read-only file system"
    assert line.text == text


def test_a_log_directory_of_its_own_that_cannot_be_made(tmp_path):
    path = str(tmp_path / "wal")
    (line,) = _refusal(lambda: process_kind.make_wal_dir(Broken("make_dir", errno.EACCES), path))
    assert line.text == f"cannot write to WAL directory: mkdir {path}: permission denied"
    process_kind.make_wal_dir(PosixFiles(), path)
    assert (tmp_path / "wal").is_dir()


def test_a_file_in_the_place_of_a_directory(tmp_path):
    (tmp_path / "file").touch()
    (line,) = _refusal(lambda: process_kind.make_data_dir(PosixFiles(), f"{tmp_path}/file"))
    assert line.text.endswith("/file/.touch: not a directory")


@pytest.mark.parametrize(
    ("missing", "complaint"),
    [
        ("member", "cannot write to member directory: open {}/member/.touch: no such file"),
        ("wal", "cannot write to WAL directory: open {}/member/wal/.touch: no such file"),
        ("", ""),
    ],
)
def test_the_directories_of_a_member(tmp_path, missing, complaint):
    if missing != "member":
        _make(tmp_path, "member")
    if not missing:
        _make(tmp_path / "member", "wal")
        process_kind.check_writable(PosixFiles(), str(tmp_path), None)
        process_kind.check_writable(PosixFiles(), str(tmp_path), str(tmp_path))
        return
    (line,) = _refusal(lambda: process_kind.check_writable(PosixFiles(), str(tmp_path), None))
    assert line.text.startswith(complaint.format(tmp_path))
