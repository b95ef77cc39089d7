"""The framing of HTTP/2 (RFC 9113, sections 4 and 6): between bytes and frames.

A frame is a header of nine bytes and a payload. This one ends stream 1 with two bytes of data:

    00 00 02   00     01           00 00 00 01   68 69
    length     DATA   END_STREAM   stream id     payload

`FrameReader` validates what can be known without the state of a stream. `FrameWriter` collects
frames for one write. `http2_flow` decides when data may be sent, and `http2` what a frame means.
"""

from asyncio import AbstractEventLoop, TimerHandle
from collections.abc import Callable
from struct import Struct
from typing import Final

from kvraft.server.http.buffers import BufferPool, Reservation
from kvraft.server.http.header_blocks import EMPTY_TABLE, MAX_HEADER_BYTES

# The payload of a frame is limited to the protocol's default size, in both directions.
MAX_FRAME_BYTES: Final = 16384
# A header block may span at most this many frames, because the size limit would never stop a flood
# of empty ones. Four full frames are enough for the largest block.
MAX_CONTINUATIONS: Final = 32
# The reason in a GOAWAY is cut to this length, since it is only a hint for debugging.
MAX_REASON_CHARS: Final = 200
# Go's client estimates the bandwidth with a ping after each response, unless one is unacknowledged.
# That doubles the system calls of both sides, so the acknowledgment waits.
BANDWIDTH_PING_DELAY_S: Final = 0.01
# The acknowledgment is sent early once this much data has followed the ping. From 43 KB on, the
# client would enlarge its buffers.
BANDWIDTH_PING_DELAY_BYTES: Final = 16 << 10

PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
RELAYED_PREFACE: Final = PREFACE.replace(b"SM", b"RW")  # from a proxy; see `proxy.relay`
READ_ONLY_PREFACE: Final = PREFACE.replace(b"SM", b"RO")  # from a read-only proxy

# The codes are constants and not enums, because a peer may send others.
# Frame types (section 6):
DATA: Final = 0
HEADERS: Final = 1
PRIORITY: Final = 2
RST_STREAM: Final = 3
SETTINGS: Final = 4
PUSH_PROMISE: Final = 5
PING: Final = 6
GOAWAY: Final = 7
WINDOW_UPDATE: Final = 8
CONTINUATION: Final = 9

# Flags:
NO_FLAGS: Final = 0
ACK: Final = 0x01  # of SETTINGS and PING
END_STREAM: Final = 0x01  # of DATA and HEADERS
END_HEADERS: Final = 0x04
PADDED: Final = 0x08
HAS_PRIORITY: Final = 0x20

# Settings (section 6.5.2):
HEADER_TABLE_SIZE: Final = 1
ENABLE_PUSH: Final = 2
MAX_CONCURRENT_STREAMS: Final = 3
INITIAL_WINDOW_SIZE: Final = 4
MAX_FRAME_SIZE: Final = 5
MAX_HEADER_LIST_SIZE: Final = 6

# Error codes (section 7):
NO_ERROR: Final = 0
PROTOCOL_ERROR: Final = 1
INTERNAL_ERROR: Final = 2
FLOW_CONTROL_ERROR: Final = 3
STREAM_CLOSED: Final = 5
FRAME_SIZE_ERROR: Final = 6
REFUSED_STREAM: Final = 7
CANCEL: Final = 8
COMPRESSION_ERROR: Final = 9
ENHANCE_YOUR_CALM: Final = 11

# A frame with this stream id applies to the whole connection.
CONNECTION: Final = 0
MAX_INT31: Final = (1 << 31) - 1  # the largest stream id and window
SETTING: Final = Struct(">HI")  # identifier and value

