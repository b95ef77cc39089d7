"""Reads the files of etcd 2.0 to 3.6: the snapshots of its v2 data, and its write-ahead log.

`etcd_import.py` interprets their content. Invariants: nothing is opened for writing; every record
and snapshot that is returned has a correct checksum; corruption raises Corrupt.
"""

import fcntl
import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Annotated, BinaryIO, Final, NamedTuple

import google_crc32c

from kvraft.core.storage.record import MAGIC
from kvraft.errors import Corrupt, ForeignData
from kvraft.lib import protobuf
from kvraft.lib.protobuf import DecodeError, Field, Message

ADVICE: Final = "nothing was changed; use the data directory of another etcd member, or a copy"
# The limit on fields in a message that `decode` reads. The largest, a v2 request, has 17 fields.
_MAX_FIELDS: Final = 1000

_SECTOR_BYTES: Final = 512
_IDENTITY, _ENTRY, _STATE, _CHECKSUM, _MARK = range(1, 6)
# The start of a record, up to the length of its data.
_RECORD_HEAD: Final = re.compile(rb"(?s)\x08.\x10[\x80-\xff]{0,4}.\x1a([\x80-\xff]{0,4}.)")
# The end of a frame's length, and the type of its record, if that is an entry or a state.
_FRAME_KIND: Final = re.compile(rb"\x08(?<=\0\0\0[\0\x80-\x87]\x08)([\2\3])\x10")
_crc32c: Final[Callable[[int, bytes], int]] = google_crc32c.extend

type Progress = Callable[[str], None]
Uint64 = Annotated[int, Field(unsigned=True)]


class Entry(NamedTuple):
    kind: int = 0
    term: int = 0
    raft_index: int = 0
    data: bytes = b""


class Mark(NamedTuple):
    """The position of a snapshot in the log."""

    raft_index: int = 0
    term: int = 0


class Identity(NamedTuple):
    member_id: Uint64 = 0
    cluster_id: Uint64 = 0


class _Record(NamedTuple):
    kind: int = 0
    checksum: int = 0
    data: bytes = b""


class _State(NamedTuple):
    commit: Annotated[int, Field(number=3)] = 0
    term: Annotated[int, Field(number=1)] = 0
    vote: Annotated[int, Field(number=2)] = 0
    data: Annotated[bytes, Field(number=4)] = b""  # only an entry has this field


class _SnapshotFile(NamedTuple):
    checksum: int = 0
    data: bytes = b""


class _SnapshotMeta(NamedTuple):
    raft_index: Annotated[int, Field(number=2)] = 0
    term: Annotated[int, Field(number=3)] = 0


class _Snapshot(NamedTuple):
    document: bytes = b""
    meta: _SnapshotMeta | None = None


@dataclass
class Log:
    """A snapshot, and the entries that follow it."""

    start: Mark
    last_file: Path
    # `snapshot` is a JSON document. It is empty if the log starts at index 0.
    snapshot: bytes = b""
    entries: list[Entry] = field(default_factory=list)
    commit: int = 0
    identity: Identity | None = None
    has_mark: bool = False
    is_backup: bool = False
    is_in_use: bool = False  # by a running etcd
    # `end_offset` is where the last valid record in `last_file` ends.
    end_offset: int = 0
    # `gap` is a warning if the log, the snapshots and the database do not fit together.
    gap: str = ""
    notes: list[str] = field(default_factory=list)
    # `problems` describes the corrupt snapshot files that were skipped.
    problems: list[str] = field(default_factory=list)

    @property
    def last(self) -> Entry | Mark:
        return self.entries[-1] if self.entries else self.start


def decode[M: Message](message: type[M], data: bytes) -> M:
    return protobuf.decode(message, data, _MAX_FIELDS)


def member_directory(data_dir: str) -> Path:
    """Return the parent of `snap` and `wal`, which is the data directory itself before 2.0.2."""
    return member if (member := Path(data_dir, "member")).is_dir() else Path(data_dir)


