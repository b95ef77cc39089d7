"""Snapshot files: one frozen state each, written atomically, and verified before use.

A file is named `<term>-<index>.snap`, 16 hexadecimal digits each, and is one chain of frames
(record.py): a header (format, cluster, end of the log at that time, metadata), the chunks
unchanged, and a trailer (number and total size of the chunks). `store/snapshot.py` defines chunks.
datadir.py and recover.py ensure that a snapshot counts only once the log has recorded it.

Invariants: a file was complete and durable when it got its final name; a payload is returned only
after its checksum and its position in the chain were verified; memory use is limited to one chunk.

Paper: Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm (Extended)",
section 7.
"""

from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import closing, suppress
from enum import IntEnum
from typing import Final, NamedTuple, cast

import msgpack

from kvraft.core.raft.entry import SnapshotMeta
from kvraft.core.storage.advice import DAMAGED
from kvraft.core.storage.record import HEADER_BYTES, OVERHEAD_BYTES, Framer, Unframer
from kvraft.core.storage.wal import decode_meta, encode_meta, parse_hex_pair, unpack
from kvraft.errors import Corrupt, StorageError
from kvraft.lib import system
from kvraft.lib.files import (
    BROKEN_SUFFIX,
    TEMPORARY_SUFFIX,
    FileReader,
    Files,
    PosixFiles,
    discard,
    disk_error,
    unreadable_error,
    write_all,
)
from kvraft.lib.limits import MAX_SNAPSHOT_CHUNK_BYTES


def read_prefix(files: FileReader, path: str, size: int) -> bytes:
    """Read the first bytes of a file, which identify its format; raises OSError."""
    handle = files.open_read(path)
    try:
        return files.read_at(handle, size, 0)
    finally:
        files.close(handle)


class LastFrame(NamedTuple):
    """The frame after the chunks of a file, with the count and total size of the chunks."""

    kind: int
    payload: bytes
    chunks: int
    total_bytes: int


class FrameReader:
    """Streams the frames of one snapshot or backup file; the header is read on opening.

    Any fault raises Corrupt, with the advice for that kind of file.
    """

    def __init__(self, files: FileReader, path: str, advice: str) -> None:
        self.path = path
        self._files = files
        self._advice = advice
        self._unframer = Unframer()
        try:
            self._handle = files.open_read(path)
        except OSError as error:
            raise unreadable_error(path, error, advice) from error
        try:
            self._read_header()
        except Corrupt:
            self.close()
            raise

    def _read_header(self) -> None:
        """Read the first frame. Raises Corrupt if it is not the header of such a file."""
        raise NotImplementedError

    def close(self) -> None:
        if self._handle >= 0:
            handle, self._handle = self._handle, -1
            self._files.close(handle)

    def next(self) -> tuple[int, bytes]:
        """Read the next frame, and return its kind and payload."""
        offset = self._unframer.offset
        head = self._read(HEADER_BYTES, offset)
        header = self._unframer.header(head)
        if header is None:
            cut_off = len(head) < HEADER_BYTES
            raise self.corrupt("the file is truncated" if cut_off else "bad record header")
        if header.length > MAX_SNAPSHOT_CHUNK_BYTES:
            raise self.corrupt(f"record of {header.length} bytes")
        rest_bytes = OVERHEAD_BYTES - HEADER_BYTES + header.length
        rest = self._read(rest_bytes, offset + HEADER_BYTES)
        payload = self._unframer.accept(header, head, rest)
        if payload is None:
            cut_off = len(rest) < rest_bytes
            raise self.corrupt(
                "the file is truncated" if cut_off else "record with a wrong checksum"
            )
        return header.kind, bytes(payload)

    def payloads(
        self, chunk_kind: int, on_payload: Callable[[bytes], None] | None = None
    ) -> Generator[bytes, None, LastFrame]:
        """Yield the payloads of `chunk_kind`; return the frame after them, which must end the file.

        `on_payload` is called with each payload before it is yielded.
        """
        count = total_bytes = 0
        while True:
            kind, payload = self.next()
            if kind != chunk_kind:
                break
            count += 1
            total_bytes += len(payload)
            if on_payload is not None:
                on_payload(payload)
            yield payload
        if self._read(1, self._unframer.offset):
            raise self.corrupt("unexpected data after the trailer")
        return LastFrame(kind, payload, count, total_bytes)

    def corrupt(self, reason: str) -> Corrupt:
        """Build the error for corruption at the current offset."""
        return Corrupt(self.path, self._unframer.offset, reason, self._advice)

    def _read(self, size: int, offset: int) -> bytes:
        try:
            return self._files.read_at(self._handle, size, offset)
        except OSError as error:
            raise self.corrupt(error.strerror or str(error)) from error