_HEADER_BYTES: Final = 9
_PRIORITY_BYTES: Final = 5
_MIN_GOAWAY_BYTES: Final = 8
_FIXED_SIZES: Final = {PRIORITY: _PRIORITY_BYTES, RST_STREAM: 4, PING: 8, WINDOW_UPDATE: 4}
_PREFACES: Final = (PREFACE, RELAYED_PREFACE, READ_ONLY_PREFACE)
_BANDWIDTH_PING: Final = bytes([2, 4, 16, 16, 9, 14, 7, 7])


class ConnectionViolation(Exception):
    """The client has violated the protocol or a limit: a connection error (section 5.4.1)."""

    def __init__(self, code: int, reason: str) -> None:
        super().__init__(reason)
        self.code = code


class Frame:
    """A received frame. `size` is what flow control counts: the payload with its padding."""

    __slots__ = ("flags", "kind", "payload", "size", "stream_id")

    def __init__(self, kind: int, flags: int, stream_id: int, payload: bytes) -> None:
        self.kind = kind
        self.flags = flags
        self.stream_id = stream_id
        self.payload = payload
        self.size = len(payload)


class FrameReader:
    """Splits the input of a connection into frames. Its methods raise ConnectionViolation."""

    def __init__(self, pool: BufferPool, max_header_bytes: int) -> None:
        """Incomplete header blocks count towards `pool`."""
        self.preface = b""  # once it is complete
        self.has_settings = False
        self.block_memory = Reservation(pool)
        self._pool = pool
        self._max_header_bytes = max_header_bytes
        self._input = b""
        self._at = 0  # where the next frame begins
        # These are the HEADERS frame and the fragments of a block that is still incomplete.
        self._headers: Frame | None = None
        self._fragments: list[bytes] = []

    def feed(self, data: bytes) -> None:
        """Append input. The caller limits it, by not reading while frames wait."""
        self._input += data

    def buffered_bytes(self) -> int:
        """Return the size of the input that is still in memory."""
        return len(self._input)

    def has_frame(self) -> bool:
        """Whether the next frame is complete."""
        if not self.preface and not self._read_preface():
            return False
        data, at = self._input, self._at
        if len(data) - at >= _HEADER_BYTES:
            size = _uint24(data, at)
            if size > MAX_FRAME_BYTES:
                raise ConnectionViolation(FRAME_SIZE_ERROR, "a frame is too large")
            if at + _HEADER_BYTES + size <= len(data):
                return True
        self._input, self._at = data[at:], 0
        return False

    def take_frame(self) -> Frame:
        """Return the frame that `has_frame` has found, without padding and priority."""
        data, at = self._input, self._at
        self._at = end = at + _HEADER_BYTES + _uint24(data, at)
        kind, flags, stream_id = data[at + 3], data[at + 4], uint31(data, at + 5)
        frame = Frame(kind, flags, stream_id, data[at + _HEADER_BYTES : end])
        if (self._headers is not None) != (kind == CONTINUATION):
            reason = "a header block is interrupted or has not begun"
            raise ConnectionViolation(PROTOCOL_ERROR, reason)
        if not self.has_settings and kind != SETTINGS:
            raise ConnectionViolation(PROTOCOL_ERROR, "the first frame is not SETTINGS")
        if kind == DATA:
            _remove_padding(frame, 0)
        elif kind == HEADERS:
            if not stream_id & 1:
                raise ConnectionViolation(PROTOCOL_ERROR, "a client's stream id must be odd")
            _remove_padding(frame, _PRIORITY_BYTES if flags & HAS_PRIORITY else 0)
        elif kind != CONTINUATION:
            _validate_control_frame(frame)
            self.has_settings = True
        return frame

    def join_block(self, frame: Frame) -> Frame | None:
        """Take HEADERS or CONTINUATION; once the block ends, return HEADERS with all of it."""
        is_last = frame.flags & END_HEADERS != 0
        headers = self._headers
        if headers is None:
            if is_last:
                return frame
            self._headers = headers = Frame(HEADERS, frame.flags, frame.stream_id, b"")
        if frame.stream_id != headers.stream_id:
            raise ConnectionViolation(PROTOCOL_ERROR, "a header block is interrupted")
        self._fragments.append(frame.payload)
        self.block_memory.add(len(frame.payload))
        limit = MAX_HEADER_BYTES if self._pool.is_full() else self._max_header_bytes
        if self.block_memory.size_bytes > limit or len(self._fragments) > MAX_CONTINUATIONS:
            raise ConnectionViolation(ENHANCE_YOUR_CALM, "a header block is too large")
        if not is_last:
            return None
        headers.payload = b"".join(self._fragments)
        self._headers, self._fragments = None, []
        self.block_memory.resize(0)
        return headers

    def close(self) -> None:
        """Discard all input."""
        self._input, self._at = b"", 0
        self._fragments.clear()
        self.block_memory.close()

    def _read_preface(self) -> bool:
        start = self._input[: len(PREFACE)]
        if not any(known.startswith(start) for known in _PREFACES):
            raise ConnectionViolation(PROTOCOL_ERROR, "invalid preface")
        if len(start) == len(PREFACE):
            self.preface, self._at = start, len(start)
        return bool(self.preface)


