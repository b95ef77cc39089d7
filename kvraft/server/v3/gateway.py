"""The JSON gateway: a call as a POST, as etcd's grpc-gateway serves it.

The body holds all requests of the call; that of a stream may stay open. A stream's responses are
one line and one chunk each, which some clients rely on. Observers forward calls here in the binary
encoding.
"""

import json
from collections.abc import Sequence
from time import monotonic
from typing import TYPE_CHECKING, Final

from kvraft.core.mvcc.errors import TOO_MANY_REQUESTS, Code, RpcError
from kvraft.core.mvcc.messages import RangeRequest, TxnRequest
from kvraft.core.mvcc.slices import Steps
from kvraft.lib import protobuf, protobuf_json
from kvraft.lib.http.guards import web_ui_stream_headers
from kvraft.lib.protobuf import Message
from kvraft.server.api.access import client_address
from kvraft.server.http.buffers import Reservation
from kvraft.server.http.limits import SMALL_INPUT_BYTES
from kvraft.server.http.response import JSON, STATUS_TEXT
from kvraft.server.v3.call import Call, LongRequest, Method, memory_of
from kvraft.server.v3.grpc import encode_message, message_too_large
from kvraft.server.v3.unknown_fields import check_unknown_field

if TYPE_CHECKING:
    from kvraft.server.http.exchange import Exchange
    from kvraft.server.v3.backend import Backend

# Some clients need each response in one HTTP chunk, so only a response beyond this size is split.
MAX_CHUNK_BYTES: Final = 4 << 20
# The pieces of a response up to this size are joined before they are written. A larger response
# does not fit in the CPU's cache, so copying it would be slow.
MAX_JOINED_BYTES: Final = 256 << 10
# The size limit of a JSON body is the base64 size of the largest message, plus this allowance for
# field names and punctuation. `Port.max_body_bytes` also applies, and may be lower.
JSON_OVERHEAD_BYTES: Final = 64 << 10
# A Txn with more JSON objects than this is decoded in slices, because this many take 4 ms. At the
# default --max-txn-ops, a Txn without nesting has at most about 640.
LONG_TXN_OBJECTS: Final = 1000
# A unary call's JSON body is decoded in slices if it is larger than this. A body of this size takes
# 4 ms if it is full of escape sequences.
LONG_BODY_BYTES: Final = 512 << 10
# A decoded request that waits behind others of its body takes this much, apart from its strings.
QUEUED_REQUEST_BYTES: Final = 200

BINARY_REQUEST: Final = b"application/x-kvraft-protobuf"  # in Content-Type: one plain message
BINARY_RESPONSE: Final = b"application/x-kvraft-grpc"  # in Accept: length-prefixed messages

_HTTP_STATUS: Final = {
    Code.INVALID_ARGUMENT: 400,
    Code.DEADLINE_EXCEEDED: 504,
    Code.NOT_FOUND: 404,
    Code.PERMISSION_DENIED: 403,
    Code.RESOURCE_EXHAUSTED: 429,
    Code.FAILED_PRECONDITION: 412,
    Code.OUT_OF_RANGE: 400,
    Code.UNIMPLEMENTED: 501,
    Code.UNAVAILABLE: 503,
    Code.UNAUTHENTICATED: 401,
}