FORMAT: Final = 1
SUFFIX: Final = ".snap"
# Writeback starts after each block of this size, so that the disk works while the next chunks are
# encoded, and the final sync is short. It is a multiple of the page cache's largest unit, so that
# nothing is written twice.
WRITEBACK_BYTES: Final = 8 << 20


class SnapshotFrameKind(IntEnum):
    """The kinds of frame in a snapshot; the numbers differ from those of logs and backups."""

    HEADER = 16
    CHUNK = 17
    TRAILER = 18


class SnapshotName(NamedTuple):
    """The index and term in a snapshot's file name."""

    index: int  # type: ignore[assignment]  # hides tuple.index, which is not used
    term: int

    def file_name(self) -> str:
        return f"{self.term:016x}-{self.index:016x}{SUFFIX}"


def snapshot_name(meta: SnapshotMeta) -> str:
    return SnapshotName(meta.index, meta.term).file_name()


def snapshot_names(names: Iterable[str]) -> list[SnapshotName]:
    """The snapshots among the names of a directory, oldest first."""
    pairs = (parse_hex_pair(name, SUFFIX) for name in names)
    return sorted(SnapshotName(pair[1], pair[0]) for pair in pairs if pair is not None)


def renamed_snapshots(names: list[str]) -> list[SnapshotName]:
    """The snapshots that a directory has only as `.broken`, oldest first.

    They may be intact: etcd and its tools give that suffix to every snapshot that is not etcd's.
    """
    return snapshot_names({name.removesuffix(BROKEN_SUFFIX) for name in names}.difference(names))


class SnapshotFile:
    """A snapshot file being written under its temporary name."""

    __slots__ = (
        "_chunks",
        "_directory",
        "_files",
        "_framer",
        "_handle",
        "_is_finished",
        "_temporary_path",
        "_total_bytes",
        "is_writing",
        "meta",
    )

    def __init__(
        self,
        files: Files,
        directory: str,
        cluster_id: int,
        meta: SnapshotMeta,
        log_end: int,
        number: int,
    ) -> None:
        """`number` keeps the temporary files of two writers of one snapshot apart."""
        self.meta = meta
        self._temporary_path = f"{directory}/{snapshot_name(meta)}.{number}{TEMPORARY_SUFFIX}"
        self._files = files
        self._directory = directory
        self._framer = Framer()
        self._chunks = 0
        self._total_bytes = 0
        self._handle = -1
        self._is_finished = False
        self.is_writing = True  # until the file is durable or discarded
        try:
            self._handle = files.create(self._temporary_path)
        except OSError as error:
            raise disk_error(self._temporary_path, error) from error
        self._append_fields(
            SnapshotFrameKind.HEADER, (FORMAT, cluster_id, log_end, encode_meta(meta))
        )

    @property
    def path(self) -> str:
        return f"{self._directory}/{snapshot_name(self.meta)}"

    def write(self, chunk: bytes) -> None:
        """Append one chunk. Any StorageError has already discarded the file."""
        if len(chunk) > MAX_SNAPSHOT_CHUNK_BYTES:
            raise ValueError(f"snapshot chunk of {len(chunk)} bytes")
        start = self._framer.offset // WRITEBACK_BYTES * WRITEBACK_BYTES
        self._append(SnapshotFrameKind.CHUNK, chunk)
        if self._framer.offset >= start + WRITEBACK_BYTES and isinstance(self._files, PosixFiles):
            system.start_writeback(self._handle, start, WRITEBACK_BYTES)
        self._chunks += 1
        self._total_bytes += len(chunk)

    def finish(self) -> None:
        """Make the file complete and durable under its name."""
        self._append_fields(SnapshotFrameKind.TRAILER, (self._chunks, self._total_bytes))
        handle, self._handle = self._handle, -1
        try:
            self._files.sync(handle)
            self._files.rename(self._temporary_path, self.path)
            self._files.sync_dir(self._directory)
            self._files.close(handle)
            self._is_finished = True
        except OSError as error:
            discard(self._files, handle, self._temporary_path)
            raise disk_error(self.path, error) from error
        finally:
            self.is_writing = False

    def follow(self) -> Iterator[bytes]:
        """Yield the chunks of an open file as they are written, and b"" while there is no new one.

        The first step opens the file, so it must run in the thread that renames it. The last chunk
        is followed by b"" until the file is durable. Raises StorageError as soon as the writer has
        failed, so that the file takes no more space on a full disk.
        """
        with closing(SnapshotReader(self._files, self._temporary_path)) as reader:
            chunks, count = reader.chunks(), 0
            while self.is_writing:
                if count == self._chunks:
                    yield b""
                else:
                    count += 1
                    yield next(chunks)
            if not self._is_finished:
                raise StorageError(f"{self.path} could not be saved")
            yield from chunks

    def abort(self) -> None:
        """Remove the unfinished file; harmless if it is finished or gone."""
        self.is_writing = False
        if self._handle >= 0:
            handle, self._handle = self._handle, -1
            discard(self._files, handle, self._temporary_path)

    def _append_fields(self, kind: int, fields: tuple[object, ...]) -> None:
        self._append(kind, cast(bytes, msgpack.packb(fields)))

    def _append(self, kind: int, payload: bytes) -> None:
        if self._handle < 0:
            raise ValueError(f"{self.path} is no longer being written")
        try:
            write_all(self._files, self._handle, self._framer.frame(kind, self._chunks, payload))
        except OSError as error:
            self.abort()
            raise disk_error(self.path, error) from error


