"""Output files: what is replaced, what is written to, and what is left after a failure."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from kvraft.lib.output_file import OutputError, OutputFile


def save(name, data=b"new"):
    with OutputFile(str(name), sys.stdout).open() as write:
        write(data)


@pytest.mark.parametrize(("before", "after"), [(None, 0o600), (0o640, 0o640), (0o644, 0o600)])
def test_a_link_is_followed_and_a_restricted_mode_is_kept(tmp_path, before, after):
    link, file = tmp_path / "link", tmp_path / "file"
    link.symlink_to("file")
    owner = os.geteuid()
    if before:
        file.write_bytes(b"longer than the new content")
        file.chmod(before)
        owner = owner or 1234
        os.chown(file, owner, -1)
    save(link)
    assert (link.is_symlink(), file.read_bytes()) == (True, b"new")
    assert (file.stat().st_mode & 0o777, file.stat().st_uid) == (after, owner)
    assert sorted(os.listdir(tmp_path)) == ["file", "link"]


def test_pipes_and_descriptors_are_written_to(tmp_path):
    reading, writing = os.pipe()
    with open(reading, "rb") as pipe, open(tmp_path / "file", "w+b") as file:
        save(f"/dev/fd/{writing}")
        os.close(writing)
        save(f"/dev/fd/{file.fileno()}")
        assert (pipe.read(), file.read()) == (b"new", b"new")


def test_standard_output_is_recognized_under_another_name(tmp_path):
    with open(tmp_path / "log", "a", encoding="ascii") as stdout:
        print("old", file=stdout, flush=True)
        output = OutputFile(f"/dev/fd/{stdout.fileno()}", stdout)
        with output.open() as write:
            write(b"new")
    assert output.is_stdout
    assert (tmp_path / "log").read_bytes() == b"old\nnew"


def test_a_file_in_a_read_only_directory_is_overwritten(tmp_path, monkeypatch):
    file = tmp_path / "file"
    file.write_bytes(b"old content")
    inode = file.stat().st_ino
    monkeypatch.setattr(os, "access", lambda path, _: not Path(path).is_dir())
    save(file)
    assert (file.read_bytes(), file.stat().st_ino) == (b"new", inode)


@pytest.mark.parametrize(("mode", "in_place"), [(0o660, True), (0o666, False)])
def test_a_private_file_of_another_user_keeps_its_owner(tmp_path, monkeypatch, mode, in_place):
    """Only root could give a replacement to that user."""
    file = tmp_path / "file"
    file.write_bytes(b"old content")
    file.chmod(mode)
    before = file.stat()
    monkeypatch.setattr(os, "geteuid", lambda: before.st_uid + 1)
    save(file)
    assert (file.read_bytes(), file.stat().st_ino == before.st_ino) == (b"new", in_place)


@pytest.mark.parametrize("name", ["x" * 255, "x" + "é" * 127], ids=["ascii", "utf-8"])
def test_file_name_of_maximum_length_can_be_written(tmp_path, name):
    save(tmp_path / name)
    assert os.listdir(tmp_path) == [name]


@pytest.mark.linux
def test_errors_name_the_destination(tmp_path):
    (tmp_path / "loop").symlink_to("loop")
    for name, text in (
        (tmp_path, "is a directory"),
        (f"{tmp_path}/new/", "is a directory"),
        (tmp_path / "no" / "file", "/no/file: no such file or directory"),
        (tmp_path / "loop", "/loop: too many levels"),
        ("/dev/full", "cannot write /dev/full: no space left on device"),
    ):
        with pytest.raises(OutputError, match=text):
            save(name)
    assert os.listdir(tmp_path) == ["loop"]


INTERRUPTED = """
import signal, sys
from kvraft.lib.output_file import OutputFile
number = int(sys.argv[2])
signal.signal(signal.SIGINT, lambda *_: None)  # as an event loop does
if number not in (signal.SIGINT, signal.SIGKILL):
    signal.signal(number, signal.SIG_DFL)
signal.pthread_sigmask(signal.SIG_SETMASK, ())
with OutputFile(sys.argv[1], sys.stdout).open() as write:
    write(b"half")
    signal.raise_signal(number)
"""


@pytest.mark.ci
@pytest.mark.parametrize("name", ["SIGINT", "SIGTERM", "SIGHUP", "SIGKILL"])
def test_a_signal_leaves_the_old_file_and_nothing_else(tmp_path, name):
    file, number = tmp_path / "file", signal.Signals[name]
    file.write_bytes(b"old")
    words = [sys.executable, "-c", INTERRUPTED, file, str(number.value)]
    assert subprocess.run(words, capture_output=True, check=False).returncode == -number
    assert file.read_bytes() == b"old"
    if number == signal.SIGKILL:  # a later run cleans up
        (left,) = tmp_path.glob(".file*")
        os.utime(left, (0, 0))
        save(file)
    assert os.listdir(tmp_path) == ["file"]