class GatewayCall(Call):
    """A `Call` over one HTTP exchange. Implements `exchange.Stream` for its response."""

    is_open_ended = False

    def __init__(
        self, backend: Backend, method: Method, exchange: Exchange, calls: set[GatewayCall]
    ) -> None:
        """The call is in `calls` while its exchange waits for it."""
        has_leader = exchange.field(b"grpc-metadata-hasleader")
        token = exchange.field(b"authorization") or exchange.field(b"grpc-metadata-token") or b""
        super().__init__(
            backend, method, token.strip(), has_leader, exchange.field(b"grpc-timeout")
        )
        self.input_ended = not exchange.body_is_open
        if exchange.body_is_open:
            exchange.on_more_body = self._on_more_body
        self.is_binary = exchange.field(b"accept") == BINARY_RESPONSE
        self._headers = b"Content-Type: %b\r\n" % BINARY_RESPONSE if self.is_binary else JSON
        self.is_open_ended = method.is_streaming or method.may_block
        self._exchange = exchange
        self._calls = calls
        # The queues are lists, because even an empty deque takes 760 bytes.
        self._requests: list[Message | LongRequest] = []  # the next one is last
        self._has_request = False
        self._has_new_input = True
        self._input = bytearray(exchange.body)  # not yet decoded
        self._input_memory = Reservation(backend.port.request_buffers)
        self._input_memory.add(len(exchange.body))
        exchange.body = b""
        self._request_memory = Reservation(backend.port.request_buffers)  # once they are decoded
        self._queue: list[list[bytes]] = []  # chunks, each in pieces
        self._sent_pieces = 0  # of the first chunk
        self._queue_memory = Reservation(backend.port.response_buffers)
        self._has_sent_headers = False
        self._is_complete = False  # the response ends after the queue
        self._paused_since_s = 0.0  # 0 while the client reads
        # This is the total time spent waiting for the client to read, for the slow request log.
        self._client_s = 0.0
        calls.add(self)
        exchange.defer_response(self)

    def start(self) -> None:
        """As `Call.start`, but drop a call that could wait forever for a client that has left."""
        if self.is_open_ended and self._exchange.is_half_closed():
            # The client has already closed its side, so a later disconnect would go unnoticed.
            self.abandon()
            self._exchange.abort_response()
            return
        self._exchange.exempt_from_timing()
        super().start()

    def address(self) -> str:
        """See `Call.address`."""
        return client_address(self._exchange.transport)

    def _on_more_body(self, data: bytes) -> None:
        if self.has_ended:
            return
        self._input += data
        self._input_memory.add(len(data))
        self.input_ended = not self._exchange.body_is_open
        if self._is_too_large():
            self.end(self._size_error())
        elif self.input_ended or b"}" in data:
            self._has_new_input = True
            self.wake()

    def _is_too_large(self) -> bool:
        limit = self.backend.max_message_bytes * 4 // 3 + JSON_OVERHEAD_BYTES
        return self._exchange.body_too_large or len(self._input) > limit

    def _size_error(self) -> RpcError:
        exchange, limit = self._exchange, self.backend.max_message_bytes
        size = exchange.port.max_body_bytes if exchange.body_too_large else len(self._input)
        return message_too_large(size * 3 // 4, min(limit, size * 3 // 4 - 1))

    def _take_request(self) -> Message | LongRequest | None:
        if self._has_new_input and not self._requests:
            self._has_new_input = False
            self._read_input()
        return self._requests.pop() if self._requests else None

    def _read_input(self) -> None:
        """Move the complete requests from the input to `_requests`."""
        if self._is_too_large():
            raise self._size_error()
        body = bytes(self._input)
        requests, rest = self._decode(body)
        self._input = bytearray(rest)
        self._input_memory.resize(len(rest))
        self.method.metrics.received_bytes += max(0, len(body) - len(rest))
        # As in etcd, a body without a request is treated as `{}`.
        if not (requests or self._has_request) and self.input_ended:
            requests = [self.method.request()]
        if requests:
            size = memory_of(requests[0], len(body)) + QUEUED_REQUEST_BYTES * (len(requests) - 1)
            if size > SMALL_INPUT_BYTES and self.backend.port.request_buffers.is_full():
                raise RpcError(*TOO_MANY_REQUESTS)
            self._has_request = True
            self._requests = list(requests)[::-1]
            self._request_memory.resize(size)

    def _decode(self, body: bytes) -> tuple[Sequence[Message | LongRequest], bytes]:
        """Return the complete requests, and the rest of an open body."""
        request = self.method.request
        max_fields = self.backend.max_fields_of(request)
        if self._exchange.content_type == BINARY_REQUEST:
            if self._has_request or not self.input_ended:
                return [], body
            return [self._decode_binary(body)], b""
        is_long = len(body) > LONG_BODY_BYTES or (
            request is TxnRequest and body.count(b"{") > LONG_TXN_OBJECTS
        )
        if is_long and self.input_ended and not self.method.is_streaming:
            steps = protobuf_json.decode_in_slices(
                request, body, 2 * max_fields, check_unknown_field
            )
            return [LongRequest(steps)], b""
        try:
            return protobuf_json.decode_all(request, body, 2 * max_fields, check_unknown_field), b""
        except protobuf.TrailingData as trailing:
            if self.input_ended:
                # As in etcd, invalid data after the last complete request is ignored.
                return trailing.messages, b""
            self._has_new_input = True
            return trailing.messages, trailing.rest
        except protobuf.DecodeError:
            # The requests of streams have no strings that could contain a brace.
            if self.input_ended or body.count(b"{") <= body.count(b"}"):
                raise
            return [], body

    def _weight(self) -> int:
        """It has a connection of its own, which takes about as much memory as the call."""
        return 2

    def _encode(self, response: Message) -> Steps[list[bytes]]:
        if self.is_binary:
            return (yield from encode_message(response, self._count_encoding))
        pieces = yield from protobuf_json.encode_in_slices(response, self._count_encoding)
        if self.method.is_streaming:
            pieces[0] = b'{"result":' + pieces[0]
            pieces[-1] += b"}\n"
        return pieces

    def _write(self, pieces: list[bytes]) -> None:
        size = sum(map(len, pieces))
        if size <= MAX_JOINED_BYTES:
            pieces = [b"".join(pieces)]
        if size > MAX_CHUNK_BYTES:
            self._queue.extend([piece] for piece in pieces if piece)
        elif size:
            self._queue.append(pieces)
        self._queue_memory.add(size)
        if self.method.is_streaming or len(pieces) > 1:
            if self._has_sent_headers:
                self.resume()
            else:
                self._has_sent_headers = True
                more_headers = web_ui_stream_headers(self._exchange.field(b"referer"))
                self._exchange.respond_with_stream(self._headers + more_headers, self)

    def is_blocked(self) -> bool:
        """See `Call.is_blocked`."""
        return bool(self._queue) or self._exchange.paused

    def _send_status(self, error: RpcError | None) -> None:
        status = 200 if error is None else _HTTP_STATUS.get(error.code, 500)
        if not self._has_sent_headers:
            pieces = self._queue[0] if self._queue else []
            body = b"".join(pieces) if error is None else _error_body(error)
            self._release()
            self._exchange.respond(status, self._headers if error is None else JSON, body)
            return
        if error is not None:
            line = _stream_error_line(error, status)
            self._queue.append([line])
            self._queue_memory.add(len(line))
        self._is_complete = True
        self.resume()

    def _send_away(self, error: RpcError) -> None:
        exchange = self._exchange
        # A proxy cannot repeat a POST whose connection is lost, and reports an unknown outcome. So
        # its connection ends only after a response whose headers announce that.
        is_direct = exchange.field(b"via") is None
        if is_direct or not self._has_sent_headers:
            exchange.send_away()
        if is_direct and self.method.request is RangeRequest:
            self._release()
            exchange.abort_response()
        else:
            self._send_status(error)

    def resume(self) -> None:
        """Write queued chunks while the client reads and the loop has time; then end or wake."""
        exchange, budget = self._exchange, self.backend.port.budget
        if self not in self._calls or not self._has_sent_headers:
            return
        if self._paused_since_s:
            self._client_s += monotonic() - self._paused_since_s
            self._paused_since_s = 0.0
        while self._queue and not exchange.paused:
            pieces, number = self._queue[0], self._sent_pieces
            budget.spend_on_bytes(len(pieces[number]))
            self._sent_pieces = (number + 1) % len(pieces)
            if not self._sent_pieces:
                self._queue_memory.add(-sum(map(len, self._queue.pop(0))))
            exchange.long_chunk(pieces, number)
            if budget.full and self._queue:
                budget.later(self.resume, is_bulk=self._is_bulk())
                return
        if self._is_complete and not self._queue:
            self._release()
            exchange.end_stream(self._client_s)
        else:
            if exchange.paused:
                self._paused_since_s = monotonic()
            self.wake()

    def abandon(self) -> None:
        """Stop the method and free all buffers, because the connection has closed."""
        if self._paused_since_s:
            self._client_s += monotonic() - self._paused_since_s
        self.reset()
        self._release()

    def _release(self) -> None:
        if self in self._calls:
            self._calls.remove(self)
            self._log_if_slow("POST", self._exchange.path, self._client_s)
        self._input.clear()
        self._queue.clear()
        self._input_memory.close()
        self._request_memory.close()
        self._queue_memory.close()


def _error_body(error: RpcError) -> bytes:
    return _compact_json({"error": error.message, "code": error.code, "message": error.message})


def _stream_error_line(error: RpcError, status: int) -> bytes:
    """Has the fields of both versions of grpc-gateway."""
    fields = {"grpc_code": error.code, "http_code": status, "message": error.message}
    fields |= {"http_status": STATUS_TEXT[status].decode(), "code": error.code}
    return _compact_json({"error": fields}) + b"\n"


def _compact_json(document: object) -> bytes:
    return json.dumps(document, separators=(",", ":")).encode()
