"""gRPC over one HTTP/2 stream: length-prefixed messages, then the status in the trailers."""

from collections.abc import Callable, Mapping
from typing import Final

from kvraft.core.mvcc.errors import TOO_MANY_REQUESTS, Code, RpcError
from kvraft.core.mvcc.slices import Steps
from kvraft.core.mvcc.templates import lease_id_in
from kvraft.core.replica.outcomes import Unavailable
from kvraft.lib import protobuf
from kvraft.lib.protobuf import Message
from kvraft.server.api.access import client_address, common_name
from kvraft.server.http.http2 import GRPC_HEADERS, Stream, grpc_status
from kvraft.server.http.http2_frames import PREFACE, READ_ONLY_PREFACE
from kvraft.server.v3.backend import Backend, message_prefix
from kvraft.server.v3.call import MAX_FIELD_BYTES, Call, LongRequest, Method, memory_of
from kvraft.server.v3.compression import decompress

# A stream's next response waits while more than this many bytes of earlier responses are queued.
# While the port's responses exceed their limit, it waits for all of them.
MAX_QUEUED_BYTES: Final = 16 << 10

_PREFIX_BYTES: Final = 5  # a compression flag and a length
_OK: Final = grpc_status(Code.OK, "")


def open_call(
    backend: Backend,
    read_only_methods: Mapping[bytes, Method],
    methods: Mapping[bytes, Method],
    stream: Stream,
) -> GrpcCall | None:
    """Start the call of a new stream, or reject it."""
    path = stream.headers[b":path"]
    is_read_only = stream.connection.preface == READ_ONLY_PREFACE
    method = (read_only_methods if is_read_only else methods).get(path)
    if method is None:
        message = f"unknown method {path.decode(errors='replace')}"
        stream.end(GRPC_HEADERS + grpc_status(Code.UNIMPLEMENTED, message))
        return None
    call = GrpcCall(backend, method, stream)
    call.start()
    return call


def message_too_large(size: int, limit: int) -> RpcError:
    """Return the error for a request of `size` bytes that exceeds `limit`."""
    message = f"grpc: received message larger than max ({size} vs. {limit})"
    return RpcError(Code.RESOURCE_EXHAUSTED, message)


def encode_message(response: Message, on_slice: Callable[[int], None]) -> Steps[list[bytes]]:
    """Encode a length-prefixed gRPC message. `on_slice` gets each slice's size, and may raise."""
    pieces = yield from protobuf.encode_in_slices(response, on_slice)
    pieces[0] = message_prefix(sum(map(len, pieces))) + pieces[0]
    return pieces


