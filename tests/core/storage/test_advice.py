"""Storage errors as an operator reads them: which file, what is wrong, and what to do next."""

import re
from collections.abc import Callable
from pathlib import Path

import pytest

from jepsen_like.sim.storage.history import (
    DATA,
    IDENTITY,
    SNAP,
    WAL,
    Model,
    Save,
    Snapshot,
    Step,
    reopen,
    run,
)
from kvraft.core.raft.entry import HardState
from kvraft.core.storage import PosixFiles, Storage
from kvraft.core.storage.record import Framer, scan
from kvraft.core.storage.wal import RecordKind, SegmentHead, encode_head
from kvraft.errors import ForeignData, Locked, StorageError
from tests.core.storage.fakedisk import FakeDisk

ROUNDS: list[Step] = [Save((900, 900), advance=2), Snapshot()] * 4
REPLACE = (
    "kvraftctl member remove ID",
    f"move {DATA} away",
    "kvraftctl member add NAME PEER-URL",
    "--initial-cluster-state existing",
    "kvraft restore BACKUP-FILE --data-dir NEW-DIR",
)
VERIFY = f"kvraft verify {DATA}"


def segment(disk: FakeDisk, number: int) -> str:
    return disk.paths(WAL, ".wal")[number]


def flip_last(disk: FakeDisk) -> str:
    return disk.flip(segment(disk, -1), 60)


def flip_earlier(disk: FakeDisk) -> str:
    return disk.flip(segment(disk, -2), 60)


def lose_a_segment(disk: FakeDisk) -> str:
    disk.remove(segment(disk, -2))
    return WAL


def empty_segment(disk: FakeDisk) -> str:
    path = segment(disk, -1)
    disk.put(path, b"")
    return path


def lose_the_log(disk: FakeDisk) -> str:
    for name in disk.names(WAL):
        disk.remove(f"{WAL}/{name}")
    return WAL


def lose_entries(disk: FakeDisk) -> str:
    """A log that was rolled back, as by an old copy of the disk."""
    for name in disk.names(WAL)[2:]:
        disk.remove(f"{WAL}/{name}")
    return SNAP


def lose_all_snapshots(disk: FakeDisk) -> str:
    for name in disk.names(SNAP):
        disk.remove(f"{SNAP}/{name}")
    for name in disk.names(WAL)[:-1]:
        disk.remove(f"{WAL}/{name}")
    return WAL


def another_program(disk: FakeDisk) -> str:
    path = segment(disk, -1)
    disk.put(path, b"\x04\0\0\0\0\0\0\0\x09\x04\x10\0" + b"other" * 40)  # nearly etcd's
    return path


def another_version(disk: FakeDisk) -> str:
    path = segment(disk, -1)
    disk.put(path, Framer().frame(RecordKind.HEAD, 1, b"\x92\x02\x03"))
    return path


def another_member(disk: FakeDisk) -> str:
    path = segment(disk, -1)
    chain = scan(disk.contents(segment(disk, -2)), 1 << 20).chain
    old = scan(disk.contents(path), 1 << 20).records[0]
    sequence, first = (int(part, 16) for part in path[len(WAL) + 1 : -4].split("-"))
    identity = IDENTITY._replace(member_id=7)
    head = SegmentHead(identity, sequence, chain, first - 1, 1, HardState(1, 0, 1), ())
    disk.put(path, Framer().frame(RecordKind.HEAD, old.position, encode_head(head)))
    for name in disk.names(SNAP):
        disk.remove(f"{SNAP}/{name}")
    return path


CORRUPTIONS = [
    (flip_last, "checksum"),
    (flip_earlier, "checksum"),
    (lose_a_segment, "the log begins at entry"),
    (empty_segment, "empty segment"),
    (lose_the_log, "held a member"),
    (lose_entries, "the log was rolled back"),
    (lose_all_snapshots, "the log begins at entry"),
]


