"""The flow control of HTTP/2 (RFC 9113, section 5.2): when data may be received and sent.

Each direction has a window for the connection, and one for each stream. DATA takes from both, and
WINDOW_UPDATE adds to one of them.

Receiving: the connection's window is refilled when data arrives, but a stream's only when its
handler has consumed the data. So a slow handler stops its own client, and no other stream.

Sending: data that cannot be sent at once waits in its stream's queue, and the streams take turns,
one frame each. With a connection window of 30,000 bytes:

    stream 1 queues 40,000 bytes, and stream 3 queues 100
    sent: 16,384 of stream 1; 100 of stream 3; 13,516 of stream 1
    the other 10,100 wait for a WINDOW_UPDATE

Invariant: a stream that has queued data and a positive window is waiting for its turn.
"""

from abc import abstractmethod
from collections import deque
from collections.abc import Iterable
from typing import Final

from kvraft.server.http.http2_frames import (
    CONNECTION,
    FLOW_CONTROL_ERROR,
    MAX_FRAME_BYTES,
    MAX_INT31,
    NO_ERROR,
    PROTOCOL_ERROR,
    ConnectionViolation,
    FrameWriter,
)

DEFAULT_WINDOW_BYTES: Final = 65535  # the protocol's initial size of every window
# The connection's receive window is refilled as data arrives. So it limits only the bytes in
# flight, and not the buffered input.
CONNECTION_WINDOW_BYTES: Final = 16 << 20
# A stream's receive window is refilled once this much input has been consumed, so that few
# WINDOW_UPDATE frames are needed.
CREDIT_BYTES: Final = 32 << 10
# A connection sends up to about this much data per flush, which takes 0.5 ms with TLS.
WRITE_SLICE_BYTES: Final = 256 << 10
# Each DATA frame counts this much extra toward `WRITE_SLICE_BYTES`, because even a tiny frame takes
# time to send.
FRAME_OVERHEAD_BYTES: Final = 250


class StreamFlow:
    """The windows and the queued output of one stream; the base class of `http2.Stream`."""

    def __init__(self, stream_id: int, control: FlowControl) -> None:
        self.id = stream_id
        self.input_ended = False
        self.receive_window = control.stream_window
        self.credit_bytes = 0  # consumed and not yet returned
        self.send_window = control.peer_window
        # The queue exists only while it has pieces, because even an empty deque is large.
        self.queue: deque[bytes] | None = None
        self.sent_bytes = 0  # of `queue[0]`

    @abstractmethod
    def on_dequeued(self, size: int) -> None:
        """Called after a frame that has freed `size` bytes; `queue` is None if it is now empty."""


