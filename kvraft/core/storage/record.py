"""The framing of records in files, and the classification of an incomplete last one. No I/O.

Logs, snapshots and backups are such files: a sequence of frames, nothing else.

    tag      3 bytes "kvR", 1 byte kind
    length   u32, of the payload
    position u64, the record's index in the log (or count in the snapshot)
    crc      u32, CRC-32 of the payload
    chain    u32, CRC-32 over the 20 bytes above, continued from the frame before (first: from 0)
    check    u32, CRC-32 over the same 20 bytes, started from seed + offset of the frame
    payload
    mark     1 byte, never zero                                       (integers little endian)

`chain` proves that no frame is missing or swapped. `check` validates one header on its own,
wherever reading starts, and only at its own offset: its start value is the chain after the file's
first frame plus the offset. So a header found after a corrupt region certainly belongs to this
file, and is not a copy of log bytes that a user has stored as a value.

Classification of the end (`Tail`), assuming that at most one frame was being written when the
machine stopped, that a lost block reads as zeros, and that everything before that frame was synced:

    CLEAN    the file ends where a frame ends
    ZEROS    only zeros follow: preallocated space, or contents that never arrived
    TORN     the last frame is short, has a zero block, or is not a frame of this file (a repeated
             tail, garbage): truncating it loses nothing that was acknowledged
    DAMAGED  anything else: a whole frame follows (its header is enough, as frames are synced one
             by one), or the last frame is complete but wrong; truncating could lose data

A complete last frame with a changed byte is corruption, not a torn write: none of its blocks is
missing. For the payload that is seen at once; for the header, by trying whether changing one byte
makes it valid. The mark ensures that the last block of a frame is never all zeros. Only corruption
in a last frame whose payload holds a whole block of zeros remains undecidable.
"""

from collections.abc import Iterator
from enum import Enum
from struct import Struct
from typing import Final, NamedTuple

from zlib_ng.zlib_ng import crc32

# `_HEAD` is the part of a header that `chain` and `check` cover: tag, length, position and crc.
_HEAD: Final = Struct("<IIQI")
_CHECKSUMS: Final = Struct("<II")  # chain, check
_HEADER: Final = Struct("<IIQIII")
MAGIC: Final = b"kvR"
_END_MARK: Final = b"\xa5"
_TAG: Final = int.from_bytes(MAGIC, "little")
_TAG_MASK: Final = 0x00FF_FFFF
_U32: Final = 0xFFFF_FFFF

HEAD_BYTES: Final = _HEAD.size
HEADER_BYTES: Final = _HEADER.size
OVERHEAD_BYTES: Final = HEADER_BYTES + len(_END_MARK)
# Recovery assumes that after a crash, each disk block of this size is either written or lost as a
# whole.
BLOCK_BYTES: Final = 512
# A payload shorter than this is copied, because a memoryview itself takes about 200 bytes.
_VIEW_BYTES: Final = 256

type Payload = bytes | memoryview

_pack_head = _HEAD.pack
_pack_checksums = _CHECKSUMS.pack


class Tail(Enum):
    """The classification of the end of a file."""

    CLEAN = "clean"
    ZEROS = "zeros"
    TORN = "torn"
    DAMAGED = "damaged"


class Record(NamedTuple):
    """One valid frame."""

    kind: int
    position: int
    offset: int
    # If `payload` is a memoryview, it keeps the read buffer in memory, which may be the whole file.
    payload: Payload


class FrameHeader(NamedTuple):
    """A header that has passed its own check."""

    kind: int
    length: int
    position: int
    crc: int
    chain: int


class Scan(NamedTuple):
    """The valid frames from the start of a file, and the classification of the rest."""

    records: list[Record]
    end: int  # offset after the last valid frame
    chain: int  # chain value at `end`
    seed: int
    tail: Tail
    # `reason` describes why the frame at `end` is invalid. It is empty if the tail is CLEAN.
    reason: str
    # `torn_position` is the position field of the invalid frame at `end`, or None if unknown.
    torn_position: int | None


class Framer:
    """Encodes the frames of one file in order. The file's owner may reset `chain` and `offset`
    after a failed write.
    """

    __slots__ = ("chain", "offset", "seed")

    def __init__(self, seed: int = 0, chain: int = 0, offset: int = 0) -> None:
        self.seed = seed
        self.chain = chain
        self.offset = offset

    def frame(self, kind: int, position: int, payload: bytes) -> bytes:
        """Encode the next frame, to be appended in one write."""
        head = _pack_head(_TAG | kind << 24, len(payload), position, crc32(payload))
        offset = self.offset
        chain = crc32(head, self.chain)
        check = crc32(head, (self.seed + offset) & _U32)
        if offset == 0:
            self.seed = chain
        self.chain = chain
        self.offset = offset + OVERHEAD_BYTES + len(payload)
        return b"".join((head, _pack_checksums(chain, check), payload, _END_MARK))


