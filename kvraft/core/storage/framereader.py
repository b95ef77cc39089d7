"""Files of frames, read from front to back without holding them as a whole: snapshots and backups.

Invariants: a payload is given only after its own checksum and its place in the chain were checked;
memory is bounded by one frame.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from typing import NamedTuple

from kvraft.core.storage.record import HEADER_BYTES, OVERHEAD_BYTES, Unframer
from kvraft.errors import Corrupt
from kvraft.lib.files import FileReader, unreadable
from kvraft.lib.limits import MAX_SNAPSHOT_CHUNK_BYTES


class LastFrame(NamedTuple):
    """The frame after the chunks of a file, and the sums of the chunks."""

    kind: int
    payload: bytes
    chunks: int
    total_bytes: int


class FrameReader:
    """One open file, whose header is read at once.

    Raises Corrupt, with the advice for files of its kind, for any fault.
    """

    def __init__(self, files: FileReader, path: str, advice: str) -> None:
        self.path = path
        self._files = files
        self._advice = advice
        self._unframer = Unframer()
        try:
            self._handle = files.open_read(path)
        except OSError as error:
            raise unreadable(path, error, advice) from error
        try:
            self._read_header()
        except Corrupt:
            self.close()
            raise

    def _read_header(self) -> None:
        """Take the first frame. Raises Corrupt if it is not the header of such a file."""
        raise NotImplementedError

    def close(self) -> None:
        if self._handle >= 0:
            handle, self._handle = self._handle, -1
            self._files.close(handle)

    def next(self) -> tuple[int, bytes]:
        """Kind and payload of the next frame."""
        offset = self._unframer.offset
        head = self._read(HEADER_BYTES, offset)
        header = self._unframer.header(head)
        if header is None:
            cut_off = len(head) < HEADER_BYTES
            raise self.corrupt("the file is cut off" if cut_off else "bad record header")
        if header.length > MAX_SNAPSHOT_CHUNK_BYTES:
            raise self.corrupt(f"record of {header.length} bytes")
        rest_bytes = OVERHEAD_BYTES - HEADER_BYTES + header.length
        rest = self._read(rest_bytes, offset + HEADER_BYTES)
        payload = self._unframer.accept(header, head, rest)
        if payload is None:
            cut_off = len(rest) < rest_bytes
            raise self.corrupt("the file is cut off" if cut_off else "record with a wrong checksum")
        return header.kind, payload

    def payloads(
        self, chunk_kind: int, seen: Callable[[bytes], None] | None = None
    ) -> Generator[bytes, None, LastFrame]:
        """The payloads of this kind; returns the frame that ends them, the last one of the file.

        Each payload is shown to `seen` before it is given.
        """
        count = total_bytes = 0
        while True:
            kind, payload = self.next()
            if kind != chunk_kind:
                break
            count += 1
            total_bytes += len(payload)
            if seen is not None:
                seen(payload)
            yield payload
        if self._read(1, self._unframer.offset):
            raise self.corrupt("bytes behind the end")
        return LastFrame(kind, payload, count, total_bytes)

    def corrupt(self, reason: str) -> Corrupt:
        """The error for a file that is wrong at the present offset."""
        return Corrupt(self.path, self._unframer.offset, reason, self._advice)

    def _read(self, size: int, offset: int) -> bytes:
        try:
            return self._files.read_at(self._handle, size, offset)
        except OSError as error:
            raise self.corrupt(error.strerror or str(error)) from error
