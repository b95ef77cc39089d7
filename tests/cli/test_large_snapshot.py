"""`kvraftctl import` with a snapshot that needs too much memory."""

import os

import pytest

from kvraft.lib.cli.errors import Failure
from kvraft_cli.commands import import_snapshot


def test_snapshot_that_is_too_large_is_named(tmp_path, monkeypatch):
    def exhaust_memory(data):
        raise MemoryError

    monkeypatch.setattr(import_snapshot, "Snapshot", exhaust_memory)
    monkeypatch.setattr(import_snapshot, "MAX_SNAPSHOT_BYTES", 1 << 20)
    path = tmp_path / "snap"
    path.touch()
    with pytest.raises(Failure, match="snap: out of memory"):
        import_snapshot._read_snapshot(None, str(path))
    os.truncate(path, 2 << 20)
    with pytest.raises(Failure, match="snap: the file is larger than 1 MiB"):
        import_snapshot._read_snapshot(None, str(path))
