"""`kvraft verify` holds no more of a log than a restart does."""

import posixpath

import pytest

from kvraft.core.storage import PosixFiles, wal
from kvraft.tools.admin import commands
from tests.server import directories


@pytest.mark.parametrize("segment_bytes", [900, wal.WAL_SEGMENT_BYTES])
def test_only_the_last_segment_is_read_whole_and_only_once(tmp_path, monkeypatch, segment_bytes):
    directories.make(tmp_path, keys=40, snapshots_at=(30,), segment_bytes=segment_bytes)
    whole, read = [], PosixFiles.read

    def record(files, path):
        whole.append(posixpath.basename(path))
        return read(files, path)

    monkeypatch.setattr(PosixFiles, "read", record)
    assert commands.verify([str(tmp_path)]) == 0
    last = max(tmp_path.glob(f"member/wal/*{wal.SUFFIX}")).name
    assert [name for name in whole if name.endswith(wal.SUFFIX)] == [last]
