"""The backup format: one state of a cluster, as a file that any machine can verify.

Like a snapshot file, a backup is one chain of frames (record.py):

    HEADER   format, cluster, member that made it, snapshot (index, term, voters, learners), etcd
             index, creation time in seconds since 1970, program that made it
    CHUNK    the chunks of a snapshot, exactly as a member keeps them
    END      number of chunks, their total size, their SHA-256

A member streams a backup while encoding it, and never holds all of it. Only END shows that a backup
is complete, so readers detect a truncated download. The SHA-256 is the digest on which two members
with the same state agree.

`open_state` also reads a member's snapshot files, which lack only the sums of END.
`store/snapshot.py` defines the chunks.
"""

import hashlib
import re
from collections.abc import Iterator
from enum import IntEnum
from typing import Final, NamedTuple, Protocol, cast

import msgpack

from kvraft.core.raft.entry import SnapshotMeta
from kvraft.core.storage import snapshots
from kvraft.core.storage.record import MAGIC, Framer
from kvraft.core.storage.snapshots import FrameReader
from kvraft.core.storage.wal import decode_meta, encode_meta, unpack
from kvraft.errors import Corrupt, ForeignData
from kvraft.lib.files import FileReader, unreadable_error

FORMAT: Final = 1
SUFFIX: Final = ".backup"
_ADVICE: Final = "download the backup again, or use an older one"
UNSUPPORTED: Final = "unsupported backup format; use the kvraft version that wrote it"
_TAG_BYTES: Final = len(MAGIC) + 1
_COMPRESSORS: Final = {
    b"\x1f\x8b": "gzip",
    b"\xfd7zXZ": "xz",
    b"\x28\xb5\x2f\xfd": "zstd",
    b"BZh": "bzip2",
    b"\x04\x22\x4d\x18": "lz4",
    b"PK\x03\x04": "zip",
}
# The start of etcd's .snap file (a checksum, two lengths, the v2 store), or of its .wal file.
_ETCD_FILE: Final = re.compile(
    rb'(?s)\x08.{1,5}\x12.{1,5}\x0a.{1,5}\{"Root"|.\0{6}[\0\x80-\x87]\x08\x04\x10'
)
# This many bytes at the start of a file are enough to recognize all of the formats above.
_PREFIX_BYTES: Final = 32


class BackupFrameKind(IntEnum):
    """The kinds of frame in a backup; the numbers differ from those of logs and snapshots."""

    HEADER = 32
    CHUNK = 33
    END = 34


class BackupInfo(NamedTuple):
    cluster_id: int
    # `member_id` identifies the member that made the backup. It is 0 if that is unknown, as in a
    # snapshot file.
    member_id: int
    meta: SnapshotMeta
    etcd_index: int | None  # None in a snapshot file
    created_unix_s: int | None  # None in a snapshot file
    program: str


def encode_info(info: BackupInfo) -> bytes:
    """Encode the fields of a backup's header."""
    cluster, member, meta, etcd_index, created, program = info
    return _pack((FORMAT, cluster, member, encode_meta(meta), etcd_index, created, program))


def decode_info(payload: bytes) -> BackupInfo:
    """Decode the fields of a backup's header. Raises ValueError."""
    try:
        version, cluster, member, fields, etcd_index, created, program = unpack(payload)
        meta = decode_meta(fields)
    except (TypeError, ValueError) as error:
        raise ValueError(f"invalid header: {error}") from error
    if version != FORMAT:
        raise ValueError(UNSUPPORTED)
    for number in (cluster, member, etcd_index, created):
        if type(number) is not int or number < 0:
            raise ValueError(f"invalid header: expected a number, got {number!r}")
    numbers = cast("list[int]", [cluster, member, etcd_index, created])
    return BackupInfo(numbers[0], numbers[1], meta, numbers[2], numbers[3], str(program))


class BackupEncoder:
    """Encodes one backup, front to back."""

    __slots__ = ("_chunks", "_digest", "_framer", "_total_bytes", "info")

    def __init__(self, info: BackupInfo) -> None:
        self.info = info
        self._framer = Framer()
        self._digest = hashlib.sha256()
        self._chunks = 0
        self._total_bytes = 0

    def head(self) -> bytes:
        return self._framer.frame(BackupFrameKind.HEADER, 0, encode_info(self.info))

    def chunk(self, chunk: bytes) -> bytes:
        self._digest.update(chunk)
        self._chunks += 1
        self._total_bytes += len(chunk)
        return self._framer.frame(BackupFrameKind.CHUNK, self._chunks, chunk)

    def end(self) -> bytes:
        """Encode the trailer; a backup without it is incomplete."""
        fields = (self._chunks, self._total_bytes, self._digest.digest())
        return self._framer.frame(BackupFrameKind.END, self._chunks, _pack(fields))


class SavedState(Protocol):
    """A backup or a snapshot file, open for reading."""

    info: BackupInfo

    def chunks(self) -> Iterator[bytes]:
        """Yield the chunks, each verified first.

        May raise Corrupt after some chunks: the caller must then discard what it built from them.
        """

    def close(self) -> None: ...


class BackupReader(FrameReader):
    """One backup; a `SavedState`."""

    info: BackupInfo

    def __init__(self, files: FileReader, path: str) -> None:
        super().__init__(files, path, _ADVICE)

    def chunks(self) -> Iterator[bytes]:
        digest = hashlib.sha256()
        end = yield from self.payloads(BackupFrameKind.CHUNK, digest.update)
        expected = [end.chunks, end.total_bytes, digest.digest()]
        if end.kind != BackupFrameKind.END or unpack(end.payload) != expected:
            raise self.corrupt("the trailer does not match the chunks")

    def _read_header(self) -> None:
        kind, payload = self.next()
        try:
            self.info = decode_info(payload)
        except ValueError as error:
            raise self.corrupt(str(error)) from error
        if kind != BackupFrameKind.HEADER:
            raise self.corrupt(UNSUPPORTED)


class _SnapshotState(snapshots.SnapshotReader):
    """A snapshot file of a member's data directory as a saved state."""

    def __init__(self, files: FileReader, path: str) -> None:
        super().__init__(files, path)
        self.info = BackupInfo(self.header.cluster_id, 0, self.header.meta, None, None, "")


def open_state(files: FileReader, path: str) -> SavedState:
    """Open a backup or a snapshot file. Raises Corrupt, or ForeignData for anything else."""
    try:
        prefix = snapshots.read_prefix(files, path, _PREFIX_BYTES)
    except OSError as error:
        raise unreadable_error(
            path, error, "specify the path of a backup file (not a pipe)"
        ) from error
    tag = prefix[:_TAG_BYTES]
    if len(tag) == _TAG_BYTES and tag.startswith(MAGIC):
        if tag[-1] == snapshots.SnapshotFrameKind.HEADER:
            return _SnapshotState(files, path)
        return BackupReader(files, path)
    if not tag:
        raise Corrupt(path, 0, "the file is empty", _ADVICE)
    for magic, program in _COMPRESSORS.items():
        if prefix.startswith(magic):
            raise ForeignData(
                f"{path} is not a kvraft backup: it is compressed with {program}; decompress it"
            )
    if _ETCD_FILE.match(prefix):
        raise ForeignData(
            f"{path} is a file of etcd that has only a part of its data; specify etcd's data"
            " directory, which contains member/snap and member/wal"
        )
    raise ForeignData(f"{path} is not a kvraft backup or snapshot")


def _pack(fields: tuple[object, ...]) -> bytes:
    return cast(bytes, msgpack.packb(fields))
