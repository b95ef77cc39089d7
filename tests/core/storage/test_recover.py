"""Recovery rejects corruption, truncates torn tails, and skips a bad snapshot if the log allows."""

import msgpack
import pytest

from jepsen_like.sim.storage.history import (
    DATA,
    HISTORIES,
    IDENTITY,
    MEMBERS,
    SNAP,
    WAL,
    Model,
    Purge,
    Save,
    Snapshot,
    Step,
    create,
    reopen,
    run,
    write_snapshot,
)
from kvraft.core.raft.entry import Entry, HardState, SnapshotMeta
from kvraft.core.storage import Recovered, Storage, recover
from kvraft.core.storage.datadir_status import read_status
from kvraft.core.storage.record import Framer, scan
from kvraft.core.storage.recover import committed_entries, first_needed_segment
from kvraft.core.storage.snapshots import snapshot_name
from kvraft.core.storage.wal import RecordKind, SegmentName, segment_names
from kvraft.errors import Corrupt, StorageError
from tests.core.storage.fakedisk import FakeDisk

TWO_SNAPSHOTS: list[Step] = [
    Save((9, 900), advance=1),
    Snapshot(),
    Save((900, 9, 9), advance=2),
    Snapshot(),
    Save((9, 9), advance=1),
]

MANY_SEGMENTS: list[Step] = [Save((900, 900), advance=2), Snapshot()] * 4


def stopped(steps: list[Step]) -> tuple[FakeDisk, Model]:
    disk = FakeDisk()
    storage, model = run(disk, steps)
    storage.close()
    return disk.copy(), model


def segments(disk: FakeDisk) -> list[str]:
    return disk.paths(WAL, ".wal")


def served(disk: FakeDisk) -> Recovered | None:
    """The state that a start finds; None if it fails, which must leave the disk unchanged."""
    before = disk.state()
    try:
        storage, found = reopen(disk)
    except StorageError:
        assert disk.state() == before
        return None
    if found.snapshot is not None:
        list(storage.read_snapshot(found.snapshot))
    storage.close()
    return found


def started(disk: FakeDisk) -> Recovered:
    found = served(disk)
    assert found is not None, "the start failed"
    return found


@pytest.mark.ci
def test_every_truncation_of_the_last_segment_recovers_a_prefix() -> None:
    steps: list[Step] = [Save((20, 20)), Save((30,), back=1), Save((5,), advance=2), Save((600,))]
    clean, _ = stopped(steps)
    (path,) = segments(clean)
    whole = clean.contents(path)
    models = [Model()]
    for step in steps:
        models.append(step.after(models[-1]))
    starts = [record.offset for record in scan(whole, 1 << 20).records[2:]] + [len(whole)]
    for size in range(len(whole)):
        disk = clean.copy()
        disk.put(path, whole[:size])
        found = served(disk)
        if size < starts[0]:
            assert found is None or found.hard_state == HardState(0, 0, 0)
            continue
        assert found is not None
        model = models[sum(start <= size for start in starts) - 1]
        assert model.admits(found), size
        assert bool(found.repaired) == (size not in starts)
        assert disk.exists(path + ".broken") == (size not in starts)


@pytest.mark.parametrize("count", [1, 28, 511, 512, 513, 70_000])
def test_trailing_zeros_are_truncated(count: int) -> None:
    disk, model = stopped([Save((20, 20), advance=1)])
    (path,) = segments(disk)
    whole = disk.contents(path)
    disk.put(path, whole + bytes(count))
    found = started(disk)
    assert model.admits(found)
    assert disk.contents(path) == whole


def test_repeated_tail_is_truncated_and_a_copy_is_kept() -> None:
    disk, model = stopped([Save((20, 20), advance=1)])
    (path,) = segments(disk)
    whole = disk.contents(path)
    disk.put(path, whole + whole[-60:])
    found = started(disk)
    assert model.admits(found)
    assert disk.contents(path) == whole
    assert disk.contents(path + ".broken") == whole + whole[-60:]
    assert found.repaired == [f"repaired {path}: incomplete record, truncated at byte {len(whole)}"]


def append(
    disk: FakeDisk, kind: RecordKind, position: int, payload: bytes, missing: int = 0
) -> None:
    """Write one more record, without its last bytes if some are to be missing."""
    (path,) = segments(disk)
    whole = disk.contents(path)
    found = scan(whole, 1 << 20)
    record = Framer(found.seed, found.chain, found.end).frame(kind, position, payload)
    disk.put(path, whole + record[: len(record) - missing])