class FrameWriter:
    """Collects the output of a connection. After `close`, it drops every frame."""

    def __init__(self, loop: AbstractEventLoop, flush: Callable[[], None]) -> None:
        """`flush` is scheduled for new output; it must clear `is_flush_due` and call `take`."""
        # `is_flush_due` is set while a flush is scheduled or about to run, to prevent a second one.
        self.is_flush_due = False
        self.is_paused = False  # the client is behind in reading
        self.is_closed = False
        self.has_responded = False  # set by each HEADERS and DATA frame
        # After the client has set its HPACK table size, the next block must declare our table size.
        self.must_declare_table = False
        self._loop = loop
        self._flush: Callable[[], None] | None = flush
        self._output: list[bytes | memoryview] = []
        self._ping_timer: TimerHandle | None = None
        self._bytes_since_ping = 0

    def send(self, kind: int, flags: int, stream_id: int, payload: bytes | memoryview) -> None:
        """Add a frame, whose payload must be within MAX_FRAME_BYTES."""
        if not self.is_closed:
            self._output.append(frame_header(kind, flags, stream_id, len(payload)))
            self._output.append(payload)
            self.schedule_flush()

    def send_block(self, stream_id: int, block: bytes, flags: int) -> None:
        """Add an encoded header block of any size."""
        if self.must_declare_table:
            self.must_declare_table = False
            block = EMPTY_TABLE + block
        self.has_responded = True
        if len(block) <= MAX_FRAME_BYTES:
            self.send(HEADERS, END_HEADERS | flags, stream_id, block)
        else:
            for kind, frame_flags, fragment in split_block(block, flags):
                self.send(kind, frame_flags, stream_id, fragment)

    def send_data(self, stream_id: int, data: bytes | memoryview) -> None:
        """Add a DATA frame that flow control has permitted."""
        if self._ping_timer is not None:
            self._bytes_since_ping += len(data)
            if self._bytes_since_ping > BANDWIDTH_PING_DELAY_BYTES:
                self._ping_timer.cancel()
                self._acknowledge_bandwidth_ping()
        self.has_responded = True
        self.send(DATA, NO_FLAGS, stream_id, data)

    def send_reset(self, stream_id: int, code: int) -> None:
        """Add a RST_STREAM frame."""
        self.send(RST_STREAM, NO_FLAGS, stream_id, _uint32(code))

    def send_window_update(self, stream_id: int, increment: int) -> None:
        """Let the client send so many more bytes on a stream, or on the CONNECTION."""
        self.send(WINDOW_UPDATE, NO_FLAGS, stream_id, _uint32(increment))

    def send_goaway(self, last_stream: int, code: int, reason: str = "") -> None:
        """Tell the client that no stream after `last_stream` will be served."""
        payload = _uint32(last_stream) + _uint32(code) + reason[:MAX_REASON_CHARS].encode()
        self.send(GOAWAY, NO_FLAGS, CONNECTION, payload)

    def acknowledge_ping(self, payload: bytes) -> None:
        """Reply to a PING: at once, unless it only estimates the bandwidth."""
        if payload == _BANDWIDTH_PING and self._ping_timer is None:
            acknowledge = self._acknowledge_bandwidth_ping
            self._ping_timer = self._loop.call_later(BANDWIDTH_PING_DELAY_S, acknowledge)
            self._bytes_since_ping = 0
        else:
            self.send(PING, ACK, CONNECTION, payload)

    def _acknowledge_bandwidth_ping(self) -> None:
        self._ping_timer = None
        self.send(PING, ACK, CONNECTION, _BANDWIDTH_PING)

    def schedule_flush(self) -> None:
        """Have `flush` called in this event loop iteration or the next."""
        if not self.is_flush_due and self._flush is not None:
            self.is_flush_due = True
            self._loop.call_soon(self._flush)

    def take(self) -> bytes:
        """Remove and return the collected frames."""
        output, self._output = self._output, []
        return b"".join(output)

    def close(self) -> None:
        """Discard the output, and the reference to `flush`, which is part of a cycle."""
        self.is_closed = True
        self._flush = None
        self._output.clear()
        if self._ping_timer is not None:
            self._ping_timer.cancel()
            self._ping_timer = None


