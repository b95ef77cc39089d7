"""One HTTP/2 connection (RFC 9113): its streams, from their first frame until they are closed.

    transport -> FrameReader -> Http2Connection -> StreamHandler
    transport <- FrameWriter <- FlowControl     <- Stream

Each new stream gets a `StreamHandler`: a gRPC call from `Port.open_call`, any other request from
`Port.open_request`. Output is collected, and written after the input that caused it, once per
event loop iteration, or after a batch of responses.

Limits: a stream's unconsumed input is limited by its window, and all input and output by the port's
totals. The last fifth of each total is reserved for connections that hold little. Input is not read
while the client does not read, or while the iteration's budget is spent. Floods of frames that
achieve nothing end the connection.

Invariant: a handler gets no call after its stream is closed, and `reset` at most once.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Iterator
from functools import partial
from typing import TYPE_CHECKING, Final, Protocol, cast
from urllib.parse import quote

from kvraft.lib.grpc_codes import Code
from kvraft.lib.http.slots import PRESSURE_THRESHOLD
from kvraft.lib.program.memory import report_exhaustion
from kvraft.server.http.buffers import Reservation
from kvraft.server.http.header_blocks import (
    MAX_HEADER_BYTES,
    BlockDecoder,
    BlockError,
    encode_block,
)
from kvraft.server.http.http2_flow import (
    WRITE_SLICE_BYTES,
    FlowControl,
    StreamFlow,
)
from kvraft.server.http.http2_frames import (
    ACK,
    CANCEL,
    COMPRESSION_ERROR,
    CONNECTION,
    CONTINUATION,
    DATA,
    ENABLE_PUSH,
    END_STREAM,
    ENHANCE_YOUR_CALM,
    FLOW_CONTROL_ERROR,
    HEADER_TABLE_SIZE,
    HEADERS,
    INITIAL_WINDOW_SIZE,
    INTERNAL_ERROR,
    MAX_CONCURRENT_STREAMS,
    MAX_FRAME_BYTES,
    MAX_FRAME_SIZE,
    MAX_HEADER_LIST_SIZE,
    MAX_INT31,
    NO_ERROR,
    NO_FLAGS,
    PING,
    PREFACE,
    PROTOCOL_ERROR,
    REFUSED_STREAM,
    RST_STREAM,
    SETTING,
    SETTINGS,
    STREAM_CLOSED,
    WINDOW_UPDATE,
    ConnectionViolation,
    Frame,
    FrameReader,
    FrameWriter,
    uint31,
)
from kvraft.server.http.limits import (
    HEAVY_BYTES,
    LINGER_TIMEOUT_S,
    SMALL_INPUT_BYTES,
)
from kvraft.server.http.response import NO_GRPC, TOO_MANY_CALLS
from kvraft.server.http.scheduling import BYTES_PER_US, Share
from kvraft.server.http.tls_transport import half_close, send_queue_bytes

if TYPE_CHECKING:
    from kvraft.server.http.port import Port

# The limit of streams per connection is generous, because each watch may hold a stream for days.
MAX_STREAMS: Final = 8192
# A connection with more streams than this may not use the last fifth of the port's limits (see
# `is_heavy`). Most clients have fewer.
HEAVY_STREAMS: Final = 64
# A connection is closed when its count of resets exceeds this, so a client can cancel all its calls
# at once, but not over and over. Each refused stream also counts as a reset, and so does an empty
# DATA frame that ends a stream that is already closed.
MAX_RESETS: Final = MAX_STREAMS + 1000
# A connection's count of resets drops by this much per second, so a client may keep up this rate.
# The server handles it easily.
RESETS_PER_S: Final = 1000
# More pings, settings and empty frames than this in one second end the connection, to stop a flood.
# The count restarts whenever the server sends headers or data.
MAX_IDLE_FRAMES: Final = 1000
# The header limit if v2 is served, because its URLs may contain values. curl has the same limit.
MAX_PLAIN_HEADER_BYTES: Final = 64 << 10
# While the port exceeds its limit of unsent bytes, a stalled stream ends after two sweeps.
FULL_STALL_TIMEOUT_S: Final = 2
# While other work waits for the event loop (see `scheduling`), a connection parses at most this
# many frames in a row, which takes about a millisecond.
TURN_FRAMES: Final = 32
# The most responses per write. The client handles one batch and sends its next requests while the
# server works on the rest. Smaller batches would cost more in writes than they gain.
WRITE_BATCH_RESPONSES: Final = 16
# Each received frame is charged this much to the loop's budget (see `scheduling`). Its payload is
# charged separately.
FRAME_COST_US: Final = 5
# A header block below `USUAL_BLOCK_BYTES` is charged this much to the loop's budget. The charge
# covers a whole small call. Closing a stream in `_in_slices` is charged the same.
STREAM_COST_US: Final = 75
# Checking the deadlines of one stream costs this much.
SWEEP_COST_US: Final = 2
# A usual call's header block is smaller than this. Larger blocks are charged by their size.
USUAL_BLOCK_BYTES: Final = 300
# Once a stream has queued this many pieces, further ones are joined up to `JOINED_PIECE_BYTES`.
# Otherwise a queue of tiny messages would take twice the memory that is counted for it.
SEPARATE_PIECES: Final = 16
JOINED_PIECE_BYTES: Final = 1024
# A gRPC status message is cut to this length, so that it fits into one frame when escaped.
MAX_MESSAGE_CHARS: Final = 1000
# `send_away` keeps a younger connection. gRPC clients reconnect at once after GOAWAY, so those that
# reach the same server again would do that in a tight loop.
MIN_SEND_AWAY_AGE_S: Final = 5

_DRAIN_PING: Final = b"draining"
_GRPC_TYPES: Final = (b"application/grpc", b"application/grpc+", b"application/grpc;")
_STATUS_200: Final = b"\x88"  # an index into the static table

GRPC_HEADERS: Final = _STATUS_200 + encode_block([(b"content-type", b"application/grpc")])

log = logging.getLogger("kvraft.etcdhttp")


def grpc_status(code: int, message: str) -> bytes:
    """Encode the trailers that end a gRPC call; they must fit into one frame."""
    fields = [(b"grpc-status", b"%d" % code)]
    if message:
        fields.append(
            (b"grpc-message", quote(message[:MAX_MESSAGE_CHARS], " :;,()`'\"/=").encode())
        )
    return encode_block(fields)


# Not a reset: gRPC clients resume a watch after Unavailable, but give it up after CANCEL.
_STALLED: Final = grpc_status(
    Code.UNAVAILABLE, "kvraft: the client has stopped reading this call's responses"
)
_TOO_MANY_CALLS: Final = GRPC_HEADERS + grpc_status(Code.UNAVAILABLE, TOO_MANY_CALLS)
_ONLY_GRPC: Final = grpc_status(
    Code.INVALID_ARGUMENT, "only gRPC is served over HTTP/2; use HTTP/1.1"
)


class StreamHandler(Protocol):
    """Serves the request of one stream."""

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


class Stream(StreamFlow):
    """One request and its response. After it is closed, its methods do nothing.

    A handler responds with `send_headers`, any number of `write`s, and `end`.
    """

    def __init__(
        self, connection: Http2Connection, stream_id: int, headers: dict[bytes, bytes]
    ) -> None:
        super().__init__(stream_id, connection.flow)
        self.connection = connection
        self.headers = headers  # only until the handler has been created
        self.handler: StreamHandler | None = None
        self.is_open = True
        self.input_memory = Reservation(connection.port.request_buffers)  # not yet consumed
        self.queue_memory = Reservation(connection.port.response_buffers)
        # This is when the queue was created or last sent data. It is used to detect a stalled
        # stream.
        self.progress_s = 0.0
        self.is_grpc = True
        self.is_ending = False  # `end` has been called
        self.trailers = b""

    def count_input(self, change: int) -> None:
        """Count memory that the request takes, at most until the stream is closed."""
        if self.is_open:
            self.input_memory.add(change)
            self.connection.held_bytes += change

    def _count_output(self, change: int) -> None:
        self.queue_memory.add(change)
        self.connection.held_bytes += change

    def release_memory(self) -> None:
        """Stop counting the input and the queue: the stream is closed."""
        self.connection.held_bytes -= self.input_memory.size_bytes + self.queue_memory.size_bytes
        self.input_memory.close()
        self.queue_memory.close()

    def has_room_for(self, size: int) -> bool:
        """Whether the port has room for more input. Small input is limited only by stream count."""
        if self.input_memory.size_bytes + size <= SMALL_INPUT_BYTES:
            return True
        pool = self.connection.port.request_buffers
        return not self.connection.exceeds(pool.used_bytes, pool.limit_bytes)

    def consumed(self, size: int) -> None:
        """Report that input is no longer buffered, so that the client may send more."""
        if self.is_open:
            self.count_input(-size)
            self.connection.flow.return_credit(self, size)

    def send_headers(self, block: bytes) -> None:
        """Begin the response with an encoded header block."""
        if self.is_open:
            self.connection.writer.send_block(self.id, block, NO_FLAGS)

    def write(self, pieces: list[bytes]) -> None:
        """Send data, or queue it without limit: the handler watches `queue_memory`."""
        flow = self.connection.flow
        if not self.is_open or (len(pieces) == 1 and flow.send_now(self, pieces[0])):
            return
        for piece in pieces:
            if piece:
                if self.queue is None:
                    self.queue = deque()
                    self.progress_s = self.connection.port.now_s
                queue = self.queue
                if (
                    len(queue) >= SEPARATE_PIECES
                    and len(queue[-1]) + len(piece) <= JOINED_PIECE_BYTES
                ):
                    queue[-1] += piece
                else:
                    queue.append(piece)
                self._count_output(len(piece))
        flow.schedule(self)

    def on_dequeued(self, size: int) -> None:
        self._count_output(-size)
        self.progress_s = self.connection.port.now_s
        if self.queue is not None:
            return
        if self.is_ending:
            self.connection.send_trailers(self)
        elif self.handler is not None:
            self.handler.drained()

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
        self.writer = FrameWriter(port.loop, self._flush)
        self.flow = FlowControl(self.writer, port.max_call_bytes)
        # `reads` is False while received frames wait to be handled. The transport is paused then.
        self.reads = True
        self.held_bytes = 0  # the input and output of its streams
        self.share = Share()
        # This counts the requests in progress that are not gRPC calls. Each one after the first
        # counts toward the port's connection limit.
        self.request_count = 0
        self.on_lost: Callable[[Http2Connection], None] | None = None
        only_grpc = port.open_request is None
        self._max_header_bytes = MAX_HEADER_BYTES if only_grpc else MAX_PLAIN_HEADER_BYTES
        self.reader = FrameReader(port.request_buffers, self._max_header_bytes)
        self._decoder = BlockDecoder(self._max_header_bytes)
        self._streams: dict[int, Stream] = {}
        self._last_stream = 0
        # This is the ID of the last stream that is served, or -1 until the final GOAWAY is sent.
        self._final_stream = -1
        self._output_responses = 0  # see `write_if_batch_is_full`
        self._parse_scheduled = False
        self._unparsed_memory = Reservation(port.unparsed_buffers)
        self._transport_memory = Reservation(port.response_buffers)  # output that is not sent yet
        # `check_deadline` last found this much output waiting for the client. A decrease shows that
        # the client is reading.
        self._undelivered_bytes = 0
        self._idle_frames = self._resets = 0
        self._opened_s = self._active_s = port.now_s
        self._is_close_announced = False

    @property
    def preface(self) -> bytes:
        """The client's preface, which says whether a proxy relays the connection."""
        return self.reader.preface

    @property
    def stream_window(self) -> int:
        """How much the client may send on a stream before its handler consumes any."""
        return self.flow.stream_window

    # --- the transport ---------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        self.port.connections.add(self)
        settings = (
            SETTING.pack(HEADER_TABLE_SIZE, 0),
            SETTING.pack(MAX_CONCURRENT_STREAMS, MAX_STREAMS),
            SETTING.pack(INITIAL_WINDOW_SIZE, self.stream_window),
            SETTING.pack(MAX_HEADER_LIST_SIZE, self._max_header_bytes),
        )
        self.writer.send(SETTINGS, NO_FLAGS, CONNECTION, b"".join(settings))
        self.flow.open_window()

    def connection_lost(self, exc: Exception | None) -> None:
        self._stop_serving()
        self._transport_memory.close()
        self.port.gone(self)
        if self.on_lost is not None:
            self.on_lost(self)

    def eof_received(self) -> bool:
        self._flush()
        self._stop_serving()
        return False

    def pause_writing(self) -> None:
        self.writer.is_paused = True
        self._active_s = self.port.now_s
        self._transport_memory.resize(self.transport.get_write_buffer_size())

    def resume_writing(self) -> None:
        self.writer.is_paused = False
        self._active_s = self.port.now_s
        self._transport_memory.resize(0)
        self.writer.schedule_flush()
        self._schedule_parse()

    # --- the port --------------------------------------------------------------------------

    def is_evictable(self) -> bool:
        """Whether the port may close this connection to make room for another."""
        return not self._streams

    def is_heavy(self) -> bool:
        """Whether it holds so much that it must leave the port's reserve to others."""
        return len(self._streams) > HEAVY_STREAMS or self.held_bytes > HEAVY_BYTES

    def exceeds(self, total: int, limit: int) -> bool:
        """Whether a total of the port leaves no room for this connection."""
        return total > PRESSURE_THRESHOLD * limit and (total > limit or self.is_heavy())

    def abort(self) -> None:
        """Close at once, and drop the output."""
        self._stop_serving()
        self.transport.abort()

    def announce_close(self) -> None:
        """Begin a graceful shutdown: calls that are on their way are still served."""
        if not self._is_close_announced:
            self._is_close_announced = True
            self.writer.send_goaway(MAX_INT31, NO_ERROR)
            self.writer.send(PING, NO_FLAGS, CONNECTION, _DRAIN_PING)

    def send_away(self) -> None:
        """Make the client open a new connection for its next call; open streams continue."""
        if self.port.now_s - self._opened_s >= MIN_SEND_AWAY_AGE_S:
            self.announce_close()

    def drain(self) -> None:
        """Complete the short calls, end the others, then close."""
        self._send_final_goaway()
        for stream in list(self._streams.values()):
            if stream.handler is not None:
                stream.handler.shut_down()
        self.writer.schedule_flush()

    def check_deadline(self, now_s: float) -> None:
        """End the connection or its streams if they are idle or stalled; called once a second."""
        self._idle_frames = 0
        self._resets = max(0, self._resets - RESETS_PER_S)
        timeouts = self.port.timeouts
        unsent_bytes = self.transport.get_write_buffer_size()
        undelivered_bytes = unsent_bytes
        if unsent_bytes or self.writer.is_closed:
            undelivered_bytes += send_queue_bytes(self.transport)
        if self.port.counts_as_progress(self._undelivered_bytes, undelivered_bytes):
            self._active_s = now_s
        self._undelivered_bytes = undelivered_bytes
        self._transport_memory.resize(unsent_bytes)
        waited_s = now_s - self._active_s
        if self.writer.is_closed or self.writer.is_paused:
            is_sending = self.writer.is_paused or undelivered_bytes > 0
            if waited_s > (timeouts.stall_s if is_sending else LINGER_TIMEOUT_S):
                self.abort()
        elif self._streams:
            self._active_s = now_s
        elif waited_s > (timeouts.idle_s if self.reader.has_settings else timeouts.head_s):
            self.drain()
        elif timeouts.evicts_idle and not unsent_bytes:
            self.port.evictable.append((self._active_s, self))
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
        if not self.writer.is_closed:
            self.reader.feed(data)
            self._parse()

    def _schedule_parse(self) -> None:
        if not (self._parse_scheduled or self.reads):
            self._parse_scheduled = True
            self.port.budget.later(self._resume_parsing)

    def _resume_parsing(self) -> None:
        self._parse_scheduled = False
        self._parse()

    def _parse(self) -> None:
        if self.writer.is_closed:
            return
        if self.transport.is_closing():
            # Stop now, because `connection_lost` may be called much later.
            self._stop_serving()
            return
        flushes, self.writer.is_flush_due = not self.writer.is_flush_due, True
        try:
            is_done = self._parse_frames()
            self._count_unparsed()
        except ConnectionViolation as violation:
            self._fail(violation.code, str(violation))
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
        if not self.writer.is_paused:
            self._schedule_parse()

    def _parse_frames(self) -> bool:
        """Handle the complete frames; False if some have to wait."""
        reader, budget, count = self.reader, self.port.budget, 0
        while reader.has_frame():
            count += 1
            turn_is_over = count > TURN_FRAMES and budget.is_contended()
            if budget.full or turn_is_over or self.writer.is_paused:
                return False
            frame = reader.take_frame()
            budget.spend(FRAME_COST_US + frame.size // BYTES_PER_US)
            self._on_frame(frame)
        return True

    def _count_unparsed(self) -> None:
        size = self.reader.buffered_bytes()
        if size != self._unparsed_memory.size_bytes:
            self._unparsed_memory.resize(size)
            if size > SMALL_INPUT_BYTES and self.port.unparsed_buffers.is_full():
                raise ConnectionViolation(
                    ENHANCE_YOUR_CALM, "the server has too much input waiting"
                )

    def _on_frame(self, frame: Frame) -> None:
        kind = frame.kind
        if kind == DATA:
            self._on_data(frame)
        elif kind in (HEADERS, CONTINUATION):
            if (headers := self.reader.join_block(frame)) is not None:
                self._on_headers(headers)
        elif kind == WINDOW_UPDATE:
            self._on_window_update(frame.stream_id, uint31(frame.payload, 0))
        elif kind == RST_STREAM:
            stream = self._find(frame.stream_id)
            self._count_reset()
            if stream is not None:
                self._close_stream(stream)
        else:
            self._count_idle_frame()
            if kind == SETTINGS and not frame.flags & ACK:
                self._on_settings(frame.payload)
            elif kind == PING and not frame.flags & ACK:
                self.writer.acknowledge_ping(frame.payload)
            elif kind == PING and frame.payload == _DRAIN_PING and self._is_close_announced:
                self._send_final_goaway()

    def _find(self, stream_id: int) -> Stream | None:
        """Return a stream; None if it is closed, since frames for it may still be on their way."""
        if not stream_id & 1 or stream_id > self._last_stream:
            raise ConnectionViolation(PROTOCOL_ERROR, "a frame for a stream that has not begun")
        return self._streams.get(stream_id)

    def _count_idle_frame(self) -> None:
        if self.writer.has_responded:
            self.writer.has_responded = False
            self._idle_frames = 0
        self._idle_frames += 1
        if self._idle_frames > MAX_IDLE_FRAMES:
            raise ConnectionViolation(ENHANCE_YOUR_CALM, "too many control or empty frames")

    def _count_reset(self) -> None:
        self._resets += 1
        if self._resets > MAX_RESETS:
            raise ConnectionViolation(ENHANCE_YOUR_CALM, "too many streams were reset")

    def _on_settings(self, payload: bytes) -> None:
        window = self.flow.peer_window
        for name, value in SETTING.iter_unpack(payload):
            if name == HEADER_TABLE_SIZE:
                self.writer.must_declare_table = True
            elif name == INITIAL_WINDOW_SIZE:
                window = value
                if value > MAX_INT31:
                    raise ConnectionViolation(FLOW_CONTROL_ERROR, "the initial window is too large")
            elif (name == ENABLE_PUSH and value > 1) or (
                name == MAX_FRAME_SIZE and not MAX_FRAME_BYTES <= value < 1 << 24
            ):
                raise ConnectionViolation(PROTOCOL_ERROR, "a setting is out of range")
        self.writer.send(SETTINGS, ACK, CONNECTION, b"")
        self.port.budget.spend(len(payload) // 20 + len(self._streams) // 2)
        # SETTINGS updates every stream, so each 100 streams count as one more frame toward
        # `MAX_IDLE_FRAMES`. Otherwise a costly flood could stay under that limit.
        self._idle_frames += len(self._streams) // 100
        self.flow.set_peer_window(window, self._streams.values())

    def _on_window_update(self, stream_id: int, increment: int) -> None:
        if stream_id == CONNECTION:
            self.flow.grow_connection_window(increment)
        elif (stream := self._find(stream_id)) is not None:
            code = self.flow.grow_stream_window(stream, increment)
            if code != NO_ERROR:
                self.reset_stream(stream, code)

    def _on_headers(self, frame: Frame) -> None:
        size = len(frame.payload)
        self.port.budget.spend(STREAM_COST_US if size < USUAL_BLOCK_BYTES else size // 2)
        try:
            headers = self._decoder.decode(frame.payload)
        except BlockError as error:
            raise ConnectionViolation(COMPRESSION_ERROR, str(error)) from None
        ended = frame.flags & END_STREAM != 0
        if frame.stream_id > self._last_stream:
            self._last_stream = frame.stream_id
            self._open_stream(Stream(self, frame.stream_id, headers), ended)
            return
        # Further headers on a stream are trailers. They must end the request, and their fields are
        # ignored.
        stream = self._streams.get(frame.stream_id)
        if stream is None:
            self._count_idle_frame()
        elif ended:
            self._deliver(stream, b"", 0, True)
        else:
            self.reset_stream(stream, PROTOCOL_ERROR)

    def _open_stream(self, stream: Stream, ended: bool) -> None:
        headers, open_call = stream.headers, self.port.open_call
        self._active_s = self.port.now_s
        is_grpc = headers.get(b"content-type", b"")[:17] in _GRPC_TYPES
        is_full = self.exceeds(self.port.stream_count, self.port.max_calls - 1)
        if is_full or len(self._streams) >= MAX_STREAMS or self._final_stream >= 0:
            self._count_reset()
            # A reset names no cause, but lets a client repeat the call on another connection.
            has_status = is_full and is_grpc and self._final_stream < 0
            if has_status:
                self.writer.send_block(stream.id, _TOO_MANY_CALLS, END_STREAM)
            if not (has_status and ended):
                self.writer.send_reset(stream.id, NO_ERROR if has_status else REFUSED_STREAM)
            return
        self._streams[stream.id] = stream
        self.port.stream_count += 1
        stream.input_ended = ended
        # On a relayed connection, a plain request would bypass the rules of the proxy.
        open_request = self.port.open_request if not is_grpc and self.preface == PREFACE else None
        if not (headers.get(b":method") and headers.get(b":path")):
            self.reset_stream(stream, PROTOCOL_ERROR)
        elif open_request is not None:
            stream.is_grpc = False
            _start_handler(stream, open_request(stream))
        elif not is_grpc or headers[b":method"] != b"POST":
            status = encode_block([(b":status", b"405" if is_grpc else b"415")])
            stream.end(status + _ONLY_GRPC)
        elif open_call is None:
            stream.end(GRPC_HEADERS + grpc_status(Code.UNIMPLEMENTED, NO_GRPC))
        else:
            _start_handler(stream, open_call(stream))

    def _on_data(self, frame: Frame) -> None:
        stream = self._find(frame.stream_id)
        data, ended = frame.payload, frame.flags & END_STREAM != 0
        if not data and not ended:
            self._count_idle_frame()
        elif not data and stream is None:
            # The client has ended its input on a stream that is already closed. That may happen
            # once per stream, so it counts toward `MAX_RESETS` instead of the smaller
            # `MAX_IDLE_FRAMES`.
            self._count_reset()
        self.flow.count_received(frame.size)
        if stream is not None:
            self._deliver(stream, data, frame.size, ended)

    def _deliver(self, stream: Stream, data: bytes, frame_bytes: int, ended: bool) -> None:
        stream.receive_window -= frame_bytes
        if stream.input_ended or stream.receive_window < 0:
            self.reset_stream(stream, STREAM_CLOSED if stream.input_ended else FLOW_CONTROL_ERROR)
        elif not stream.has_room_for(len(data)):
            self.reset_stream(stream, ENHANCE_YOUR_CALM)
        else:
            stream.input_ended = ended
            self.flow.return_credit(stream, frame_bytes - len(data))  # the padding
            if stream.handler is not None:
                stream.count_input(len(data))
                stream.handler.data_received(data, ended)

    # --- sending ---------------------------------------------------------------------------

    def send_trailers(self, stream: Stream) -> None:
        """End a response at once, and close its stream."""
        if stream.trailers:
            self.writer.send_block(stream.id, stream.trailers, END_STREAM)
        else:
            self.writer.send(DATA, END_STREAM, stream.id, b"")
        if not stream.input_ended:
            if stream.is_grpc:
                self.writer.send_reset(stream.id, NO_ERROR)
            else:
                # The rest of the request is accepted and dropped, because curl would discard the
                # response after a reset.
                self.flow.lift_window(stream)
        self._close_stream(stream)

    def write_if_batch_is_full(self) -> None:
        """Count a response that need not wait for the others of this event loop iteration."""
        self._output_responses += 1
        if self._output_responses >= WRITE_BATCH_RESPONSES:
            self._write_output()

    def _flush(self) -> None:
        self.flow.send_slice()
        self.writer.is_flush_due = False
        self._write_output()
        if self.flow.can_send():
            self.writer.is_flush_due = True
            self.port.budget.spend_on_bytes(WRITE_SLICE_BYTES)
            self.port.budget.later(self._flush)
        elif self._final_stream >= 0 and not self._streams:
            self._close()

    def _write_output(self) -> None:
        self._output_responses = 0
        output = self.writer.take()
        if output and not self.transport.is_closing():
            self.transport.write(output)

    # --- closing ---------------------------------------------------------------------------

    def reset_stream(self, stream: Stream, code: int) -> None:
        """Close an open stream with an error code, and tell its handler."""
        self.writer.send_reset(stream.id, code)
        self._close_stream(stream)

    def _close_stream(self, stream: Stream) -> None:
        del self._streams[stream.id]
        self.flow.discard(stream)
        self.port.stream_count -= 1
        stream.release_memory()
        stream.is_open = False
        handler, stream.handler = stream.handler, None
        if handler is not None:
            handler.reset()
        if self._final_stream >= 0:
            self.writer.schedule_flush()

    def _send_final_goaway(self) -> None:
        if self._final_stream < 0:
            self._is_close_announced = True
            self._final_stream = self._last_stream
            self.writer.send_goaway(self._final_stream, NO_ERROR)

    def _fail(self, code: int, reason: str) -> None:
        last = self._last_stream if self._final_stream < 0 else self._final_stream
        self.writer.send_goaway(last, code, reason)
        self.flow.stop()
        self._flush()
        self._close()

    def _close(self) -> None:
        """Close after the output. Drain the input, or the kernel would drop that output."""
        if self.writer.is_closed:
            return
        self._stop_serving()
        self._active_s = self.port.now_s
        if self.transport.is_closing():
            return
        if not self.reads:
            self.reads = True
            self.transport.resume_reading()
        half_close(self.transport)

    def _stop_serving(self) -> None:
        self.reader.close()
        self._unparsed_memory.close()
        self.writer.close()
        self._in_slices(iter(list(self._streams.values())), self._close_stream, 0)


def _start_handler(stream: Stream, handler: StreamHandler | None) -> None:
    stream.headers = {}
    if handler is not None and stream.is_open and not stream.is_ending:
        stream.handler = handler
        if stream.input_ended:
            handler.data_received(b"", True)
