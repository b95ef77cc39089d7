"""The journal files that store a unit's output."""

import errno
import os
from pathlib import Path
from unittest.mock import Mock

import pytest

from kvraft.layers.fleet.process import journal
from kvraft.layers.fleet.process.journal import Journal, JournalReader, LineSplitter


@pytest.fixture
def path(tmp_path):
    return str(tmp_path / "journal")


def texts(entries):
    return [entry.text for entry in entries]


def test_lines_are_read_as_they_were_written(path):
    writer = Journal(path)
    writer.write(1.5, "my program", 7, [b"one", b"", b"t\xffo"])
    reader = JournalReader(path)
    assert reader.last(9) == [
        (1_500_000, "my_program", 7, "one"),
        (1_500_000, "my_program", 7, ""),
        (1_500_000, "my_program", 7, "t\ufffdo"),
    ]
    assert reader.read_new() == []
    writer.write(2, "x", 7, [b"three"])
    assert texts(reader.read_new()) == ["three"]
    writer.close()
    reader.close()


@pytest.mark.parametrize("count", [0, 1, 3, 9])
def test_reader_returns_the_last_n_lines(path, count):
    writer = Journal(path)
    for number in range(5):
        writer.write(0, "x", 1, [b"%d" % number])
    writer.close()
    reader = JournalReader(path)
    assert texts(reader.last(count)) == ["0", "1", "2", "3", "4"][5 - min(count, 5) :]
    reader.close()


def test_rotation_loses_no_lines(path, monkeypatch):
    monkeypatch.setattr(journal, "MAX_JOURNAL_BYTES", 20)
    reader = JournalReader(path)
    assert reader.last(5) == []
    writer = Journal(path)
    writer.write(0, "x", 1, [b"0"])
    assert texts(reader.read_new()) == ["0"]
    for number in (1, 2, 3):
        writer.write(0, "x", 1, [b"%d" % number])
        if number == 2:
            assert texts(reader.read_new() + reader.read_new()) == ["1", "2"]
    assert texts(reader.read_new()) == ["3"]
    writer.close()
    reader.close()
    other = JournalReader(path)
    assert texts(other.last(9)) == ["0", "1", "2", "3"]
    other.close()


def test_corrupt_lines_are_skipped(path):
    Path(path).write_bytes(b"half a li\n1 x 2 whole\n1 x y z\n\n")
    reader = JournalReader(path)
    assert texts(reader.last(9)) == ["whole"]
    reader.close()


def test_splitter_joins_chunks_and_splits_long_lines(monkeypatch):
    monkeypatch.setattr(journal, "MAX_LINE_BYTES", 4)
    lines = LineSplitter()
    assert lines.feed(b"on") == []
    assert lines.feed(b"e\ntw") == [b"one"]
    assert lines.feed(b"o\n\nlonger") == [b"two", b"", b"long", b"er"]
    assert lines.feed(b"end") == []
    assert lines.feed(b"") == [b"end"]
    assert lines.feed(b"") == []


def test_full_disk_drops_lines_and_writer_recovers(path, monkeypatch):
    monkeypatch.setattr(journal, "MAX_JOURNAL_BYTES", 20)
    writer = Journal(path)
    writer.write(0, "x", 1, [b"before"])
    with monkeypatch.context() as full:
        full.setattr(os, "open", Mock(side_effect=OSError(errno.ENOSPC, "no space")))
        writer.write(0, "x", 1, [b"lost"])
        writer.write(0, "x", 1, [b"lost"])
    writer.write(0, "x", 1, [b"after"])
    writer.close()
    reader = JournalReader(path)
    assert texts(reader.last(9)) == ["before", "after"]
    reader.close()
