"""Which snapshots and segments a purge spares, with `--wal-retention` and on a full disk."""

import asyncio
import errno
import os
import time
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest

from jepsen_like.sim.storage.history import IDENTITY, MEMBERS, write_snapshot
from kvraft.core.raft.entry import Entry, HardState, SnapshotMeta
from kvraft.core.replica import limits as replica_limits
from kvraft.core.storage import Storage, snapshots, wal
from kvraft.core.store.store import Store
from kvraft.server.bootstrap import initial_state, settings
from kvraft.server.bootstrap.retention import PARTS, retained_snapshots
from kvraft.server.runtime import wal_retention
from kvraft.server.runtime.disk_queue import InlineQueue
from tests.core.storage.fakedisk import FIRST, STATE
from tests.server.bootstrap.helpers import no_context, parsed
from tests.server.directories import UnsyncedFiles
from tests.server.inprocess import running
from tests.support.compiled import shorten
from tests.support.loops import until

HOUR_S = 3600
GB = 10**9


def test_flag_takes_a_duration_and_is_off_by_default() -> None:
    assert settings.parse([], {}).wal_retention_s == 0
    assert settings.parse(["--wal-retention", "24h"], {}).wal_retention_s == 24 * HOUR_S


def test_purge_always_leaves_the_period_and_a_bounded_number_of_files(
    tmp_path, monkeypatch
) -> None:
    """One snapshot and one segment per hour, for three days; the index is the hour."""
    data, snap = str(tmp_path), Path(tmp_path, "member/snap")
    storage = Storage.create(UnsyncedFiles(), data, IDENTITY, FIRST, STATE, segment_bytes=200)
    storage.retained_snapshots = partial(retained_snapshots, 24 * HOUR_S)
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
        assert len(kept) <= PARTS + 4
    storage.close()


def test_purge_spares_the_newest_received_snapshots_of_the_period(tmp_path) -> None:
    storage = Storage.create(UnsyncedFiles(), str(tmp_path), IDENTITY, FIRST, STATE)
    storage.retained_snapshots = partial(retained_snapshots, 10**12)
    for index in range(10, 210, 10):
        storage.snapshot_writer(SnapshotMeta(index, 1, MEMBERS)).seal()
        storage.adopt_received(SnapshotMeta(index, 1, MEMBERS))
        storage.save(HardState(1, 0, index + 1), [Entry(1, index + 1, 0, b"")], True)
        write_snapshot(storage, SnapshotMeta(index + 1, 1, MEMBERS), (10,))
        storage.purge(2, 2)
    storage.close()
    kept = [name.index for name in snapshots.snapshot_names(os.listdir(tmp_path / "member/snap"))]
    assert kept == [10, *range(130, 210, 10), 201]


def count_files(data_dir, suffix: str) -> int:
    return len(list(Path(data_dir).glob(f"member/*/*{suffix}")))


class FullUntilRemoval(UnsyncedFiles):
    """A disk that has space once a WAL file or snapshot has been removed."""

    is_full = True

    def write(self, handle: int, data: bytes) -> int:
        if self.is_full:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        return super().write(handle, data)

    def remove(self, path: str) -> None:
        super().remove(path)
        self.is_full &= not path.endswith((wal.SUFFIX, snapshots.SUFFIX))


def storage_with_five_snapshots(data_dir) -> Storage:
    """It has six segments, of which the log after the fourth snapshot needs two."""
    files = UnsyncedFiles()
    storage = Storage.create(files, str(data_dir), IDENTITY, FIRST, STATE, segment_bytes=200)
    for index in range(2, 12, 2):
        entries = [Entry(1, index, 0, bytes(300)), Entry(1, index + 1, 0, b"")]
        storage.save(HardState(1, 0, index + 1), entries, True)
        writer = storage.snapshot_writer(SnapshotMeta(index + 1, 1, MEMBERS))
        for chunk in Store().snapshot().chunks(10):
            writer.write(chunk)
        writer.commit()
    return storage


@pytest.mark.asyncio
@pytest.mark.parametrize(
    ("flags", "kept"),
    [
        ((), (2, 2)),
        (("--max-snapshots=4",), (4, 2)),
        (("--max-wals=0",), (2, 6)),
        (("--max-snapshots=5", "--max-wals=5"), (5, 5)),
        (("--wal-retention=1h",), (5, 6)),
    ],
)
async def test_start_on_a_full_disk_removes_what_neither_recovery_nor_a_flag_needs(
    tmp_path, monkeypatch, caplog, flags, kept
) -> None:
    monkeypatch.setattr(initial_state, "START_RETRY_S", 0.001)
    storage_with_five_snapshots(tmp_path).close()
    files, given = FullUntilRemoval(), parsed(f"--data-dir={tmp_path}", *flags)
    starting = asyncio.ensure_future(initial_state.open_member(given, no_context, files))
    await until(lambda: "once there is space" in caplog.text)
    assert files.is_full == (kept == (5, 6))
    files.is_full = False
    (await starting).storage.close()
    assert (count_files(tmp_path, ".snap"), count_files(tmp_path, ".wal")) == kept
    assert caplog.text.count("the disk is full; removed") == 11 - sum(kept)
    max(tmp_path.glob("member/snap/*.snap")).write_bytes(b"corrupt")
    storage, recovered = Storage.open(files, str(tmp_path))
    storage.close()
    assert (recovered.snapshot.index, recovered.entries[-1].index) == (9, 11)


