"""One HTTP/2 connection (RFC 9113): frames, streams and flow control.

Each new stream gets a `StreamHandler`: a gRPC call from `Port.open_call`, any other request from
`Port.open_request`. Output is collected, and written after the input that caused it, once per
event loop iteration, or after a batch of responses. Streams with queued data take turns, so a
blocked one delays no other.

Limits: a stream's unconsumed input is limited by its window, and all input and output by the port's
totals. The last fifth of each total is reserved for connections that hold little. Input is not read
while the client does not read, or while the iteration's budget is spent. Floods of frames that
achieve nothing end the connection.

Invariant: a handler gets no call after its stream is closed, and `reset` at most once.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Iterator
from functools import partial
from struct import Struct
from typing import TYPE_CHECKING, Final, Protocol, cast
from urllib.parse import quote

from kvraft.lib.http.slots import PRESSURE_THRESHOLD
from kvraft.lib.program.memory import report_exhaustion
from kvraft.server.http.buffers import Reservation
from kvraft.server.http.header_blocks import (
    EMPTY_TABLE,
    MAX_HEADER_BYTES,
    BlockDecoder,
    BlockError,
    encode_block,
)
from kvraft.server.http.limits import (
    HEAVY_BYTES,
    LINGER_TIMEOUT_S,
    MAX_PORT_STREAMS,
    SMALL_INPUT_BYTES,
)
from kvraft.server.http.response import NO_GRPC
from kvraft.server.http.scheduling import BYTES_PER_US, Share

if TYPE_CHECKING:
    from kvraft.server.http.port import Port

MAX_STREAMS: Final = 8192  # per connection; generous, since each watch may hold one for days
HEAVY_STREAMS: Final = 64  # of a connection; most clients have fewer calls at once
MAX_RESETS: Final = MAX_STREAMS + 1000  # a client may cancel all its calls, but not in a loop
RESETS_PER_S: Final = 1000  # are forgiven; far fewer than a member can handle
MAX_IDLE_FRAMES: Final = 1000  # pings, settings and empty frames per second without a response
MAX_CONTINUATIONS: Final = 32  # of one header block; four are enough for the largest
MAX_PLAIN_HEADER_BYTES: Final = 64 << 10  # if v2 is served, whose URLs hold values; as in curl
FULL_STALL_TIMEOUT_S: Final = 2  # of a stream, beyond the limit of unsent bytes: two sweeps
MAX_FRAME_BYTES: Final = 16384  # the protocol's default, in both directions
CREDIT_BYTES: Final = 32 << 10  # consumed input is returned in one WINDOW_UPDATE from this size on
CONNECTION_WINDOW_BYTES: Final = 16 << 20  # in flight; it is returned on arrival
WRITE_SLICE_BYTES: Final = 256 << 10  # framed and written per iteration: 0.5 ms with TLS
TURN_FRAMES: Final = 32  # parsed in a row while other connections wait: about a millisecond
# Written together, at most: the client handles them and sends its next requests, while the server
# works on the others. A write for fewer would cost more than that gains.
WRITE_BATCH_RESPONSES: Final = 16
FRAME_OVERHEAD_BYTES: Final = 250  # of that slice for each frame, so that tiny frames count too
FRAME_COST_US: Final = 5  # of receiving a frame, apart from its payload (see `scheduling`)
STREAM_COST_US: Final = 75  # of a whole small call
SWEEP_COST_US: Final = 2  # of checking the deadlines of a stream
# Go's client estimates the bandwidth with a ping after each response, unless one is unacknowledged.
# That doubles the system calls of both sides, so the acknowledgment waits.
BANDWIDTH_PING_DELAY_S: Final = 0.01
BANDWIDTH_PING_DELAY_BYTES: Final = 16 << 10  # sent meanwhile; from 43 KB on, its buffers grow

PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
RELAYED_PREFACE: Final = PREFACE.replace(b"SM", b"RW")  # from a proxy; see `proxy.relay`
READ_ONLY_PREFACE: Final = PREFACE.replace(b"SM", b"RO")  # from a read-only proxy
# Those that every call needs are `Final`, which spares compiled code a lookup.
DATA: Final = 0
HEADERS: Final = 1
PRIORITY, RST_STREAM, SETTINGS, PUSH_PROMISE, PING, GOAWAY, WINDOW_UPDATE = range(2, 9)
CONTINUATION: Final = 9
ACK: Final = 1
END_STREAM: Final = 1
END_HEADERS: Final = 4
PADDED: Final = 8
HAS_PRIORITY: Final = 32
NO_ERROR, PROTOCOL_ERROR, INTERNAL_ERROR, FLOW_CONTROL_ERROR = range(4)
STREAM_CLOSED, FRAME_SIZE_ERROR, REFUSED_STREAM, CANCEL, COMPRESSION_ERROR = range(5, 10)
ENHANCE_YOUR_CALM: Final = 11
_TABLE_SIZE, _ENABLE_PUSH, _MAX_STREAMS, INITIAL_WINDOW, _FRAME_SIZE, _HEADER_LIST = range(1, 7)

_PREFACES: Final = (PREFACE, RELAYED_PREFACE, READ_ONLY_PREFACE)
_DEFAULT_WINDOW: Final = 65535
_MAX_INT31: Final = (1 << 31) - 1
pack_frame_header: Final = Struct(">IBI").pack  # length and type; flags; stream
SETTING: Final = Struct(">HI")
_FIXED_SIZES: Final = {PRIORITY: 5, RST_STREAM: 4, PING: 8, WINDOW_UPDATE: 4}
_DRAIN_PING: Final = b"draining"
_BANDWIDTH_PING: Final = bytes([2, 4, 16, 16, 9, 14, 7, 7])
_GRPC_TYPES: Final = (b"application/grpc", b"application/grpc+", b"application/grpc;")
_STATUS_200: Final = b"\x88"  # an index into the static table

GRPC_HEADERS: Final = _STATUS_200 + encode_block([(b"content-type", b"application/grpc")])

log = logging.getLogger("kvraft.etcdhttp")


def grpc_status(code: int, message: str) -> bytes:
    """Encode the trailers that end a gRPC call; they must fit into one frame."""
    fields = [(b"grpc-status", b"%d" % code)]
    if message:
        fields.append((b"grpc-message", quote(message[:1000], " :;,()`'\"/=").encode()))
    return encode_block(fields)


# Not a reset: gRPC clients resume a watch after Unavailable, but give it up after CANCEL.
_STALLED: Final = grpc_status(14, "kvraft: the client has stopped reading this call's responses")


class _ConnectionError(Exception):
    """The client has violated the protocol or a limit."""

    def __init__(self, code: int, reason: str) -> None:
        super().__init__(reason)
        self.code = code


class StreamHandler(Protocol):
    def data_received(self, data: bytes, ended: bool) -> None:
        """Take input, and pass its size to `Stream.consumed` once it is no longer buffered."""

    def drained(self) -> None:
        """All queued output has been written. `Stream.write` does not always queue."""

    def check_deadline(self, now_s: float) -> None:
        """Called about once a second."""

    def shut_down(self) -> None:
        """The server is stopping: end the call unless it is about to complete."""

    def reset(self) -> None:
        """The stream has been closed before `Stream.end`."""


class Stream:
    """One request and its response. After it is closed, its methods do nothing."""

    def __init__(
        self, connection: Http2Connection, stream_id: int, headers: dict[bytes, bytes]
    ) -> None:
        self.connection = connection
        self.id = stream_id
        self.headers = headers
        self.handler: StreamHandler | None = None
        self.is_open = True
        self.input_ended = False
        self.receive_window = connection.stream_window
        self.input_memory = Reservation(connection.port.request_buffers)  # not yet consumed
        self.credit_bytes = 0  # consumed and not yet returned
        self.send_window = connection.peer_window
        self.queue: deque[bytes] | None = None  # only while it has pieces, since a deque is large
        self.queue_memory = Reservation(connection.port.response_buffers)
        self.sent_bytes = 0  # of `queue[0]`
        self.progress_s = 0.0  # when its queue last began or moved
        self.is_grpc = True
        self.is_ending = False  # `end` has been called
        self.trailers = b""

    def count_input(self, change: int) -> None:
        """Count memory that the request takes, at most until the stream is closed."""
        if self.is_open:
            self.input_memory.add(change)
            self.connection.held_bytes += change

    def count_output(self, change: int) -> None:
        self.queue_memory.add(change)
        self.connection.held_bytes += change

    def release_memory(self) -> None:
        """Stop counting the input and the queue: the stream is closed."""
        self.connection.held_bytes -= self.input_memory.size_bytes + self.queue_memory.size_bytes
        self.input_memory.close()
        self.queue_memory.close()

    def has_room_for(self, size: int) -> bool:
        """Whether the port's total allows more input; for little, the limit of streams applies."""
        if self.input_memory.size_bytes + size <= SMALL_INPUT_BYTES:
            return True
        pool = self.connection.port.request_buffers
        return not self.connection.exceeds(pool.used_bytes, pool.limit_bytes)

    def consumed(self, size: int) -> None:
        if self.is_open:
            self.count_input(-size)
            self.connection.return_credit(self, size)

    def send_headers(self, block: bytes) -> None:
        if self.is_open:
            self.connection.send_block(self.id, block, 0)

    def write(self, pieces: list[bytes]) -> None:
        if not self.is_open or (len(pieces) == 1 and self.connection.send_now(self, pieces[0])):
            return
        for piece in pieces:
            if piece:
                if self.queue is None:
                    self.queue = deque()
                    self.progress_s = self.connection.port.now_s
                self.queue.append(piece)
                self.count_output(len(piece))
        self.connection.schedule(self)

    def end(self, trailers: bytes) -> None:
        """End the response after the queued data. The handler gets no further call."""
        self.handler = None
        self.is_ending = True
        if self.is_open:
            self.trailers = trailers
            if not self.queue:
                self.connection.send_trailers(self)

    def reset(self, code: int) -> None:
        """Close the stream at once, with an error code."""
        if self.is_open:
            self.connection.reset_stream(self, code)