def _with_torn_record(position: int, commit: int) -> FakeDisk:
    disk = FakeDisk()
    storage = create(disk)
    storage.save(HardState(1, 0, commit), [Entry(1, i, 0, b"x") for i in (2, 3, 4)], True)
    storage.close()
    disk = disk.copy()
    append(disk, RecordKind.ENTRIES, position, b"z" * 50, missing=9)
    return disk


def test_torn_record_is_truncated_only_above_the_commit_index() -> None:
    found = started(_with_torn_record(4, 3))
    assert [entry.index for entry in found.entries] == [1, 2, 3, 4]
    with pytest.raises(Corrupt, match="within the commit index 3"):
        reopen(_with_torn_record(3, 3))


def test_corrupt_segment_error_has_path_offset_and_advice() -> None:
    disk, _ = stopped([Save((20, 20)), Save((9,))])
    (path,) = segments(disk)
    whole = disk.contents(path)
    disk.put(path, whole[:100] + b"\xee" + whole[101:])
    with pytest.raises(Corrupt) as caught:
        reopen(disk)
    assert caught.value.path == path
    assert 0 < caught.value.offset <= 100
    assert "replace this member" in caught.value.advice
    assert path in str(caught.value)


def test_a_missing_segment_is_rejected() -> None:
    clean, model = stopped([Save((700, 900)), Save((700, 900)), Save((700, 900)), Save((5,))])
    paths = segments(clean)
    assert len(paths) == 4
    for path in paths[:-1]:
        disk = clean.copy()
        disk.remove(path)
        with pytest.raises(Corrupt):
            reopen(disk)
    assert model.admits(started(clean))


@pytest.mark.parametrize("kept", [1, 2, 3])
def test_log_rolled_back_before_its_snapshots_is_rejected(kept: int) -> None:
    disk, _ = stopped(MANY_SEGMENTS)
    for path in segments(disk)[kept:]:
        disk.remove(path)
    with pytest.raises(Corrupt, match="the log was rolled back|held a member"):
        reopen(disk)


def test_log_rolled_back_before_its_only_snapshot_is_rejected() -> None:
    disk, _ = stopped([Save((900, 900)), Save((9,), advance=3), Snapshot()])
    disk.remove(segments(disk)[-1])
    with pytest.raises(Corrupt, match="snapshot of entry 4, but the log ends at 3"):
        reopen(disk)


@pytest.mark.parametrize("offset", [0, 5, 30, 60, 200, -30, -1])
def test_a_bad_newest_snapshot_falls_back_to_the_one_before(offset: int) -> None:
    disk, model = stopped([*TWO_SNAPSHOTS, Purge()])
    older, newest = sorted(disk.names(SNAP))
    disk.flip(f"{SNAP}/{newest}", offset, 0x20)
    found = started(disk)
    assert found.snapshot is not None
    assert snapshot_name(found.snapshot) == older
    assert found.snapshot.index + len(found.entries) == model.last
    assert found.hard_state == model.state
    assert disk.names(SNAP) == [older, newest + ".broken"]
    assert any("set aside" in line for line in found.repaired)
    again = started(disk)
    assert again[:4] == found[:4]


def test_purge_does_not_count_a_broken_snapshot() -> None:
    disk, model = stopped(MANY_SEGMENTS)
    *_, older, newest = sorted(disk.names(SNAP))
    disk.put(f"{SNAP}/{newest}", b"garbage")
    storage, _ = reopen(disk)
    storage.purge(1, 1)
    storage.close()
    disk.put(f"{SNAP}/{older}", b"garbage")
    found = served(disk)
    assert found is not None, "the log no longer reaches back to any good snapshot"
    base = found.snapshot.index if found.snapshot is not None else 0
    assert base + len(found.entries) == model.last


def test_missing_newest_snapshot_falls_back_to_the_previous() -> None:
    disk, model = stopped(TWO_SNAPSHOTS)
    newest = sorted(disk.names(SNAP))[-1]
    disk.remove(f"{SNAP}/{newest}")
    found = started(disk)
    assert found.snapshot is not None
    assert found.snapshot.index + len(found.entries) == model.last
    assert f"snapshot {newest} is missing" in found.repaired


def test_whole_log_is_replayed_if_no_snapshot_is_valid() -> None:
    disk, model = stopped(TWO_SNAPSHOTS)
    for name in disk.names(SNAP):
        disk.put(f"{SNAP}/{name}", b"garbage")
    found = started(disk)
    assert found.snapshot is None
    assert len(found.entries) == model.last
    assert found.hard_state == model.state


def test_a_bad_snapshot_is_rejected_if_the_log_does_not_reach_back() -> None:
    disk, _ = stopped([*MANY_SEGMENTS, Purge(2, 1)])
    first, second = sorted(disk.names(SNAP))
    for name in (first, second):
        disk.put(f"{SNAP}/{name}", b"garbage")
    with pytest.raises(Corrupt, match="the log begins at entry") as raised:
        reopen(disk)
    assert disk.names(SNAP) == [first, second]
    assert str(raised.value).count(".snap") == 2, "purged snapshots are not listed"