@pytest.mark.asyncio
async def test_start_on_a_full_disk_removes_files_once_the_retention_has_passed(
    tmp_path, monkeypatch, caplog
) -> None:
    monkeypatch.setattr(initial_state, "START_RETRY_S", 0.001)
    storage_with_five_snapshots(tmp_path).close()
    paths = sorted(tmp_path.glob("member/snap/*.snap"))
    now_s = paths[-1].stat().st_mtime

    def set_ages(*hours):
        for path, age in zip(paths, hours, strict=True):
            os.utime(path, (now_s - age * HOUR_S,) * 2)

    set_ages(0.8, 0.6, 0.4, 0.2, 0)
    given = parsed(f"--data-dir={tmp_path}", "--wal-retention=1h")
    starting = asyncio.ensure_future(
        initial_state.open_member(given, no_context, FullUntilRemoval())
    )
    await until(lambda: "once there is space. --wal-retention keeps" in caplog.text)
    assert (count_files(tmp_path, ".snap"), count_files(tmp_path, ".wal")) == (5, 6)
    set_ages(3, 2, 0.6, 0.4, 0)
    (await starting).storage.close()
    assert [path.exists() for path in paths] == [False, True, True, True, True]
    assert count_files(tmp_path, ".wal") == 4


def test_received_snapshot_that_was_not_adopted_displaces_no_recorded_one(tmp_path) -> None:
    storage = storage_with_five_snapshots(tmp_path)
    storage.snapshot_writer(SnapshotMeta(10, 1, MEMBERS)).seal()
    storage.purge(1, 1)
    storage.close()
    names = snapshots.snapshot_names(os.listdir(tmp_path / "member/snap"))
    assert [name.index for name in names] == [9, 10, 11]


ALL_FILES = (5, 6)
# Each check: its second, whether a write has failed, and the free GB for snapshots and the log.
FULL_DISKS = {
    "free again before the check": ([(0, True, 50, 50), (1, True, 50, 50)], ALL_FILES),
    "small disk that is free again": ([(0, True, 0.5, 0.5)], ALL_FILES),
    "briefly full on two days": ([(0, True, 50, 50), (24 * HOUR_S, True, 50, 50)], ALL_FILES),
    "nearly full without a failure": ([(0, False, 0, 0)], ALL_FILES),
    "only the disk of the snapshots": ([(0, True, 0, 50), (9, True, 50, 50)], (2, 6)),
    "only the disk of the log": ([(0, True, 50, 0), (9, True, 50, 0)], (5, 2)),
    "full": ([(0, True, 0, 0)], (2, 2)),
    "disk quota": ([(0, True, 50, 50), (2, False, 50, 50), (4, True, 50, 50)], (2, 2)),
}


@pytest.mark.asyncio
@pytest.mark.parametrize("case", FULL_DISKS)
async def test_files_are_removed_only_where_that_can_help(tmp_path, monkeypatch, case) -> None:
    checks, kept = FULL_DISKS[case]
    storage = storage_with_five_snapshots(tmp_path)
    space = wal_retention.SpaceReclaimer(storage, InlineQueue(asyncio.get_running_loop(), ""))
    space.required_files = (1, 1)
    for now_s, has_failed, *free_gb in checks:
        monkeypatch.setattr(wal_retention, "time", SimpleNamespace(monotonic=partial(float, now_s)))
        monkeypatch.setattr(
            UnsyncedFiles, "free_bytes", lambda _, path, gb=free_gb: gb[path.endswith("wal")] * GB
        )
        await space.reclaim(None, 10**6, has_failed)
    storage.close()
    assert (count_files(tmp_path, ".snap"), count_files(tmp_path, ".wal")) == kept


@pytest.mark.asyncio
@pytest.mark.ci
@pytest.mark.parametrize("full", [".wal", ".snap"])
async def test_running_member_keeps_two_snapshots_after_a_full_disk(
    tmp_path, monkeypatch, caplog, full
) -> None:
    shorten(monkeypatch, replica_limits, "DISK_FULL_RETRY_MS", 10)
    async with running(1, tmp_path, snapshot_count=2) as cluster:
        (member,) = cluster.members
        member.files.free_bytes = lambda _: 0
        while count_files(member.data_dir, ".snap") < 5:
            await member.put("a")
        member.files.full = full
        writes = [member.propose("b") for _ in range(3)]
        while full == ".snap" and not member.member.metrics.disk_full_errors:
            await member.put("a")
        await until(lambda: "removing old snapshots" in caplog.text)
        # A snapshot in progress is briefly a third file, until the full log fails to record it.
        await until(lambda: count_files(member.data_dir, ".snap") == 2)
        member.files.full = ""
        await asyncio.gather(*writes)
        await until(lambda: not member.replica.disk_full)
        later = member.replica.applied_index + 10
        while member.replica.retention.snapshot_index < later:
            await member.put("c")
        await until(lambda: count_files(member.data_dir, ".snap") == 2)
        assert caplog.text.count("removing old snapshots") == 1
        member.files.free_bytes = lambda _: GB  # the other program has removed its files
        while count_files(member.data_dir, ".snap") < 5:
            await member.put("d")
