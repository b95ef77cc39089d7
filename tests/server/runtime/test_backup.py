"""The marker of an unfinished restore. `tests/tools/admin` tests the commands that use it."""

import os
from pathlib import Path

import pytest

from kvraft.core.storage.datadir import INCOMPLETE
from kvraft.lib.files import PosixFiles
from kvraft.server.runtime.backup import mark_incomplete


@pytest.mark.unix
@pytest.mark.parametrize("exists", [False, True])
def test_the_marker_is_durable_before_a_restore_writes_anything(tmp_path, exists):
    data, durable = tmp_path / "data", set()

    class RecordingFiles(PosixFiles):
        def sync_dir(self, path):
            durable.update(Path(path, name) for name in os.listdir(path))
            return True

    if exists:
        data.mkdir()
    with mark_incomplete(RecordingFiles(), str(data)):
        assert {data, data / INCOMPLETE} <= durable