class FlowControl:
    """The windows of one connection, and the turns of its streams."""

    def __init__(self, writer: FrameWriter, max_message_bytes: int) -> None:
        # A whole message must fit, since a handler consumes only whole messages.
        self.stream_window = max(DEFAULT_WINDOW_BYTES, max_message_bytes + 2 * CREDIT_BYTES)
        self.peer_window = DEFAULT_WINDOW_BYTES  # the send window of a new stream
        self._writer = writer
        self._credit_bytes = 0  # received and not yet returned
        self._send_window = DEFAULT_WINDOW_BYTES
        # These streams have queued data and send in this order. Each had a positive window when it
        # was added, but SETTINGS may have shrunk the window since.
        self._turns: dict[StreamFlow, None] = {}
        # This much of `WRITE_SLICE_BYTES` is left for the next flush, which then resets it.
        self._slice_bytes = WRITE_SLICE_BYTES

    # --- receiving -------------------------------------------------------------------------

    def open_window(self) -> None:
        """Enlarge the connection's receive window, which no setting can do."""
        self._writer.send_window_update(CONNECTION, CONNECTION_WINDOW_BYTES - DEFAULT_WINDOW_BYTES)

    def count_received(self, size: int) -> None:
        """Return a DATA frame's part of the connection's window, even if its stream is closed."""
        self._credit_bytes += size
        if self._credit_bytes >= CONNECTION_WINDOW_BYTES // 4:
            self._writer.send_window_update(CONNECTION, self._credit_bytes)
            self._credit_bytes = 0

    def return_credit(self, stream: StreamFlow, size: int) -> None:
        """Return window credit to the client for input that is no longer buffered."""
        stream.credit_bytes += size
        if stream.credit_bytes >= CREDIT_BYTES and not stream.input_ended:
            self._writer.send_window_update(stream.id, stream.credit_bytes)
            stream.receive_window += stream.credit_bytes
            stream.credit_bytes = 0

    def lift_window(self, stream: StreamFlow) -> None:
        """Let the client send the rest of a request, which will be dropped."""
        self._writer.send_window_update(stream.id, MAX_INT31 - stream.receive_window)

    # --- the client's windows --------------------------------------------------------------

    def set_peer_window(self, window: int, streams: Iterable[StreamFlow]) -> None:
        """Apply the initial window, also to open streams, whose windows may become negative.

        Raises ConnectionViolation.
        """
        change, self.peer_window = window - self.peer_window, window
        for stream in streams:
            stream.send_window += change
            if stream.send_window > MAX_INT31:
                raise ConnectionViolation(FLOW_CONTROL_ERROR, "a window is too large")
            self.schedule(stream)

    def grow_connection_window(self, increment: int) -> None:
        """Apply a WINDOW_UPDATE of the connection. Raises ConnectionViolation."""
        self._send_window += increment
        if code := _update_error(increment, self._send_window):
            raise ConnectionViolation(code, "invalid WINDOW_UPDATE")
        self._writer.schedule_flush()

    def grow_stream_window(self, stream: StreamFlow, increment: int) -> int:
        """Apply a WINDOW_UPDATE. Return NO_ERROR, or the code with which to reset the stream."""
        stream.send_window += increment
        code = _update_error(increment, stream.send_window)
        if code == NO_ERROR:
            self.schedule(stream)
        return code

    # --- sending ---------------------------------------------------------------------------

    def send_now(self, stream: StreamFlow, data: bytes) -> bool:
        """Send data in one frame; False if it has to queue for a window or for its turn."""
        size = len(data)
        fits = size <= stream.send_window and size <= self._send_window
        must_wait = stream.queue is not None or len(self._turns) > 0 or self._writer.is_paused
        if must_wait or not (fits and 0 < size <= MAX_FRAME_BYTES and size <= self._slice_bytes):
            return False
        self._send_frame(stream, data)
        return True

    def schedule(self, stream: StreamFlow) -> None:
        """Have a stream's queued data sent, as far as its window allows."""
        if stream.queue and stream.send_window > 0:
            self._turns[stream] = None
            self._writer.schedule_flush()

    def discard(self, stream: StreamFlow) -> None:
        """Drop the queued data of a stream that is closed."""
        if stream.queue is not None:
            stream.queue = None
            self._turns.pop(stream, None)

    def stop(self) -> None:
        """Send none of the queued data, because the connection has failed."""
        self._turns.clear()

    def can_send(self) -> bool:
        """Whether queued data waits for nothing but `send_slice`."""
        can_write = not (self._writer.is_paused or self._writer.is_closed)
        return len(self._turns) > 0 and self._send_window > 0 and can_write

    def send_slice(self) -> None:
        """Send queued data until this flush has WRITE_SLICE_BYTES, and begin the next slice."""
        while self._slice_bytes > 0 and self.can_send():
            stream = next(iter(self._turns))
            del self._turns[stream]
            self._take_turn(stream)
        self._slice_bytes = WRITE_SLICE_BYTES

    def _take_turn(self, stream: StreamFlow) -> None:
        queue = stream.queue
        if stream.send_window <= 0 or queue is None:
            return  # SETTINGS has shrunk the window
        piece, start = queue[0], stream.sent_bytes
        size = min(len(piece) - start, MAX_FRAME_BYTES, stream.send_window, self._send_window)
        self._send_frame(stream, memoryview(piece)[start : start + size])
        stream.sent_bytes += size
        if stream.sent_bytes == len(piece):
            queue.popleft()
            stream.sent_bytes = 0
        if queue:
            self.schedule(stream)
        else:
            stream.queue = None
        stream.on_dequeued(0 if stream.sent_bytes else len(piece))

    def _send_frame(self, stream: StreamFlow, data: bytes | memoryview) -> None:
        self._writer.send_data(stream.id, data)
        self._slice_bytes -= len(data) + FRAME_OVERHEAD_BYTES
        self._send_window -= len(data)
        stream.send_window -= len(data)


def _update_error(increment: int, window: int) -> int:
    """Return the error code for a WINDOW_UPDATE that has led to this window."""
    if not increment:
        return PROTOCOL_ERROR
    return FLOW_CONTROL_ERROR if window > MAX_INT31 else NO_ERROR