class Unframer:
    """Checks the frames of one file in order, for readers that do not hold all of it."""

    __slots__ = ("chain", "offset", "seed")

    def __init__(self) -> None:
        self.seed = 0
        self.chain = 0
        self.offset = 0

    def header(self, data: bytes) -> FrameHeader | None:
        """Decode a frame header; None unless it is valid at the current offset."""
        return _header_at(memoryview(data), 0, self.seed + self.offset)

    def accept(self, header: FrameHeader, head: bytes, rest: Payload) -> Payload | None:
        """Verify `rest` (payload and mark) and the chain; return the payload, None if invalid."""
        payload = rest[: header.length]
        chain = crc32(head[:HEAD_BYTES], self.chain)
        if (
            len(rest) != header.length + len(_END_MARK)
            or rest[-1] != _END_MARK[0]
            or crc32(payload) != header.crc
            or chain != header.chain
        ):
            return None
        if self.offset == 0:
            self.seed = chain
        self.chain = chain
        self.offset += OVERHEAD_BYTES + header.length
        return payload

    def records(self, data: bytes, max_payload_bytes: int) -> Iterator[Record]:
        """Yield the whole, valid frames at the start of `data`, which was read at `offset`."""
        view, origin = memoryview(data), self.offset
        while True:
            at = self.offset - origin
            header = _header_at(view, at, self.seed + self.offset)
            if header is None or header.length > max_payload_bytes:
                return
            start, stop = at + HEADER_BYTES, at + OVERHEAD_BYTES + header.length
            rest: Payload = data[start:stop] if header.length < _VIEW_BYTES else view[start:stop]
            payload = self.accept(header, data[at : at + HEAD_BYTES], rest)
            if payload is None:
                return
            yield Record(header.kind, header.position, origin + at, payload)


def scan(data: bytes, max_payload_bytes: int) -> Scan:
    """Read all frames of a whole file."""
    unframer = Unframer()
    records = list(unframer.records(data, max_payload_bytes))
    end = unframer.offset
    if end == len(data):
        tail, reason, torn_position = Tail.CLEAN, "", None
    else:
        tail, reason, torn_position = _classify_tail(data, end, unframer.seed, max_payload_bytes)
    return Scan(records, end, unframer.chain, unframer.seed, tail, reason, torn_position)


def _header_at(view: memoryview, offset: int, check_start: int) -> FrameHeader | None:
    if len(view) - offset < HEADER_BYTES:
        return None
    tag, length, position, crc, chain, check = _HEADER.unpack_from(view, offset)
    if tag & _TAG_MASK != _TAG:
        return None
    if crc32(view[offset : offset + HEAD_BYTES], check_start & _U32) != check:
        return None
    return FrameHeader(tag >> 24, length, position, crc, chain)


def _classify_tail(
    data: bytes, offset: int, seed: int, max_payload_bytes: int
) -> tuple[Tail, str, int | None]:
    """Classify the rest of a file that has no valid frame at `offset`."""
    # No frame ends with a zero byte, so trailing zeros are not part of a complete frame.
    written = len(data.rstrip(b"\0"))
    if written <= offset:
        return Tail.ZEROS, "only zeros follow", None
    view = memoryview(data)
    next_header_offset = _next_header(data, view, offset + 1, seed)
    if next_header_offset is not None:
        return (
            Tail.DAMAGED,
            f"invalid record, followed by a valid one at byte {next_header_offset}",
            None,
        )
    header = _header_at(view, offset, seed + offset)
    if header is None:
        if _has_zero_block(data, offset, written):
            return Tail.TORN, "record with an unwritten block", None
        header_end = min(written, offset + HEADER_BYTES)
        if _has_one_wrong_byte(bytes(view[offset:header_end]), seed + offset):
            return Tail.DAMAGED, "record header with a corrupt byte", None
        return Tail.TORN, "incomplete record", None
    if header.length > max_payload_bytes:
        return Tail.DAMAGED, f"record of {header.length} bytes exceeds the size limit", None
    frame_end = offset + OVERHEAD_BYTES + header.length
    arrived = frame_end <= len(data) and (
        data[frame_end - 1] or crc32(view[offset + HEADER_BYTES : frame_end - 1]) == header.crc
    )
    if not arrived:
        return Tail.TORN, "truncated record", header.position
    if _has_zero_block(data, offset, frame_end):
        return Tail.TORN, "record with an unwritten block", header.position
    return Tail.DAMAGED, "complete record with a wrong checksum", header.position


def _next_header(data: bytes, view: memoryview, start: int, seed: int) -> int | None:
    """Return the offset of the first valid header at or after `start`.

    Each candidate costs one short checksum, whatever length it claims, so hostile contents cannot
    make this slow.
    """
    found = data.find(MAGIC, start)
    while found >= 0:
        if _header_at(view, found, seed + found) is not None:
            return found
        found = data.find(MAGIC, found + 1)
    return None


def _has_zero_block(data: bytes, start: int, end: int) -> bool:
    """True if some disk block is all zeros within [start, end)."""
    while start < end:
        stop = min(end, start - start % BLOCK_BYTES + BLOCK_BYTES)
        if data.count(0, start, stop) == stop - start:
            return True
        start = stop
    return False


def _has_one_wrong_byte(header: bytes, check_start: int) -> bool:
    """True if changing one byte makes this header valid, so it was once written completely."""
    if len(header) < HEADER_BYTES:
        return False
    start = check_start & _U32
    tag, _, _, _, _, check = _HEADER.unpack(header)
    wrong_bits = crc32(header[:HEAD_BYTES], start) ^ check
    if tag & _TAG_MASK == _TAG and sum(b != 0 for b in wrong_bits.to_bytes(4, "little")) == 1:
        return True
    head = bytearray(header[:HEAD_BYTES])
    for position in range(HEAD_BYTES):
        kept = head[position]
        for value in range(256):
            head[position] = value
            if head.startswith(MAGIC) and crc32(head, start) == check:
                return True
        head[position] = kept
    return False