class Http2Connection(asyncio.Protocol):
    """The protocol of an accepted connection that has sent the start of the preface."""

    transport: asyncio.Transport

    def __init__(self, port: Port) -> None:
        self.port = port
        # A whole message must fit, since a handler consumes only whole messages.
        self.stream_window = max(_DEFAULT_WINDOW, port.max_call_bytes + 2 * CREDIT_BYTES)
        self.peer_window = _DEFAULT_WINDOW  # the send window of a new stream
        self.reads = True
        self.held_bytes = 0  # the input and output of its streams
        self.share = Share()
        self.request_count = 0  # of `Port.open_request`, in progress
        self.on_lost: Callable[[Http2Connection], None] | None = None
        only_grpc = port.open_request is None
        self._max_header_bytes = MAX_HEADER_BYTES if only_grpc else MAX_PLAIN_HEADER_BYTES
        self._input = b""
        self.preface = b""  # once it is complete
        self._settings_seen = False
        self._decoder = BlockDecoder(self._max_header_bytes)
        self._block: list[bytes] = []  # of a header block that needs CONTINUATION frames
        self._block_memory = Reservation(port.request_buffers)
        self._block_stream = 0
        self._block_flags = 0
        self._streams: dict[int, Stream] = {}
        self._last_stream = 0
        self._credit_bytes = 0
        self._send_window = _DEFAULT_WINDOW
        self._sendable: dict[Stream, None] = {}  # have data and window; in turn
        self._output: list[bytes] = []
        self._output_responses = 0  # see `write_if_batch_is_full`
        self._allowance = WRITE_SLICE_BYTES  # of data until the next write
        self._flush_scheduled = False
        self._parse_scheduled = False
        self._ping_timer: asyncio.TimerHandle | None = None
        self._bytes_since_ping = 0
        self._must_declare_table = False
        self._writing_paused = False
        self._transport_memory = Reservation(port.response_buffers)  # while writing is paused
        self._idle_frames = self._resets = 0
        self._active_s = port.now_s
        self._final_stream = -1  # after the final GOAWAY: the last stream that is served
        self._closing = False

    # --- the transport ---------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        self.port.connections.add(self)
        settings = (
            (_TABLE_SIZE, 0),
            (_MAX_STREAMS, MAX_STREAMS),
            (INITIAL_WINDOW, self.stream_window),
            (_HEADER_LIST, self._max_header_bytes),
        )
        self._send(SETTINGS, 0, 0, b"".join([SETTING.pack(*setting) for setting in settings]))
        self._send(WINDOW_UPDATE, 0, 0, _uint32(CONNECTION_WINDOW_BYTES - _DEFAULT_WINDOW))

    def connection_lost(self, exc: Exception | None) -> None:
        self._stop_serving()
        self._transport_memory.close()
        self.port.gone(self)
        if self.on_lost is not None:
            self.on_lost(self)

    def eof_received(self) -> bool:
        self._flush()
        return False

    def pause_writing(self) -> None:
        self._writing_paused = True
        self._active_s = self.port.now_s
        self._transport_memory.resize(self.transport.get_write_buffer_size())

    def resume_writing(self) -> None:
        self._writing_paused = False
        self._transport_memory.resize(0)
        self._schedule_flush()
        self._schedule_parse()

    # --- the port --------------------------------------------------------------------------

    def is_evictable(self) -> bool:
        return not self._streams

    def is_heavy(self) -> bool:
        return len(self._streams) > HEAVY_STREAMS or self.held_bytes > HEAVY_BYTES

    def exceeds(self, total: int, limit: int) -> bool:
        """Whether a total of the port leaves no room for this connection."""
        return total > PRESSURE_THRESHOLD * limit and (total > limit or self.is_heavy())

    def abort(self) -> None:
        self._stop_serving()
        self.transport.abort()

    def announce_close(self) -> None:
        """Begin a graceful shutdown: calls that are on their way are still served."""
        self._send(GOAWAY, 0, 0, _uint32(_MAX_INT31) + _uint32(NO_ERROR))
        self._send(PING, 0, 0, _DRAIN_PING)

    def drain(self) -> None:
        """Complete the short calls, end the others, then close."""
        self._send_final_goaway()
        for stream in list(self._streams.values()):
            if stream.handler is not None:
                stream.handler.shut_down()
        self._schedule_flush()

    def check_deadline(self, now_s: float) -> None:
        self._idle_frames = 0
        self._resets = max(0, self._resets - RESETS_PER_S)
        timeouts = self.port.timeouts
        waited_s = now_s - self._active_s
        if self._closing or self._writing_paused:
            if waited_s > (timeouts.stall_s if self._writing_paused else LINGER_TIMEOUT_S):
                self.abort()
        elif self._streams:
            self._active_s = now_s
        elif waited_s > (timeouts.idle_s if self._settings_seen else timeouts.head_s):
            self.drain()
        elif timeouts.evicts_idle:
            self.port.evictable.append(self)
        is_full = self.port.response_buffers.is_full()
        stall_s = FULL_STALL_TIMEOUT_S if is_full else timeouts.stall_s
        check = partial(self._check_stream, now_s, stall_s)
        self._in_slices(iter(list(self._streams.values())), check, SWEEP_COST_US)

    def _check_stream(self, now_s: float, stall_s: int, stream: Stream) -> None:
        if stream.queue and now_s - stream.progress_s > stall_s:
            if stream.is_grpc:
                stream.trailers = _STALLED
                self.send_trailers(stream)
            else:
                self.reset_stream(stream, CANCEL)
        elif stream.handler is not None:
            stream.handler.check_deadline(now_s)

    def _in_slices(
        self, rest: Iterator[Stream], act: Callable[[Stream], None], cost_us: int
    ) -> None:
        """Act on the streams that are still open, as far as each iteration's budget allows."""
        budget = self.port.budget
        for stream in rest:
            if stream.is_open:
                act(stream)
                budget.spend(cost_us if stream.is_open else STREAM_COST_US)
                if budget.full:
                    budget.later(partial(self._in_slices, rest, act, cost_us))
                    return

    # --- receiving -------------------------------------------------------------------------

    def data_received(self, data: bytes) -> None:
        if not self._closing:
            self._input += data
            self._parse()

    def _schedule_parse(self) -> None:
        if not (self._parse_scheduled or self.reads):
            self._parse_scheduled = True
            self.port.budget.later(self._resume_parsing)

    def _resume_parsing(self) -> None:
        self._parse_scheduled = False
        self._parse()

    def _parse(self) -> None:
        if self._closing:
            return
        flushes, self._flush_scheduled = not self._flush_scheduled, True
        try:
            is_done = self._parse_frames()
        except _ConnectionError as error:
            self._fail(error.code, str(error))
            is_done = True
        except Exception as error:
            report_exhaustion(error)
            log.exception("cannot serve an HTTP/2 connection")
            self._fail(INTERNAL_ERROR, "")
            is_done = True
        if self.reads != is_done and not self.transport.is_closing():
            self.reads = is_done
            if is_done:
                self.transport.resume_reading()
            else:
                self.transport.pause_reading()
        if flushes:
            self._flush()
        if not self._writing_paused:
            self._schedule_parse()

    def _parse_frames(self) -> bool:
        """Handle the complete frames; False if some have to wait."""
        data, at, budget = self._input, 0, self.port.budget
        if not self.preface:
            start = data[: len(PREFACE)]
            if not any(known.startswith(start) for known in _PREFACES):
                raise _ConnectionError(PROTOCOL_ERROR, "invalid preface")
            if len(data) < len(PREFACE):
                return True
            self.preface, at = start, len(PREFACE)
        is_done, frames = True, 0
        while len(data) - at >= 9:
            length = data[at] << 16 | data[at + 1] << 8 | data[at + 2]
            if length > MAX_FRAME_BYTES:
                raise _ConnectionError(FRAME_SIZE_ERROR, "a frame is too large")
            end = at + 9 + length
            if end > len(data):
                break
            frames += 1
            turn_is_over = frames > TURN_FRAMES and budget.is_contended()
            if budget.full or turn_is_over or self._writing_paused:
                is_done = False
                break
            budget.spend(FRAME_COST_US + length // BYTES_PER_US)
            stream_id = _uint31(data, at + 5)
            self._on_frame(data[at + 3], data[at + 4], stream_id, data[at + 9 : end])
            at = end
        self._input = data[at:]
        return is_done

    def _on_frame(self, kind: int, flags: int, stream_id: int, payload: bytes) -> None:
        if bool(self._block) != (kind == CONTINUATION):
            raise _ConnectionError(PROTOCOL_ERROR, "a header block is interrupted or has not begun")
        if not self._settings_seen and kind != SETTINGS:
            raise _ConnectionError(PROTOCOL_ERROR, "the first frame is not SETTINGS")
        if kind == DATA:
            self._on_data(flags, stream_id, payload)
        elif kind == HEADERS:
            self._on_headers(flags, stream_id, payload)
        elif kind == CONTINUATION:
            self._on_block_fragment(flags, stream_id, payload)
        elif len(payload) != _FIXED_SIZES.get(kind, len(payload)):
            raise _ConnectionError(FRAME_SIZE_ERROR, "a frame has the wrong size")
        elif kind == WINDOW_UPDATE:
            self._on_window_update(stream_id, _uint31(payload, 0))
        elif kind == RST_STREAM:
            stream = self._find(stream_id)
            self._count_reset()
            if stream is not None:
                self._close_stream(stream)
        else:
            self._on_control_frame(kind, flags, stream_id, payload)

    def _on_control_frame(self, kind: int, flags: int, stream_id: int, payload: bytes) -> None:
        self._count_idle_frame()
        needs_connection = kind in (SETTINGS, PING, GOAWAY)
        misplaced = needs_connection if stream_id else kind == PRIORITY
        if kind == PUSH_PROMISE or misplaced:
            raise _ConnectionError(PROTOCOL_ERROR, f"a frame of type {kind} is not allowed here")
        if kind == GOAWAY and len(payload) < 8:
            raise _ConnectionError(FRAME_SIZE_ERROR, "a frame has the wrong size")
        if kind == SETTINGS:
            self._on_settings(flags, payload)
        elif kind == PING and not flags & ACK:
            if payload == _BANDWIDTH_PING and self._ping_timer is None:
                self._ping_timer = self.port.loop.call_later(BANDWIDTH_PING_DELAY_S, self._ack_ping)
                self._bytes_since_ping = 0
            else:
                self._send(PING, ACK, 0, payload)
        elif kind == PING and payload == _DRAIN_PING and self.port.draining:
            self._send_final_goaway()

    def _ack_ping(self) -> None:
        self._ping_timer = None
        self._send(PING, ACK, 0, _BANDWIDTH_PING)

    def _find(self, stream_id: int) -> Stream | None:
        """Return a stream; None if it is closed, since frames for it may still be on their way."""
        if not stream_id & 1 or stream_id > self._last_stream:
            raise _ConnectionError(PROTOCOL_ERROR, "a frame for a stream that has not begun")
        return self._streams.get(stream_id)

    def _count_idle_frame(self) -> None:
        self._idle_frames += 1
        if self._idle_frames > MAX_IDLE_FRAMES:
            raise _ConnectionError(ENHANCE_YOUR_CALM, "too many control or empty frames")

    def _count_reset(self) -> None:
        self._resets += 1
        if self._resets > MAX_RESETS:
            raise _ConnectionError(ENHANCE_YOUR_CALM, "too many streams were reset")

    def _on_settings(self, flags: int, payload: bytes) -> None:
        if len(payload) % SETTING.size or (flags & ACK and payload):
            raise _ConnectionError(FRAME_SIZE_ERROR, "SETTINGS has the wrong size")
        self._settings_seen = True
        if flags & ACK:
            return
        window = self.peer_window
        for name, value in SETTING.iter_unpack(payload):
            if name == _TABLE_SIZE:
                self._must_declare_table = True
            elif name == INITIAL_WINDOW:
                window = value
                if value > _MAX_INT31:
                    raise _ConnectionError(FLOW_CONTROL_ERROR, "the initial window is too large")
            elif (name == _ENABLE_PUSH and value > 1) or (
                name == _FRAME_SIZE and not MAX_FRAME_BYTES <= value < 1 << 24
            ):
                raise _ConnectionError(PROTOCOL_ERROR, "a setting is out of range")
        self._send(SETTINGS, ACK, 0, b"")
        change, self.peer_window = window - self.peer_window, window
        self.port.budget.spend(len(payload) // 20 + len(self._streams) // 2)
        self._idle_frames += len(self._streams) // 100  # or a flood would be too slow to be noticed
        for stream in self._streams.values():
            stream.send_window += change
            if stream.send_window > _MAX_INT31:
                raise _ConnectionError(FLOW_CONTROL_ERROR, "a window is too large")
            self.schedule(stream)

    def _on_window_update(self, stream_id: int, increment: int) -> None:
        if not stream_id:
            self._send_window += increment
            if not increment or self._send_window > _MAX_INT31:
                code = FLOW_CONTROL_ERROR if increment else PROTOCOL_ERROR
                raise _ConnectionError(code, "invalid WINDOW_UPDATE")
            self._schedule_flush()
            return
        stream = self._find(stream_id)
        if stream is not None:
            stream.send_window += increment
            if not increment or stream.send_window > _MAX_INT31:
                self.reset_stream(stream, FLOW_CONTROL_ERROR if increment else PROTOCOL_ERROR)
            else:
                self.schedule(stream)

    def _on_headers(self, flags: int, stream_id: int, payload: bytes) -> None:
        if not stream_id & 1:
            raise _ConnectionError(PROTOCOL_ERROR, "a client's stream id must be odd")
        fragment = _without_padding(flags, payload, 5 if flags & HAS_PRIORITY else 0)
        self._block_stream, self._block_flags = stream_id, flags
        self._on_block_fragment(flags, stream_id, fragment)

    def _on_block_fragment(self, flags: int, stream_id: int, fragment: bytes) -> None:
        if stream_id != self._block_stream:
            raise _ConnectionError(PROTOCOL_ERROR, "a header block is interrupted")
        if self._block or not flags & END_HEADERS:
            self._block.append(fragment)
            self._block_memory.add(len(fragment))
            is_full = self.port.request_buffers.is_full()
            limit = MAX_HEADER_BYTES if is_full else self._max_header_bytes
            if self._block_memory.size_bytes > limit or len(self._block) > MAX_CONTINUATIONS:
                raise _ConnectionError(ENHANCE_YOUR_CALM, "a header block is too large")
            if not flags & END_HEADERS:
                return
            fragment = self._take_block()
        self.port.budget.spend(STREAM_COST_US if len(fragment) < 300 else len(fragment) // 2)
        try:
            headers = self._decoder.decode(fragment)
        except BlockError as error:
            raise _ConnectionError(COMPRESSION_ERROR, str(error)) from None
        ended = bool(self._block_flags & END_STREAM)
        if stream_id > self._last_stream:
            self._last_stream = stream_id
            self._open_stream(Stream(self, stream_id, headers), ended)
            return
        stream = self._streams.get(stream_id)  # trailers, which gRPC clients do not send
        if stream is None:
            self._count_idle_frame()
        elif ended:
            self._deliver(stream, b"", 0, True)
        else:
            self.reset_stream(stream, PROTOCOL_ERROR)

    def _take_block(self) -> bytes:
        block, self._block = b"".join(self._block), []
        self._block_memory.resize(0)
        return block

    def _open_stream(self, stream: Stream, ended: bool) -> None:
        headers, open_call = stream.headers, self.port.open_call
        self._active_s = self.port.now_s
        is_full = self.exceeds(self.port.stream_count, MAX_PORT_STREAMS - 1)
        if is_full or len(self._streams) >= MAX_STREAMS or self._final_stream >= 0:
            self._count_reset()
            self._send(RST_STREAM, 0, stream.id, _uint32(REFUSED_STREAM))
            return
        self._streams[stream.id] = stream
        self.port.stream_count += 1
        stream.input_ended = ended
        is_grpc = headers.get(b"content-type", b"")[:17] in _GRPC_TYPES
        # On a relayed connection, a plain request would bypass the rules of the proxy.
        open_request = self.port.open_request if not is_grpc and self.preface == PREFACE else None
        if not (headers.get(b":method") and headers.get(b":path")):
            self.reset_stream(stream, PROTOCOL_ERROR)
        elif open_request is not None:
            stream.is_grpc = False
            _start_handler(stream, open_request(stream))
        elif not is_grpc or headers[b":method"] != b"POST":
            status = encode_block([(b":status", b"405" if is_grpc else b"415")])
            stream.end(status + grpc_status(3, "only gRPC is served over HTTP/2; use HTTP/1.1"))
        elif open_call is None:
            stream.end(GRPC_HEADERS + grpc_status(12, NO_GRPC))
        else:
            _start_handler(stream, open_call(stream))

    def _on_data(self, flags: int, stream_id: int, payload: bytes) -> None:
        stream = self._find(stream_id)
        data = _without_padding(flags, payload, 0)
        ended = bool(flags & END_STREAM)
        if not data and not ended:
            self._count_idle_frame()
        elif not data and stream is None:
            self._count_reset()  # a late half-close, which each stream may have
        self._credit_bytes += len(payload)
        if self._credit_bytes >= CONNECTION_WINDOW_BYTES // 4:
            self._send(WINDOW_UPDATE, 0, 0, _uint32(self._credit_bytes))
            self._credit_bytes = 0
        if stream is not None:
            self._deliver(stream, data, len(payload), ended)

    def _deliver(self, stream: Stream, data: bytes, frame_bytes: int, ended: bool) -> None:
        stream.receive_window -= frame_bytes
        if stream.input_ended or stream.receive_window < 0:
            self.reset_stream(stream, STREAM_CLOSED if stream.input_ended else FLOW_CONTROL_ERROR)
        elif not stream.has_room_for(len(data)):
            self.reset_stream(stream, ENHANCE_YOUR_CALM)
        else:
            stream.input_ended = ended
            self.return_credit(stream, frame_bytes - len(data))
            if stream.handler is not None:
                stream.count_input(len(data))
                stream.handler.data_received(data, ended)

    def return_credit(self, stream: Stream, size: int) -> None:
        stream.credit_bytes += size
        if stream.credit_bytes >= CREDIT_BYTES and not stream.input_ended:
            self._send(WINDOW_UPDATE, 0, stream.id, _uint32(stream.credit_bytes))
            stream.receive_window += stream.credit_bytes
            stream.credit_bytes = 0

    # --- sending ---------------------------------------------------------------------------

    def _send(self, kind: int, flags: int, stream_id: int, payload: bytes) -> None:
        if not self._closing:
            self._output.append(pack_frame_header(len(payload) << 8 | kind, flags, stream_id))
            self._output.append(payload)
            self._schedule_flush()

    def send_block(self, stream_id: int, block: bytes, flags: int) -> None:
        if self._must_declare_table:
            self._must_declare_table = False
            block = EMPTY_TABLE + block
        self._idle_frames = 0
        if len(block) <= MAX_FRAME_BYTES:
            self._send(HEADERS, END_HEADERS | flags, stream_id, block)
        else:
            for kind, frame_flags, fragment in split_block(block, flags):
                self._send(kind, frame_flags, stream_id, fragment)

    def send_trailers(self, stream: Stream) -> None:
        if stream.trailers:
            self.send_block(stream.id, stream.trailers, END_STREAM)
        else:
            self._send(DATA, END_STREAM, stream.id, b"")
        if not stream.input_ended:
            if stream.is_grpc:
                self._send(RST_STREAM, 0, stream.id, _uint32(NO_ERROR))
            else:
                # curl would discard the response at a reset, so the rest is received and dropped.
                room = _MAX_INT31 - stream.receive_window
                self._send(WINDOW_UPDATE, 0, stream.id, _uint32(room))
        self._close_stream(stream)

    def write_if_batch_is_full(self) -> None:
        """Count a response that need not wait for the others of this event loop iteration."""
        self._output_responses += 1
        if self._output_responses >= WRITE_BATCH_RESPONSES:
            self._write_output()

    def send_now(self, stream: Stream, data: bytes) -> bool:
        """Send data in one frame, unless it has to queue for a window or for its turn."""
        size = len(data)
        fits = size <= stream.send_window and size <= self._send_window and size <= self._allowance
        must_wait = stream.queue is not None or len(self._sendable) > 0 or self._writing_paused
        if must_wait or not (fits and 0 < size <= MAX_FRAME_BYTES):
            return False
        self._send_data_frame(stream, data)
        return True

    def _send_data_frame(self, stream: Stream, data: bytes) -> None:
        if self._ping_timer is not None:
            self._bytes_since_ping += len(data)
            if self._bytes_since_ping > BANDWIDTH_PING_DELAY_BYTES:
                self._ping_timer.cancel()
                self._ack_ping()
        self._send(DATA, 0, stream.id, data)
        self._idle_frames = 0
        self._allowance -= len(data) + FRAME_OVERHEAD_BYTES
        self._send_window -= len(data)
        stream.send_window -= len(data)

    def schedule(self, stream: Stream) -> None:
        """Send a stream's queued data, as far as its window allows."""
        if stream.queue and stream.send_window > 0:
            self._sendable[stream] = None
            self._schedule_flush()

    def _schedule_flush(self) -> None:
        if not self._flush_scheduled:
            self._flush_scheduled = True
            self.port.loop.call_soon(self._flush)

    def _flush(self) -> None:
        while self._allowance > 0 and self._can_send_data():
            stream = next(iter(self._sendable))
            del self._sendable[stream]
            self._send_queued(stream)
        self._allowance = WRITE_SLICE_BYTES
        self._flush_scheduled = False
        self._write_output()
        if self._can_send_data():
            self._flush_scheduled = True
            self.port.budget.spend_on_bytes(WRITE_SLICE_BYTES)
            self.port.budget.later(self._flush)
        elif self._final_stream >= 0 and not self._streams:
            self._close()

    def _write_output(self) -> None:
        self._output_responses = 0
        if self._output and not self.transport.is_closing():
            output, self._output = b"".join(self._output), []
            self.transport.write(output)

    def _can_send_data(self) -> bool:
        can_write = not (self._writing_paused or self._closing)
        return bool(self._sendable) and self._send_window > 0 and can_write

    def _send_queued(self, stream: Stream) -> None:
        """Send one DATA frame."""
        queue = stream.queue
        if stream.send_window <= 0 or queue is None:
            return  # SETTINGS has shrunk the window
        piece, start = queue[0], stream.sent_bytes
        size = min(len(piece) - start, MAX_FRAME_BYTES, stream.send_window, self._send_window)
        self._send_data_frame(stream, piece[start : start + size])
        stream.count_output(-size)
        stream.progress_s = self.port.now_s
        stream.sent_bytes += size
        if stream.sent_bytes == len(piece):
            queue.popleft()
            stream.sent_bytes = 0
        if queue:
            self.schedule(stream)
            return
        stream.queue = None
        if stream.is_ending:
            self.send_trailers(stream)
        elif stream.handler is not None:
            stream.handler.drained()

    # --- closing ---------------------------------------------------------------------------

    def reset_stream(self, stream: Stream, code: int) -> None:
        self._send(RST_STREAM, 0, stream.id, _uint32(code))
        self._close_stream(stream)

    def _close_stream(self, stream: Stream) -> None:
        del self._streams[stream.id]
        self._sendable.pop(stream, None)
        self.port.stream_count -= 1
        stream.release_memory()
        stream.is_open = False
        stream.queue = None
        handler, stream.handler = stream.handler, None
        if handler is not None:
            handler.reset()
        if self._final_stream >= 0:
            self._schedule_flush()

    def _send_final_goaway(self) -> None:
        if self._final_stream < 0:
            self._final_stream = self._last_stream
            self._send(GOAWAY, 0, 0, _uint32(self._final_stream) + _uint32(NO_ERROR))

    def _fail(self, code: int, reason: str) -> None:
        last = self._last_stream if self._final_stream < 0 else self._final_stream
        self._send(GOAWAY, 0, 0, _uint32(last) + _uint32(code) + reason[:200].encode())
        self._sendable.clear()
        self._flush()
        self._close()

    def _close(self) -> None:
        """Close after the output. Input is discarded meanwhile, or the kernel would drop both."""
        if self._closing:
            return
        self._stop_serving()
        self._active_s = self.port.now_s
        if self.transport.is_closing():
            return
        if not self.reads:
            self.reads = True
            self.transport.resume_reading()
        if not self.transport.can_write_eof():
            self.transport.close()
            return
        try:
            self.transport.write_eof()
        except OSError:  # the client has closed already, as gRPC's does after a GOAWAY
            self.transport.abort()

    def _stop_serving(self) -> None:
        self._closing = True
        self._input = b""
        self._block.clear()
        self._block_memory.close()
        self._output.clear()
        if self._ping_timer is not None:
            self._ping_timer.cancel()
            self._ping_timer = None
        self._in_slices(iter(list(self._streams.values())), self._close_stream, 0)


def _start_handler(stream: Stream, handler: StreamHandler | None) -> None:
    stream.headers = {}
    if handler is not None and stream.is_open and not stream.is_ending:
        stream.handler = handler
        if stream.input_ended:
            handler.data_received(b"", True)


def split_block(block: bytes, flags: int) -> list[tuple[int, int, bytes]]:
    """Return the type, flags and payload of each frame of a header block."""
    frames = []
    for at in range(0, len(block), MAX_FRAME_BYTES):
        end = at + MAX_FRAME_BYTES
        frame_flags = (0 if at else flags) | (0 if end < len(block) else END_HEADERS)
        frames.append((CONTINUATION if at else HEADERS, frame_flags, block[at:end]))
    return frames


def _without_padding(flags: int, payload: bytes, skip: int) -> bytes:
    """Return a frame's content, after `skip` bytes of other fields."""
    end = len(payload)
    if flags & PADDED:
        skip += 1
        end -= payload[0] if payload else 0
    if skip > end:
        raise _ConnectionError(PROTOCOL_ERROR, "the padding exceeds its frame")
    return payload[skip:end]


def _uint31(data: bytes, at: int) -> int:
    return (data[at] & 0x7F) << 24 | data[at + 1] << 16 | data[at + 2] << 8 | data[at + 3]


def _uint32(number: int) -> bytes:
    return number.to_bytes(4, "big")