def read_log(member: Path, separate_wal_dir: str | None, progress: Progress) -> Log:
    """Read the newest usable snapshot and the log after it. Raises Corrupt or ForeignData."""
    wal_dir = Path(separate_wal_dir or member / "wal")
    segments = _numbered_files(wal_dir, "wal")
    if not segments:
        raise ForeignData(
            f"there is no log in {wal_dir}; specify the data directory of a member (not a proxy) of"
            " etcd 2.0 to 3.6. If it ran with --wal-dir, pass that directory to kvraft restore as"
            " --source-wal-dir, or to kvraft verify as --wal-dir"
        )
    with segments[0][2].open("rb") as file:
        if file.read(len(MAGIC)) == MAGIC:
            raise ForeignData(
                f"{wal_dir} was written by kvraft, not etcd; save its data directory with kvraft"
                " backup --data-dir DIR --out FILE, and restore that file"
            )
    problems: list[str] = []
    skipped: dict[Path, Mark] = {}
    for path, start, document in _snapshots(member / "snap", problems):
        reaching = [at for at, (_, index, _) in enumerate(segments) if index <= start.raft_index]
        if not reaching:
            break
        log = Log(start, segments[-1][2], document, problems=problems)
        _read_segments(log, segments[reaching[-1] :], progress)
        if not document or (log.has_mark and start.raft_index <= log.commit):
            _check_complete(log)
            _check_skipped(log, skipped)
            return log
        skipped[path] = start
    reason = "; ".join([*problems, "no intact snapshot reaches the start of this log file"])
    raise Corrupt(str(segments[0][2]), 0, reason, ADVICE)


def _numbered_files(directory: Path, suffix: str) -> list[tuple[int, int, Path]]:
    pattern = re.compile(rf"([0-9a-f]{{16}})-([0-9a-f]{{16}})\.{suffix}")
    paths = sorted(directory.iterdir()) if directory.is_dir() else []
    return [(int(m[1], 16), int(m[2], 16), p) for p in paths if (m := pattern.fullmatch(p.name))]


def _snapshots(directory: Path, problems: list[str]) -> Iterator[tuple[Path, Mark, bytes]]:
    """Yield the intact snapshots, newest first, and then the empty state at index 0."""
    for _, _, path in reversed(_numbered_files(directory, "snap")):
        try:
            checksum, data = decode(_SnapshotFile, path.read_bytes())
            if _crc32c(0, data) != checksum:
                raise DecodeError("checksum mismatch")
            document, meta = decode(_Snapshot, data)
            if meta is None or not document:
                raise DecodeError("the snapshot is empty")
        except DecodeError as error:
            problems.append(f"{path}: {error}")
        else:
            yield path, Mark(*meta), document
    yield directory, Mark(), b""


def _read_segments(log: Log, segments: list[tuple[int, int, Path]], progress: Progress) -> None:
    checksum: int | None = None
    states = 0
    entries = log.entries
    for expected, (sequence, _, path) in enumerate(segments, segments[0][0]):
        if sequence != expected:
            raise Corrupt(str(path), 0, f"the log file {expected:016x}-*.wal is missing", ADVICE)
        progress(f"reading {path.name}")
        for position, (offset, record) in enumerate(_records(log, path, checksum)):
            kind, checksum, data = record
            try:
                # No checksum covers a record's type, so its position and content must confirm it.
                if (kind == _IDENTITY) != (position == 1):
                    raise DecodeError(f"a record of type {kind} cannot be at this position")
                if kind == _ENTRY:
                    entry = decode(Entry, data)
                    if entry.kind and not entry.data:
                        raise DecodeError("a state record has the type of an entry")
                    # The entries of a deposed leader stay in the file, before their replacements.
                    while entries and entries[-1].raft_index >= entry.raft_index:
                        entries.pop()
                    # A received snapshot also replaces later entries of older terms.
                    if entry.raft_index > log.start.raft_index and entry.term >= log.start.term:
                        entries.append(entry)
                elif kind == _STATE:
                    state = decode(_State, data)
                    if state.data or (state.vote and not state.term):
                        raise DecodeError("an entry has the type of a state record")
                    log.commit = state.commit
                    states += 1
                elif kind == _MARK:
                    log.has_mark |= decode(Mark, data) == log.start
                elif kind == _IDENTITY:
                    log.identity = decode(Identity, data)
                elif kind != _CHECKSUM:
                    raise DecodeError(f"unknown record type {kind}")
            except DecodeError as error:
                raise Corrupt(str(path), offset, str(error), ADVICE) from None
            log.is_backup = kind == _MARK and states == 1 and not sequence