class SnapshotHeader(NamedTuple):
    cluster_id: int
    meta: SnapshotMeta
    # `log_end` is the last index of the writing member's log when the file was created. If it is
    # less than `meta.index`, the snapshot was received from a leader.
    log_end: int


class SnapshotReader(FrameReader):
    """One snapshot file, frame by frame."""

    header: SnapshotHeader

    def __init__(self, files: FileReader, path: str) -> None:
        super().__init__(files, path, DAMAGED)

    def chunks(self) -> Iterator[bytes]:
        """Yield the chunks in order; raises Corrupt unless a matching trailer ends the file."""
        end = yield from self.payloads(SnapshotFrameKind.CHUNK)
        expected = [end.chunks, end.total_bytes]
        if end.kind != SnapshotFrameKind.TRAILER or unpack(end.payload) != expected:
            raise self.corrupt("the trailer does not match the chunks")

    def _read_header(self) -> None:
        kind, payload = self.next()
        try:
            version, cluster, log_end, fields = unpack(payload)
            meta = decode_meta(fields)
        except (TypeError, ValueError) as error:
            raise self.corrupt(f"invalid header: {error}") from error
        if (kind, version) != (SnapshotFrameKind.HEADER, FORMAT):
            raise self.corrupt("unsupported snapshot format")
        if type(cluster) is not int or type(log_end) is not int:
            raise self.corrupt("header field of the wrong type")
        self.header = SnapshotHeader(cluster, meta, log_end)


def _open(files: Files, path: str) -> SnapshotReader:
    """Open a snapshot, also if another program has renamed it; see `renamed_snapshots`."""
    with suppress(OSError):
        if not files.exists(path) and files.exists(path + BROKEN_SUFFIX):
            path += BROKEN_SUFFIX
    return SnapshotReader(files, path)


def read_chunks(
    files: Files, directory: str, cluster_id: int, meta: SnapshotMeta
) -> Iterator[bytes]:
    """Yield the chunks of a snapshot, each verified first.

    May raise Corrupt after some chunks: the caller must then discard what it built from them.
    """
    path = f"{directory}/{snapshot_name(meta)}"
    with closing(_open(files, path)) as reader:
        if reader.header.cluster_id != cluster_id:
            raise Corrupt(path, 0, "snapshot of another cluster", DAMAGED)
        if reader.header.meta != meta:
            raise Corrupt(path, 0, "the metadata does not match the log", DAMAGED)
        yield from reader.chunks()


def verify(files: Files, directory: str, cluster_id: int, meta: SnapshotMeta) -> None:
    """Read a whole snapshot file; raises Corrupt unless it is intact and matches `meta`."""
    for _ in read_chunks(files, directory, cluster_id, meta):
        pass


def verify_named(files: Files, directory: str, cluster_id: int, name: SnapshotName) -> None:
    """Read a whole snapshot file; raises Corrupt unless it is intact and matches its name."""
    path = f"{directory}/{name.file_name()}"
    with closing(_open(files, path)) as reader:
        meta = reader.header.meta
    if name != (meta.index, meta.term):
        raise Corrupt(path, 0, "the snapshot's index or term does not match its file name", DAMAGED)
    verify(files, directory, cluster_id, meta)


def is_local_snapshot(files: Files, directory: str, cluster_id: int, name: SnapshotName) -> bool:
    """True if the snapshot is local, not received. False also if its header is unreadable."""
    try:
        reader = _open(files, f"{directory}/{name.file_name()}")
    except Corrupt:
        return False
    reader.close()
    return reader.header.cluster_id == cluster_id and reader.header.log_end >= name.index