@pytest.mark.parametrize(("corrupt", "reason"), CORRUPTIONS)
def test_corruption_error_names_the_file_and_the_recovery_steps(
    disk: FakeDisk, corrupt: Callable[[FakeDisk], str], reason: str
) -> None:
    run(disk, [*ROUNDS, Save((900, 900)), Save((9,))])[0].close()
    if corrupt in (flip_earlier, lose_a_segment):
        for name in disk.names(SNAP):
            disk.remove(f"{SNAP}/{name}")
    path = corrupt(disk)
    with pytest.raises(StorageError) as raised:
        reopen(disk)
    text = str(raised.value)
    assert text.startswith(path), text
    assert all(part in text for part in (*REPLACE, VERIFY, "nothing was changed", reason)), text
    assert "DATA-DIR" not in text.replace("NEW-DIR", "")


@pytest.mark.parametrize(
    ("corrupt", "parts"),
    [
        (another_program, ("not a kvraft log", "another --data-dir", f"move {DATA} away")),
        (another_version, ("another version of kvraft", "start the version that wrote it")),
        (another_member, ("belong to different members", "mixed", *REPLACE)),
    ],
)
def test_foreign_data_is_not_reported_as_corruption(
    disk: FakeDisk, corrupt: Callable[[FakeDisk], str], parts: tuple[str, ...]
) -> None:
    run(disk, ROUNDS)[0].close()
    path = corrupt(disk)
    with pytest.raises(StorageError) as raised:
        reopen(disk)
    text = str(raised.value)
    assert text.startswith(path), text
    assert all(part in text for part in parts), text


def test_an_error_says_how_to_find_the_process_that_uses_the_directory(disk: FakeDisk) -> None:
    storage, _ = run(disk, ROUNDS)
    with pytest.raises(Locked, match=r"stop it first \(fuser /data/member/lock shows it\)"):
        reopen(disk)
    storage.close()


def test_snapshot_corrupted_at_run_time_raises_an_error_with_advice(disk: FakeDisk) -> None:
    storage, model = run(disk, ROUNDS)
    assert model.snapshot is not None
    disk.flip(f"{SNAP}/{disk.names(SNAP)[-1]}", 100)
    with pytest.raises(StorageError, match=re.escape(VERIFY)):
        list(storage.read_snapshot(model.snapshot))
    text = str(storage.unreadable(model.snapshot, "no store"))
    assert text.startswith(f"{SNAP}/{disk.names(SNAP)[-1]}: no store; nothing was changed")
    storage.close()


def test_opening_an_empty_directory_suggests_bootstrapping() -> None:
    with pytest.raises(StorageError, match="there is no log; bootstrap this member first"):
        Storage.open(FakeDisk(), DATA)


FIRST_SEGMENT = "0000000000000000-0000000000000000.wal"
# length 4, record of type 4 with checksum 0; then the metadata record. 3.x pads to 8 bytes.
ETCD2 = bytes.fromhex("0400000000000000 08041000 1e00000000000000 08011085d4c08305")
ETCD3 = bytes.fromhex("0400000000000084 0804100000000000 1e00000000000082 08011085d4c08305")


@pytest.mark.parametrize(("content", "version"), [(ETCD2, "etcd 2"), (ETCD3, "etcd 3")])
def test_etcd_directory_is_rejected_with_migration_advice(
    tmp_path: Path, content: bytes, version: str
) -> None:
    wal = tmp_path / "member" / "wal"
    wal.mkdir(parents=True)
    (tmp_path / "member" / "snap").mkdir()
    (wal / FIRST_SEGMENT).write_bytes(content + bytes(64_000))
    (wal / "0.tmp").write_bytes(bytes(100))
    before = sorted(tmp_path.rglob("*"))
    model = Model()
    for attempt in (
        lambda: Storage.exists(PosixFiles(), str(tmp_path)),
        lambda: Storage.open(PosixFiles(), str(tmp_path)),
        lambda: Storage.create(
            PosixFiles(), str(tmp_path), IDENTITY, list(model.entries), model.state
        ),
    ):
        with pytest.raises(ForeignData, match=rf"by {version}.*kvraft restore {tmp_path} "):
            attempt()
    assert sorted(tmp_path.rglob("*")) == before


def test_etcd3_directory_is_recognized_by_its_database_alone(tmp_path: Path) -> None:
    snap = tmp_path / "member" / "snap"
    snap.mkdir(parents=True)
    (snap / "db").write_bytes(b"bolt")
    with pytest.raises(ForeignData, match="etcd 3"):
        Storage.exists(PosixFiles(), str(tmp_path))