def _records(log: Log, path: Path, checksum: int | None) -> Iterator[tuple[int, _Record]]:
    """Yield offsets and records. `checksum` is that of the previous file, if it was read."""
    with path.open("rb") as file:
        content = file.read()
        is_in_use = path == log.last_file and _is_locked(file)
    if is_in_use:
        log.is_in_use = True
        log.notes.append("etcd is still running; its later writes are not included")
    offset, size = 0, len(content.rstrip(b"\0"))  # etcd 3 preallocates the file
    # Only etcd 3 aligns its records to 8 bytes. `is_aligned` thus identifies a file of etcd 3,
    # whose last log file should end with preallocated space.
    is_aligned = True
    while offset < max(size, 1):
        start = offset + 8
        word = int.from_bytes(content[offset:start], "little")
        end = start + (word & (1 << 56) - 1)
        padded = end + (word >> 56 & 7 if word >> 63 else 0)
        try:
            if not word or padded > len(content):
                raise DecodeError("incomplete record")
            record = _verified(content[start:end], checksum)
        except DecodeError as error:
            is_torn = path == log.last_file and _is_torn(content, start, end, padded, checksum)
            # A running etcd may have been writing this record, and later ones, during the read.
            # A corrupt record is the same in a second read.
            frame = slice(offset, padded)
            if is_in_use and offset and (is_torn or path.read_bytes()[frame] != content[frame]):
                return
            if not is_torn:
                raise Corrupt(str(path), offset, str(error), ADVICE) from None
            log.notes.append(
                f"{path} ends with an incomplete write at byte {offset}, which is normal after a"
                f" crash; ignored {size - offset} bytes"
            )
            break
        yield offset, record
        offset, checksum = padded, record.checksum
        log.end_offset = offset
        is_aligned &= not offset % 8
    if is_aligned and path == log.last_file and len(content) < max(offset, size) + 8:
        log.notes.append(
            f"{path} ends at byte {len(content)}, without the free space that etcd preallocates:"
            " the log may be cut off, and later writes missing. Compare it with the original"
        )


def _verified(data: bytes, checksum: int | None) -> _Record:
    record = decode(_Record, data)
    if record.kind == _CHECKSUM:
        if checksum not in (None, record.checksum):
            raise DecodeError("checksum mismatch with the end of the previous log file")
    elif _crc32c(checksum or 0, record.data) != record.checksum:
        raise DecodeError("checksum mismatch")
    return record


def _is_torn(content: bytes, start: int, end: int, padded: int, checksum: int | None) -> bool:
    """True if an invalid record is cut off by the end of the file, or has an unwritten sector."""
    # Without a previous checksum, this is the first record of a file. It cannot be torn, because
    # etcd syncs it before it renames the file into place.
    if checksum is None:
        return False
    # Entries are synced with the state after them. If more follow, this record was durable once.
    if re.search(b"\2\3+\2", b"".join(_FRAME_KIND.findall(content, start))):
        return False
    # No checksum covers the frame's length. If the record is intact, that length is corrupt.
    if head := _RECORD_HEAD.match(content, start):
        own_end = head.end() + sum((byte & 0x7F) << 7 * at for at, byte in enumerate(head[1]))
        try:
            if own_end != end and _verified(content[start:own_end], checksum).data:
                return False
        except DecodeError:
            pass
    sectors = range(start - start % _SECTOR_BYTES, padded, _SECTOR_BYTES)
    pieces = (content[max(at, start) : min(at + _SECTOR_BYTES, padded)] for at in sectors)
    return start == end or padded > len(content) or not all(map(any, pieces))


def _is_locked(file: BinaryIO) -> bool:
    try:
        # etcd locks its last log file with one of these two calls, depending on its version.
        for lock in (fcntl.flock, fcntl.lockf):
            lock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except OSError as error:
        # These two errors mean that etcd holds the lock. Other errors, for example from a file
        # system without locks, count as not locked.
        return isinstance(error, BlockingIOError | PermissionError)
    return False


def _check_complete(log: Log) -> None:
    missing = log.start.raft_index + 1
    for entry in log.entries:
        if entry.raft_index != missing:
            break
        missing += 1
    if missing <= max(1, log.commit, log.entries[-1].raft_index if log.entries else 0):
        reason = "; ".join([f"log entry {missing} is missing", *log.problems])
        raise Corrupt(str(log.last_file.parent), 0, reason, ADVICE)


def _check_skipped(log: Log, skipped: dict[Path, Mark]) -> None:
    """A crash can leave one snapshot that the member never adopted, but not several."""
    end = log.last.raft_index
    if len(skipped) > 1:
        reason = (
            f"the log ends at entry {end} without recording the intact snapshots"
            f" {', '.join(map(str, skipped))}; it is cut off, or belongs to another member"
        )
        raise Corrupt(str(log.last_file), log.end_offset, reason, ADVICE)
    for path, mark in skipped.items():
        if mark.raft_index > end:
            log.gap = (
                f"the log ends at entry {end}, but {path} reaches entry {mark.raft_index}: this"
                " member is behind, or its log is cut off. The later changes to keys, users and"
                " auth are missing; use the data directory of another etcd member"
            )
