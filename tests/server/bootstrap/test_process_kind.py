"""What a data directory holds, and whether it can be used."""

import errno
import logging
import os

import pytest

from kvraft.core.storage import PosixFiles
from kvraft.lib.program.logs import NOTICE, LogLine
from kvraft.server.bootstrap.process_kind import (
    ProcessKind,
    check_writable,
    detect_kind,
    make_data_dir,
    make_wal_dir,
)
from tests.server.bootstrap.helpers import refusal, shown


def broken(call):
    """A disk on which one kind of call fails."""

    def fail(path):
        raise OSError(errno.EACCES, os.strerror(errno.EACCES), path)

    files = PosixFiles()
    setattr(files, call, fail)
    return files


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
def test_process_kind_is_detected_from_the_data_directory(tmp_path, names, mode, word):
    found, lines = detect_kind(PosixFiles(), _make(tmp_path, *names))
    assert found is mode
    text = f"the server is already initialized as {word} before, starting as etcd {word}..."
    assert lines == ([LogLine(NOTICE, "etcdmain", text)] if word else [])


def test_missing_data_directory_counts_as_empty(tmp_path):
    assert detect_kind(PosixFiles(), str(tmp_path / "no")) == (ProcessKind.EMPTY, [])


def test_unexpected_entries_log_a_warning(tmp_path):
    names = ("wal", "a", "member", "replaced-20260301-140500")
    _found, lines = detect_kind(PosixFiles(), _make(tmp_path, *names))
    texts = [line.text for line in lines if line.level == logging.WARNING]
    assert texts == [
        f"found invalid file/dir {name} under data dir {tmp_path} "
        "(Ignore this if you are upgrading etcd)"
        for name in ("a", "wal")
    ]


def test_member_and_proxy_directories_together_fail_startup(tmp_path):
    refused = refusal(detect_kind, PosixFiles(), _make(tmp_path, "member", "proxy", "junk"))
    junk, both = refused.lines
    assert "junk" in junk.text
    text = "invalid datadir. Both member and proxy directories exist."
    assert both == LogLine(logging.CRITICAL, "etcdmain", text)
    assert refused.code == 1


def test_make_data_dir_creates_a_private_directory_and_its_parents(tmp_path):
    path = tmp_path / "a" / "b"
    make_data_dir(PosixFiles(), f"{path}/")
    assert path.stat().st_mode & 0o777 == 0o700
    assert list(path.iterdir()) == []
    make_data_dir(PosixFiles(), str(path))


@pytest.mark.parametrize(
    ("action", "call", "text"),
    [
        (detect_kind, "list_dir", "error listing data dir: {}"),
        (make_data_dir, "make_dir", "cannot access data directory: mkdir {}: permission denied"),
        (
            make_data_dir,
            "create",
            "cannot access data directory: open {}/.touch: permission denied",
        ),
        (make_wal_dir, "make_dir", "cannot write to WAL directory: mkdir {}: permission denied"),
    ],
)
def test_inaccessible_directory_fails_startup(tmp_path, action, call, text):
    path = str(tmp_path / "new" if call == "make_dir" else tmp_path)
    assert shown(refusal(action, broken(call), path)) == [f"C | etcdmain: {text.format(path)}"]
    action(PosixFiles(), path)
    assert os.path.isdir(path)


def test_file_instead_of_a_data_directory_fails_startup(tmp_path):
    (tmp_path / "file").touch()
    (line,) = refusal(make_data_dir, PosixFiles(), f"{tmp_path}/file").lines
    assert line.text.endswith("/file/.touch: not a directory")


@pytest.mark.parametrize(
    ("missing", "message"),
    [
        ("member", "cannot write to member directory: open {}/member/.touch: no such file"),
        ("wal", "cannot write to WAL directory: open {}/member/wal/.touch: no such file"),
        ("", ""),
    ],
)
def test_check_writable_requires_the_member_and_wal_directories(tmp_path, missing, message):
    if missing != "member":
        _make(tmp_path, "member")
    if not missing:
        _make(tmp_path / "member", "wal")
        check_writable(PosixFiles(), str(tmp_path), None)
        check_writable(PosixFiles(), str(tmp_path), str(tmp_path))
        return
    (line,) = refusal(check_writable, PosixFiles(), str(tmp_path), None).lines
    assert line.text.startswith(message.format(tmp_path))
