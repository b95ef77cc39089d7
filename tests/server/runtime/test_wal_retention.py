"""`--wal-retention`: which snapshots and segments a purge spares."""

from __future__ import annotations

import os
import time
from functools import partial
from pathlib import Path

from jepsen_like.sim.storage.history import IDENTITY, MEMBERS, write_snapshot
from kvraft.core.raft.entry import Entry, HardState, SnapshotMeta
from kvraft.core.storage import PosixFiles, Storage, snapshots, wal
from kvraft.server.bootstrap import settings
from kvraft.server.runtime import wal_retention
from tests.core.storage.fakedisk import FIRST, STATE

HOUR_S = 3600


class UnsyncedFiles(PosixFiles):
    def sync(self, handle: int) -> None:
        pass

    def sync_dir(self, path: str) -> bool:
        return True


def test_flag_takes_a_duration_and_is_off_by_default() -> None:
    assert settings.parse([], {}).wal_retention_s == 0
    assert settings.parse(["--wal-retention", "24h"], {}).wal_retention_s == 24 * HOUR_S


def test_purge_always_leaves_the_period_and_a_bounded_number_of_files(
    tmp_path, monkeypatch
) -> None:
    """One snapshot and one segment per hour, for three days; the index is the hour."""
    data, snap = str(tmp_path), Path(tmp_path, "member/snap")
    storage = Storage.create(UnsyncedFiles(), data, IDENTITY, FIRST, STATE, segment_bytes=200)
    storage.retained_snapshots = partial(wal_retention.retained_snapshots, 24 * HOUR_S)
    for hour in range(2, 72):
        storage.save(HardState(1, 0, hour), [Entry(1, hour, 0, bytes(300))], True)
        meta = SnapshotMeta(hour, 1, MEMBERS)
        write_snapshot(storage, meta, (10,))
        os.utime(snap / snapshots.snapshot_name(meta), (hour * HOUR_S,) * 2)
        with monkeypatch.context() as patch:
            patch.setattr(time, "time", lambda hour=hour: hour * HOUR_S)
            storage.purge(2, 2)
        kept = [name.index for name in snapshots.snapshot_names(os.listdir(snap))]
        first = wal.segment_names(os.listdir(tmp_path / "member/wal"))[0].first_index
        assert first == 0 or first - 1 <= kept[0] <= hour - 24
        assert first >= hour - 28
        assert len(kept) <= wal_retention.PARTS + 4
    storage.close()