class GrpcCall(Call):
    """Implements `http2.StreamHandler`."""

    def __init__(self, backend: Backend, method: Method, stream: Stream) -> None:
        headers = stream.headers
        token = headers.get(b"token") or headers.get(b"authorization", b"")
        has_leader, timeout = headers.get(b"hasleader"), headers.get(b"grpc-timeout")
        super().__init__(backend, method, token, has_leader, timeout)
        method.metrics.count_client(headers.get(b"client-api-version"))
        self.share = stream.connection.share
        self._stream = stream
        self._path = headers[b":path"]
        self._encoding = headers.get(b"grpc-encoding", b"")[:MAX_FIELD_BYTES]
        # This much memory is reserved for the decoded request, until the method polls for the next
        # one or the call ends.
        self._request_bytes = 0
        self._input = b""
        self._at = 0  # where its next message begins
        self._later_input: bytearray | None = None  # collected until it completes a message
        self._last_input_s = backend.port.now_s
        self._has_request = False
        self._has_sent_headers = False

    def data_received(self, data: bytes, ended: bool) -> None:
        if self._later_input is not None:
            self._later_input.extend(data)
        elif not self._input:
            self._input = data
        elif data:
            self._later_input = bytearray(data)
        self.input_ended = ended
        self.wake()

    def _has_input(self) -> bool:
        return len(self._input) > 0 or self._later_input is not None

    def _fill(self, size: int) -> bool:
        """Have so many unread bytes in `_input`; False if they have not arrived."""
        missing, later = self._at + size - len(self._input), self._later_input
        if missing <= 0:
            return True
        if later is None or len(later) < missing:
            return False
        parts: list[bytes | bytearray] = [self._input[self._at :], later]
        self._input, self._at, self._later_input = b"".join(parts), 0, None
        return True

    def drained(self) -> None:
        self.wake()

    def check_deadline(self, now_s: float) -> None:
        """Also end a call whose request message has not arrived completely in time."""
        if not self._has_input() and (self._has_request or self.method.is_streaming):
            self._last_input_s = now_s
        if now_s - self._last_input_s > self.backend.port.timeouts.request_s:
            self.end(RpcError(Code.DEADLINE_EXCEEDED, "timed out waiting for the request message"))
        else:
            super().check_deadline(now_s)

    def address(self) -> str:
        return client_address(self._stream.connection.transport)

    def _on_slow_end(self) -> None:
        self._log_if_slow("gRPC", self._path, 0.0)

    def _common_name(self) -> str:
        if self.token or not self.backend.trusts_common_name:
            return ""
        # A relayed connection has the proxy's certificate.
        if self._stream.connection.preface != PREFACE:
            return ""
        return common_name(self._stream.connection.transport)

    def _may_have_request(self) -> bool:
        return self._request_bytes > 0 or self._has_input()

    def _take_request(self) -> Message | LongRequest | None:
        if self._request_bytes:
            self._stream.count_input(-self._request_bytes)
            self._request_bytes = 0
        if self._fill(_PREFIX_BYTES):
            buffer, at = self._input, self._at
            size = buffer[at + 1] << 24 | buffer[at + 2] << 16 | buffer[at + 3] << 8
            size |= buffer[at + 4]
            if size > self.backend.max_message_bytes:
                raise message_too_large(size, self.backend.max_message_bytes)
            if self._fill(_PREFIX_BYTES + size):
                return self._take_message(_PREFIX_BYTES + size, is_compressed=buffer[at] != 0)
        if self._has_input() and self.input_ended:
            raise RpcError(Code.INTERNAL, "grpc: the last message is truncated")
        return None

    def take_lease_ids(self, limit: int) -> list[int]:
        lease_ids: list[int] = []
        buffer, at = self._input, self._at
        while len(lease_ids) < limit and at + _PREFIX_BYTES < len(buffer):
            is_short = not (buffer[at] or buffer[at + 1] or buffer[at + 2] or buffer[at + 3])
            start = at + _PREFIX_BYTES
            end = start + buffer[at + 4]
            lease_id = lease_id_in(buffer, start, end) if is_short and end <= len(buffer) else 0
            if not lease_id:
                break
            lease_ids.append(lease_id)
            at = end
        if lease_ids:
            self._consume(at - self._at)
        return lease_ids

    def _consume(self, size: int) -> None:
        self._at += size
        # Consumed input no longer counts against the memory limits, so drop it once it fills half
        # of the buffer.
        if 2 * self._at >= len(self._input):
            self._input, self._at = self._input[self._at :], 0
        self._stream.consumed(size)
        self.method.metrics.received_bytes += size
        self._has_request = True
        self._last_input_s = self.backend.port.now_s

    def _take_message(self, size: int, *, is_compressed: bool) -> Message | LongRequest:
        data = self._input[self._at + _PREFIX_BYTES : self._at + size]
        self._consume(size)
        if is_compressed:
            data = decompress(self._encoding, data, self.backend.max_message_bytes)
        request = self._decode_binary(data)
        if memory := memory_of(request, len(data)):
            if not self._stream.has_room_for(memory):
                raise RpcError(*TOO_MANY_REQUESTS)
            self._request_bytes = memory
            self._stream.count_input(memory)
        return request

    def _on_barrier(self, problem: Unavailable | None) -> None:
        super()._on_barrier(problem)
        # Not after writes: clients that return in two groups would pay for two syncs.
        self._stream.connection.write_if_batch_is_full()

    def _is_heavy(self) -> bool:
        return self._stream.connection.is_heavy()

    def _encode(self, response: Message) -> Steps[list[bytes]]:
        return encode_message(response, self._count_encoding)

    def _write(self, pieces: list[bytes]) -> None:
        if not self._has_sent_headers:
            self._has_sent_headers = True
            self._stream.send_headers(GRPC_HEADERS)
        self._stream.write(pieces)

    def is_blocked(self) -> bool:
        size = self._stream.queue_memory.size_bytes
        return size > MAX_QUEUED_BYTES or (
            size > 0 and self.backend.port.response_buffers.is_full()
        )

    def _send_status(self, error: RpcError | None) -> None:
        status = _OK if error is None else grpc_status(error.code, error.message)
        self._stream.end(status if self._has_sent_headers else GRPC_HEADERS + status)

    def _send_away(self, error: RpcError) -> None:
        # GOAWAY comes first, so that the client's retry already uses a new connection.
        self._stream.connection.send_away()
        self._send_status(error)