def test_corrupt_received_snapshot_has_no_fallback() -> None:
    disk = FakeDisk()
    storage, model = run(disk, TWO_SNAPSHOTS)
    meta = SnapshotMeta(500, 2, MEMBERS)
    write_snapshot(storage, meta, (5,), received=True)
    storage.adopt_received(meta)
    storage.save(HardState(2, 0, 500), [Entry(2, 501, 0, b"x")], True)
    storage.close()
    disk = disk.copy()
    disk.put(f"{SNAP}/{snapshot_name(meta)}", b"")
    assert served(disk) is None
    assert model.last < 500


def test_snapshot_not_recorded_in_the_log_is_removed() -> None:
    disk, model = stopped([Save((9,), advance=1)])
    other, _ = stopped([Save((9,), advance=1), Snapshot()])
    (name,) = other.names(SNAP)
    disk.put(f"{SNAP}/{name}", other.contents(f"{SNAP}/{name}"))
    assert model.admits(started(disk))
    assert disk.names(SNAP) == []


@pytest.mark.parametrize(
    ("entries", "state", "reason"),
    [
        ([Entry(1, 3, 0, b"")], HardState(1, 0, 1), "entry 3 follows 1"),
        ([Entry(1, 1, 0, b"")], HardState(1, 0, 1), "replaces a committed one"),
        ([Entry(1, 2, 0, b""), Entry(1, 4, 0, b"")], HardState(1, 0, 1), "expected entry 3"),
        ([Entry(2, 2, 0, b""), Entry(1, 3, 0, b"")], HardState(2, 0, 1), "expected entry 3"),
        ([Entry(1, 2, 0, b"")], HardState(1, 0, 0), "after HardState"),
        ([Entry(1, 2, 0, b"")], HardState(1, 0, 9), "up to 9 were committed"),
        ([], HardState(1, 0, 1), "index does not match"),
    ],
)
def test_records_that_contradict_each_other_are_rejected(
    entries: list[Entry], state: HardState, reason: str
) -> None:
    disk, _ = stopped([])
    index = entries[0].index if entries else 2
    append(disk, RecordKind.ENTRIES, index, msgpack.packb((*state, entries)))
    with pytest.raises(Corrupt, match=reason):
        reopen(disk)


@pytest.mark.parametrize("payload", [b"", b"\xc1", b"\x01", b"\x93\x01\x02\xa1x", b"\x91\x01"])
def test_a_record_of_unknown_form_is_rejected(payload: bytes) -> None:
    disk, _ = stopped([])
    append(disk, RecordKind.STATE, 2, payload)
    with pytest.raises(Corrupt, match="malformed record"):
        reopen(disk)


def test_reading_begins_at_the_last_segment_that_can_hold_the_next_entry() -> None:
    names = [SegmentName(0, 0), SegmentName(1, 100), SegmentName(2, 93)]
    assert [first_needed_segment(names, index) for index in (0, 91, 92, 95, 200)] == [0, 0, 2, 2, 2]
    assert first_needed_segment(names[1:], 50) == -1


def test_adopting_a_snapshot_drops_even_matching_later_entries(disk: FakeDisk) -> None:
    storage, model = run(disk, [Save((9, 9, 9))])
    meta = SnapshotMeta(2, 1, MEMBERS)
    writer = storage.snapshot_writer(meta)
    writer.seal()
    storage.adopt_received(meta)
    storage.close()
    found = started(disk.copy())
    assert (found.snapshot, found.entries) == (meta, [])
    assert model.last == 4


def test_replaced_earlier_segment_is_rejected() -> None:
    disk, _ = stopped([Save((700, 900)), Save((5,))])
    other, _ = stopped([Save((800, 800)), Save((5,))])
    first, _ = segments(disk)
    disk.put(first, other.contents(first))
    with pytest.raises(Corrupt, match="missing before the next segment"):
        reopen(disk)


@pytest.mark.parametrize("history", HISTORIES)
def test_skipping_records_keeps_every_later_committed_entry(history: str) -> None:
    disk, model = stopped(HISTORIES[history])
    names, last = segment_names(disk.list_dir(WAL)), model.state.commit

    def read(after: int, skip: int) -> list[Entry]:
        needed = names[max(0, first_needed_segment(names, after)) :]
        batches = committed_entries(disk, WAL, needed, last, skip)
        return [entry for batch in batches for entry in batch if entry.index > after]

    for after in range(last):
        assert read(after, after) == read(after, 0)


