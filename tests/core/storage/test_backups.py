"""Backup files: the format is portable, and truncated, corrupt or foreign files are rejected."""

import hashlib
from pathlib import Path

import pytest

from kvraft.core.raft.entry import Membership, SnapshotMeta
from kvraft.core.storage import PosixFiles
from kvraft.core.storage.backups import BackupEncoder, BackupInfo, open_state
from kvraft.core.storage.snapshots import SnapshotFile, snapshot_name
from kvraft.errors import Corrupt, ForeignData
from tests.core.storage.fakedisk import FakeDisk

META = SnapshotMeta(0x2A, 3, Membership((1, 2, 3), (4,)))
INFO = BackupInfo(0xC1, 1, META, 40, 1_800_000_000, "kvraft 1")
CHUNKS = [b"first", b"", bytes(700), b"\xff" * 300]
PATH = "/a.backup"


def encoded(info: BackupInfo = INFO, chunks: list[bytes] = CHUNKS) -> bytes:
    encoder = BackupEncoder(info)
    return b"".join([encoder.head(), *map(encoder.chunk, chunks), encoder.end()])


def read(data: bytes) -> tuple[BackupInfo, list[bytes]]:
    disk = FakeDisk()
    disk.put(PATH, data)
    state = open_state(disk, PATH)
    try:
        return state.info, list(state.chunks())
    finally:
        state.close()
        assert not disk._open


def test_backup_round_trips() -> None:
    assert read(encoded()) == (INFO, CHUNKS)
    assert read(encoded(chunks=[])) == (INFO, [])


def test_backup_encoding_matches_a_known_hash() -> None:
    """A backup must be portable, so it contains no local paths or native byte order."""
    assert hashlib.sha256(encoded()).hexdigest() == (
        "ce48e8e6c7d2a422b14343dbc5c993656bc6d7fe068c185441ae86cbb57136ff"
    )


def test_every_truncation_is_detected() -> None:
    whole = encoded()
    for size in range(len(whole)):
        with pytest.raises((Corrupt, ForeignData)):
            read(whole[:size])


def test_every_changed_byte_is_detected() -> None:
    whole = encoded()
    for offset in range(len(whole)):
        changed = whole[:offset] + bytes([whole[offset] ^ 0x20]) + whole[offset + 1 :]
        with pytest.raises((Corrupt, ForeignData)):
            read(changed)


def test_trailing_bytes_and_a_missing_chunk_are_detected() -> None:
    with pytest.raises(Corrupt, match="after the trailer"):
        read(encoded() + b"x")
    encoder = BackupEncoder(INFO)
    parts = [encoder.head(), *map(encoder.chunk, CHUNKS), encoder.end()]
    with pytest.raises(Corrupt):
        read(b"".join(parts[:2] + parts[3:]))


def test_truncation_error_suggests_downloading_again() -> None:
    with pytest.raises(Corrupt, match="truncated.*download the backup again"):
        read(encoded()[:-1])


@pytest.mark.parametrize("content", [b"", b"{}", b"\x04\0\0\0\0\0\0\0\x08\x04", b"\x1f\x8b\x08"])
def test_other_files_are_rejected(content: bytes) -> None:
    with pytest.raises((Corrupt, ForeignData), match="empty|not a kvraft backup"):
        read(content)


def test_missing_file_is_named_in_the_error(tmp_path: Path) -> None:
    with pytest.raises(Corrupt, match=r"none\.backup: No such file"):
        open_state(PosixFiles(), str(tmp_path / "none.backup"))


def test_snapshot_file_can_be_opened_as_a_backup(disk: FakeDisk) -> None:
    disk.make_dir("/snap")
    file = SnapshotFile(disk, "/snap", 0xC1, META, 50, 1)
    for chunk in CHUNKS:
        file.write(chunk)
    file.finish()
    path = "/snap/" + snapshot_name(META)
    state = open_state(disk, path)
    assert state.info == BackupInfo(0xC1, 0, META, None, None, "")
    assert list(state.chunks()) == CHUNKS
    state.close()
    data = disk.contents(path)
    moved = FakeDisk()
    moved.put("/elsewhere", data)
    again = open_state(moved, "/elsewhere")
    assert list(again.chunks()) == CHUNKS
    again.close()


def test_a_header_of_a_later_format_is_rejected() -> None:
    with pytest.raises(Corrupt, match="expected a number"):
        read(encoded(INFO._replace(etcd_index=None)))