def frame_header(kind: int, flags: int, stream_id: int, size: int) -> bytes:
    """Return the bytes that precede a payload of this size."""
    return (size << 48 | kind << 40 | flags << 32 | stream_id).to_bytes(_HEADER_BYTES, "big")


def split_block(block: bytes, flags: int) -> list[tuple[int, int, bytes]]:
    """Return the type, flags and payload of each frame of a header block."""
    frames = []
    for at in range(0, len(block), MAX_FRAME_BYTES):
        end = at + MAX_FRAME_BYTES
        frame_flags = (NO_FLAGS if at else flags) | (NO_FLAGS if end < len(block) else END_HEADERS)
        frames.append((CONTINUATION if at else HEADERS, frame_flags, block[at:end]))
    return frames


def uint31(data: bytes, at: int) -> int:
    """Return the stream id or window increment at a position; its first bit is reserved."""
    return (data[at] & 0x7F) << 24 | _uint24(data, at + 1)


def _uint24(data: bytes, at: int) -> int:
    return data[at] << 16 | data[at + 1] << 8 | data[at + 2]


def _uint32(number: int) -> bytes:
    return number.to_bytes(4, "big")


def _remove_padding(frame: Frame, skip: int) -> None:
    """Reduce the payload to its content, which follows `skip` bytes of other fields."""
    end = frame.size
    if frame.flags & PADDED:
        skip += 1
        end -= frame.payload[0] if frame.size else 0
    if skip > end:
        raise ConnectionViolation(PROTOCOL_ERROR, "the padding exceeds its frame")
    if skip:
        frame.payload = frame.payload[skip:end]


def _validate_control_frame(frame: Frame) -> None:
    """Check size and stream id. A frame of an unknown type is valid, and will be ignored."""
    kind, size = frame.kind, frame.size
    if size != _FIXED_SIZES.get(kind, size):
        raise ConnectionViolation(FRAME_SIZE_ERROR, "a frame has the wrong size")
    is_misplaced = kind in (SETTINGS, PING, GOAWAY) if frame.stream_id else kind == PRIORITY
    if kind == PUSH_PROMISE or is_misplaced:
        raise ConnectionViolation(PROTOCOL_ERROR, f"a frame of type {kind} is not allowed here")
    if kind == GOAWAY and size < _MIN_GOAWAY_BYTES:
        raise ConnectionViolation(FRAME_SIZE_ERROR, "a frame has the wrong size")
    if kind == SETTINGS and (size % SETTING.size or (frame.flags & ACK and size)):
        raise ConnectionViolation(FRAME_SIZE_ERROR, "SETTINGS has the wrong size")