def test_skipped_records_are_not_decoded_and_replaced_entries_stay_replaced() -> None:
    disk = FakeDisk()
    storage = create(disk, segment_bytes=1 << 20)
    for term, indices, commit in ((1, (2, 3), 1), (1, (4, 5), 1), (2, (3, 4), 1), (2, (5,), 5)):
        storage.save(HardState(term, 0, commit), [Entry(term, i, 0, b"x") for i in indices], True)
    storage.close()
    batches = committed_entries(disk, WAL, segment_names(disk.list_dir(WAL)), 5, after=3)
    assert [entry[:2] for batch in batches for entry in batch] == [(2, 3), (2, 4), (2, 5)]


@pytest.mark.parametrize("block_bytes", [1, 700, 1500])
def test_recovery_does_not_depend_on_the_size_of_its_reads(monkeypatch, block_bytes) -> None:
    disk, _ = stopped([Save((300, 9), advance=2)] * 20)
    assert len(segments(disk)) > 2
    expected = started(disk.copy())
    monkeypatch.setattr(recover, "EVICTION_BYTES", block_bytes)
    assert started(disk) == expected


def rename_snapshots(disk: FakeDisk) -> None:
    """What `etcdctl backup` does to snapshots that it cannot read."""
    for path in disk.paths(SNAP, ".snap"):
        disk.rename(path, path + ".broken")


def start_etcd(disk: FakeDisk) -> None:
    """What a start of etcd 3.5 leaves behind."""
    rename_snapshots(disk)
    disk.put(f"{SNAP}/db", b"bolt")
    last = segments(disk)[-1]
    disk.put(last + ".broken", disk.contents(last))
    disk.put(last, b"")


@pytest.mark.parametrize("touch", [rename_snapshots, start_etcd])
@pytest.mark.parametrize("steps", [TWO_SNAPSHOTS, [*MANY_SEGMENTS, Purge()]])
def test_intact_files_that_etcd_has_renamed_are_used(touch, steps: list[Step]) -> None:
    disk, _ = stopped(steps)
    expected, names = started(disk.copy()), disk.names(SNAP)
    touch(disk)
    before = disk.state()
    status = read_status(disk, DATA)
    assert (status.snapshots, status.problems, status.remarks) == (len(names), [], [])
    assert disk.state() == before
    found = started(disk)
    assert found[:4] == expected[:4]
    assert "etcdctl backup" in found.repaired[0]
    assert [name for name in disk.names(SNAP) if name != "db"] == names
    assert disk.paths(WAL, ".broken") == []
    assert started(disk)[:4] == expected[:4]


def test_renamed_snapshot_with_a_wrong_checksum_stays_set_aside() -> None:
    disk, _ = stopped(TWO_SNAPSHOTS)
    older, newest = sorted(disk.names(SNAP))
    disk.flip(f"{SNAP}/{newest}", -1, 0x20)
    rename_snapshots(disk)
    storage, found = reopen(disk)
    storage.purge(5, 5)
    assert found.snapshot is not None
    assert snapshot_name(found.snapshot) == older
    assert disk.names(SNAP) == [older, newest + ".broken"]


def test_running_member_reads_and_purges_renamed_snapshots() -> None:
    disk, _ = stopped(MANY_SEGMENTS)
    storage, found = reopen(disk)
    assert found.snapshot is not None
    names, chunks = disk.names(SNAP), list(storage.read_snapshot(found.snapshot))
    rename_snapshots(disk)
    assert list(storage.read_snapshot(found.snapshot)) == chunks
    storage.purge(2, 0)
    assert disk.names(SNAP) == names[-2:]


def test_copy_from_an_earlier_repair_does_not_replace_an_emptied_segment() -> None:
    disk, _ = stopped([Save((9,), advance=1)])
    (path,) = segments(disk)
    disk.put(path + ".broken", disk.contents(path) + b"torn")
    disk.put(path, b"")
    assert served(disk) is None
    with pytest.raises(Corrupt, match=r"if etcd was started .* rename that file back"):
        reopen(disk)


def test_restart_does_not_need_to_read_the_parent_of_the_wal_directory(monkeypatch) -> None:
    disk, wal_dir = FakeDisk(), "/logs/wal"
    Storage.create(disk, DATA, IDENTITY, [], HardState(1, 0, 0), wal_dir).close()
    sync_dir = disk.sync_dir

    def deny_parent(path: str) -> bool:
        if path == "/logs":
            raise PermissionError(path)
        return sync_dir(path)

    monkeypatch.setattr(disk, "sync_dir", deny_parent)
    assert Storage.open(disk, DATA, wal_dir)[1].identity == IDENTITY
