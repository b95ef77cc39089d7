"""One HTTP/1.x connection: parses requests and dispatches them in order.

httptools handles the grammar; this module handles keep-alive, pipelining, limits, deadlines,
rejections and closing. It is on the hot path: the request is held in the attributes of the
connection, so a subclass with a fast path can serve it without allocating an object.

Invariants: requests are served one at a time and in order, since each may depend on the previous
one. Meanwhile later requests queue in `_waiting`, and reading stops when the queue is full. All
input after `_reject_and_close` is ignored.
"""

import asyncio
import logging
from typing import TYPE_CHECKING, Final, NamedTuple, cast

from httptools import HttpParserCallbackError, HttpParserError, HttpParserUpgrade, HttpRequestParser

from kvraft.lib.http.guards import UNSAFE_METHODS, WEB_UI_READ_ONLY_TEXT
from kvraft.lib.program.memory import report_exhaustion
from kvraft.server.http.buffers import Reservation
from kvraft.server.http.exchange import Exchange, Stage
from kvraft.server.http.limits import (
    LINGER_TIMEOUT_S,
    PARSE_SLICE_BYTES,
    SMALL_INPUT_BYTES,
)
from kvraft.server.http.response import (
    BAD_REQUEST,
    CONTINUE,
    HEAD_TOO_LARGE,
    MALFORMED_HOST,
    MISSING_HOST,
    OVERLOADED,
    PLAIN_ERROR,
    UNSUPPORTED_HTTP_VERSION,
    UNSUPPORTED_TRANSFER_ENCODING,
    V3_READ_ONLY_PREFIX,
)
from kvraft.server.http.target import (
    decode_path,
    normalize_request_line,
    normalize_start,
    origin_form,
)
from kvraft.server.http.tls_transport import half_close, send_queue_bytes

if TYPE_CHECKING:
    from kvraft.server.http.port import Port

# The request line and the headers together may be as large as Go 1.19 allows.
MAX_HEAD_BYTES: Final = (1 << 20) + 4096
# A header field takes this much memory beyond its text.
FIELD_BYTES: Final = 150
# So incomplete headers are also limited to this many fields.
MAX_HEADER_FIELDS: Final = 1000
# While a request is served, its target and headers count toward the port's limit on requests if
# they take more than this. A browser's take less.
USUAL_HEAD_BYTES: Final = 4096
# A body that exceeds `Port.max_body_bytes` by up to this much is still read to its end, so that the
# connection stays usable. For a larger body, the server responds early and closes the connection.
MAX_DISCARD_BYTES: Final = 256 << 10
# A request is rejected after this much chunk framing without any body data. The limit on the body's
# size would never stop such input.
MAX_SILENT_FRAMING_BYTES: Final = 1 << 20
# The parser gets at most this much input at once, so that the queue's limits and the loop's budget
# are checked often. One slice holds about 600 minimal pipelined requests.
INPUT_SLICE_BYTES: Final = 16 << 10
# Reading stops when this many parsed requests wait in a connection's queue.
MAX_PIPELINED: Final = 64
# Reading also stops when the queued requests exceed this size. The last request is queued whole,
# however large its body is.
MAX_PIPELINED_BYTES: Final = 1 << 20
# A queued request takes this much memory beyond its target, headers and body.
REQUEST_OVERHEAD_BYTES: Final = 500
# Parsing and serving a pipelined request takes about this long. It is charged to the event loop's
# budget (see `scheduling`), except for input of at most `SMALL_INPUT_BYTES`.
REQUEST_COST_US: Final = 25
# If a full port cannot evict a connection, a new connection gets a 503 response. If the port is
# already this many connections over its limit, it aborts the new one, to save file descriptors.
MAX_REJECTED_CONNECTIONS: Final = 64

log = logging.getLogger("kvraft.etcdhttp")

_COMMON_METHOD_PREFIXES: Final = frozenset(
    (b"GET ", b"PUT ", b"POST", b"HEAD", b"DELE", b"OPTI", b"PATC")
)
_HTTP2_START: Final = b"PRI * HTTP/2.0\r\n"
_HEADER_HOST: Final = 0
_HEADER_NEEDS_GENERAL_PATH: Final = 1
_HEADER_CONTENT_TYPE: Final = 2
_HEADER_EXPECT: Final = 3
_HEADER_TRANSFER_ENCODING: Final = 4
_HEADER_IGNORED: Final = 5
_HEADER_AUTHORIZATION: Final = 6
# The kind (see above) of each known header, in the spellings that clients use.
_HEADER_KINDS: Final = {
    spelling: kind
    for names, kind in (
        ((b"host",), _HEADER_HOST),
        ((b"connection", b"origin", b"upgrade"), _HEADER_NEEDS_GENERAL_PATH),
        ((b"authorization",), _HEADER_AUTHORIZATION),
        ((b"content-type",), _HEADER_CONTENT_TYPE),
        ((b"expect",), _HEADER_EXPECT),
        ((b"transfer-encoding",), _HEADER_TRANSFER_ENCODING),
        ((b"user-agent", b"accept", b"accept-encoding", b"content-length"), _HEADER_IGNORED),
    )
    for name in names
    for spelling in (name, b"-".join(part.capitalize() for part in name.split(b"-")))
}
_NO_PARSER: Final = HttpRequestParser(object())  # for connections that are not open
_CARRIAGE_RETURN: Final = ord("\r")


class ParsedRequest(NamedTuple):
    """A complete request, which may be queued behind earlier ones."""

    method: bytes
    target: bytes
    content_type: bytes | None
    fields: list[tuple[bytes, bytes]]
    body: bytes
    body_too_large: bool
    host: bytes | None
    keep_alive: bool
    needs_general_path: bool
    version: str


def _head_size(request: ParsedRequest) -> int:
    size = len(request.target)
    for name, value in request.fields:
        size += len(name) + len(value) + FIELD_BYTES
    return size


def _queued_size(request: ParsedRequest | bytes) -> int:
    if isinstance(request, bytes):
        return 0
    return len(request.body) + _head_size(request) + REQUEST_OVERHEAD_BYTES


class HttpConnection(Exchange, asyncio.Protocol):
    """The protocol of one accepted connection."""

    __slots__ = (
        "_active",
        "_request_bytes",
        "_body_bytes",
        "_body_buffer",
        "_partial_memory",
        "_credentials",
        "_input_pending",
        "_expects_continue",
        "_fields",
        "_framing_bytes",
        "_head_memory",
        "_headers_complete",
        "_partial_start",
        "_host",
        "_request_body",
        "_request_content_type",
        "_should_keep_alive",
        "_known_hosts",
        "_last_activity_s",
        "_get_method",
        "_needs_general_path",
        "_receiving_request",
        "_request_started_s",
        "_owes_continue",
        "_parse",
        "_parsed_bytes",
        "_parser",
        "_serving_queued",
        "_parsing_deferred",
        "_reading_paused",
        "_rejection",
        "_target",
        "_budget",
        "_unparsed",
        "_unparsed_memory",
        "_undelivered_bytes",
        "_unsent_memory",
        "_waiting",
        "_waiting_memory",
    )

    def __init__(self, port: Port) -> None:
        super().__init__(port)
        self._budget = port.budget
        self._known_hosts = port.guards.known_hosts
        self._set_parser(_NO_PARSER)

        # The request being received.
        self._receiving_request = False
        self._request_started_s = self._last_activity_s = port.now_s
        self._headers_complete = False
        self._target = b""
        self._fields: list[tuple[bytes, bytes]] = []
        self._host: bytes | None = None
        self._request_content_type: bytes | None = None
        self._credentials: bytes | None = None
        self._request_body = b""
        # This buffer collects a body that arrives in several pieces, unless the body is too large.
        self._body_buffer: bytearray | None = None
        self._body_bytes = 0
        self._needs_general_path = False  # the request has an unusual header
        self._expects_continue = False  # the client waits for `100 Continue`
        # If this is True, `100 Continue` is sent once the earlier requests have their responses.
        self._owes_continue = False
        # If this is set, the request is rejected with this response once its headers are complete.
        self._rejection: bytes | None = None
        # This estimates the non-body bytes, such as chunk framing, that have arrived since the last
        # body data. `MAX_SILENT_FRAMING_BYTES` limits it.
        self._framing_bytes = 0

        # An incomplete request counts toward the port's limit on buffered requests, unless it is
        # already being served.
        self._partial_memory = Reservation(port.request_buffers)
        self._request_bytes = 0  # received so far
        self._partial_start = b""  # input that `_normalize_start` cannot rewrite yet
        self._unparsed: list[bytes] = []  # input that is parsed in slices
        self._unparsed_memory = Reservation(port.unparsed_buffers)
        self._parsed_bytes = 0  # offset into `_unparsed[0]`
        self._parsing_deferred = False  # parsing resumes in a later loop iteration

        # The request being served, and the queue.
        self._active = False  # a request is being served
        self._head_memory = Reservation(port.request_buffers)  # of that request
        self._waiting: list[ParsedRequest | bytes] = []  # an empty deque would take 760 bytes
        self._waiting_memory = Reservation(port.request_buffers)  # an estimate
        self._serving_queued = False  # `_serve_queued` is running
        self._reading_paused = False
        self._input_pending = False  # the client may still be sending
        self._unsent_memory = Reservation(port.response_buffers)  # output that is not sent yet
        # `check_deadline` last found this much output waiting for the client. A decrease shows that
        # the client is reading.
        self._undelivered_bytes = 0

    def _set_parser(self, parser: HttpRequestParser) -> None:
        self._parser = parser
        self._parse = parser.feed_data
        self._get_method = parser.get_method
        self._should_keep_alive = parser.should_keep_alive

    # --- the transport -----------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Start serving, unless there are too many connections."""
        self.attach(cast(asyncio.Transport, transport))
        port = self.port
        port.connections.add(self)
        excess = len(port.connections) - port.max_connections
        if port.aborted:
            self.abort()
        elif port.draining or (excess > 0 and not port.make_room()):
            if excess > MAX_REJECTED_CONNECTIONS:
                self.abort()
            else:
                self._reject_and_close(OVERLOADED)
        else:
            port.hold_if_paused(self)

    def attach(self, transport: asyncio.Transport) -> None:
        """Start serving, without taking a slot of the port."""
        self.transport = transport
        # The parser forms a reference cycle with this connection. Create it only now, when
        # `connection_lost` is certain to be called and break that cycle.
        self._set_parser(HttpRequestParser(self))
        self._last_activity_s = self.port.now_s

    def connection_lost(self, exc: Exception | None) -> None:
        """Release everything that belongs to this client."""
        self._stage = Stage.GONE
        # Break the reference cycle with the parser. The server's garbage collector skips long-lived
        # objects, so it would never free them.
        self._set_parser(_NO_PARSER)
        self.on_more_body = None
        self._forget_waiting()
        self._unparsed_memory.close()
        self._partial_memory.close()
        self._head_memory.close()
        self._waiting_memory.close()
        self._unsent_memory.close()
        self.port.gone(self)
        stream = self._stream
        if stream is not None:
            self._stream = None
            stream.abandon()

    def eof_received(self) -> bool:
        """On a half-close, complete the pending responses but drop an open-ended stream."""
        self._outbox.flush()  # the caller may close the connection
        open_ended = self._stream is not None and self._stream.is_open_ended
        if open_ended or not (self._active or self._waiting):
            # Returning False closes the connection. A lingering connection always takes this
            # branch, because it has no active or queued request.
            return False
        self._stage = Stage.DRAINING
        self._input_ended = True
        self._probe_later()
        return True

    def pause_writing(self) -> None:
        """Pause responses and count the unsent bytes: the client reads too slowly."""
        self.paused = True
        self._last_activity_s = self.port.now_s
        self._unsent_memory.resize(self.transport.get_write_buffer_size())
        if self.port.response_buffers.is_full():
            self.abort()

    def resume_writing(self) -> None:
        self.paused = False
        self._last_activity_s = self.port.now_s
        self._unsent_memory.resize(0)
        if self._stream is not None:
            self._stream.resume()
        elif self._waiting and not self._active:
            self._serve_queued()

    def abort(self) -> None:
        """Close immediately, without completing responses."""
        self._outbox.flush()
        self._stage = self._stage or Stage.DRAINING
        self.transport.abort()

    @property
    def reads(self) -> bool:
        """Whether the connection reads from its client now."""
        return not self._reading_paused

    def is_evictable(self) -> bool:
        """Whether no request is in progress, so that a new connection may take the slot."""
        return not (self._active or self._waiting or self.paused or self._stage)

    def announce_close(self) -> None:
        """Make the next response carry `Connection: close`; the server is about to stop.

        Only the general path adds that header, and requests to unknown hosts take it.
        """
        self._known_hosts = set()

    def drain(self) -> None:
        """Complete the pending requests, then close; the server is stopping."""
        if self._stream is not None:
            self._close_after_response = True
            self._stream.shut_down()
        elif self._active or self._waiting:
            self._close_after_response = True
            self._stage = Stage.DRAINING
            self._plain = False
        elif self._stage < Stage.LINGERING:
            self._outbox.flush()
            self._stage = Stage.DRAINING
            self.transport.close()

    def check_deadline(self, now_s: float) -> None:
        """Close the connection if it is past its deadline; called about once a second."""
        timeouts = self.port.timeouts
        is_busy = self._active or bool(self._waiting)
        buffered_bytes = self.transport.get_write_buffer_size()
        unsent_bytes = 0 if is_busy and not self.paused else buffered_bytes
        undelivered_bytes = unsent_bytes
        if unsent_bytes or self._stage >= Stage.LINGERING:
            undelivered_bytes += send_queue_bytes(self.transport)
        if self.port.counts_as_progress(self._undelivered_bytes, undelivered_bytes):
            self._last_activity_s = now_s
        self._undelivered_bytes = undelivered_bytes
        self._unsent_memory.resize(buffered_bytes)

        if undelivered_bytes or self.paused:
            expired = now_s - self._last_activity_s > timeouts.stall_s
        elif self._stage >= Stage.LINGERING:
            expired = now_s - self._last_activity_s > LINGER_TIMEOUT_S
        elif is_busy:
            # As in `pause_writing`, which a smaller backlog does not trigger.
            expired = buffered_bytes > 0 and self.port.response_buffers.is_full()
        elif self._receiving_request or self._partial_start:
            limit_s = (
                timeouts.request_s
                if self._headers_complete and self._receiving_request
                else timeouts.head_s
            )
            expired = now_s - self._request_started_s > limit_s
        else:
            expired = now_s - self._last_activity_s > timeouts.idle_s

        if expired:
            self.abort()
        elif timeouts.evicts_idle and not unsent_bytes and self.is_evictable():
            self.port.evictable.append((self._last_activity_s, self))

    # --- receiving ---------------------------------------------------------------------

    def data_received(self, data: bytes) -> None:
        """Parse what has arrived, and serve what is complete."""
        if self._stage or self._serve_repeated(data):
            return
        if self._unparsed:
            self._unparsed.append(data)
            self._feed_slices()
            return

        if not self._receiving_request and (
            self._partial_start
            or data[:4] not in _COMMON_METHOD_PREFIXES
            or not data.isascii()
            or data[data.find(b"\n") - 1] != _CARRIAGE_RETURN  # incomplete line, or a lone LF
        ):
            data = self._normalize_start(data)
            if not data:
                return

        if len(data) <= SMALL_INPUT_BYTES and not self._budget.full:
            self._feed(data)
        else:
            self._unparsed.append(data)
            self._feed_slices()

    def _feed(self, data: bytes) -> None:
        size = len(data)
        while data:
            try:
                self._parse(data)
                break
            except HttpParserUpgrade as upgrade:
                data = self._headers_without_upgrade() + data[upgrade.args[0] :]
            except HttpParserCallbackError as error:
                report_exhaustion(error)
                self.abort()
                cause = error.__context__ or error
                # The parser also wraps an interrupt, which belongs to the embedding application.
                if not isinstance(cause, Exception):
                    raise cause from None
                log.error("unexpected error while serving a request", exc_info=cause)
                return
            except HttpParserError:
                self._reject_and_close(BAD_REQUEST if self._rejection is None else self._rejection)
                return
        if self._receiving_request:
            self._check_partial_request(size)

    def _feed_slices(self) -> None:
        """Parse large input in slices, and only as fast as responses are sent."""
        budget = self._budget
        while self._unparsed and not self._stage:
            if not self._queue_has_room():
                self._pause_reading()
                break
            if budget.full:
                self._pause_reading()
                if not self._parsing_deferred:
                    self._parsing_deferred = True
                    budget.later(self._resume_deferred)
                break

            arrived = self._unparsed[0]
            begin = self._parsed_bytes
            data = arrived[begin : begin + INPUT_SLICE_BYTES]
            self._parsed_bytes += len(data)
            if self._parsed_bytes >= len(arrived):
                self._unparsed.pop(0)
                self._parsed_bytes = 0

            if len(data) > SMALL_INPUT_BYTES:
                budget.spend_on_bytes(len(data))
                budget.spend(REQUEST_COST_US * data.count(b" HTTP/1."))
            self._feed(data)
        self._count_unparsed()

    def _count_unparsed(self) -> None:
        size = sum(map(len, self._unparsed))
        self._unparsed_memory.resize(size)
        if size > SMALL_INPUT_BYTES and self.port.unparsed_buffers.is_full():
            self._unparsed.clear()
            self._unparsed_memory.resize(0)
            self._reject_and_close(OVERLOADED)

    def _queue_has_room(self) -> bool:
        """Whether the queue has room for more requests."""
        return (
            len(self._waiting) < MAX_PIPELINED
            and self._waiting_memory.size_bytes <= MAX_PIPELINED_BYTES
        )

    def _resume_deferred(self) -> None:
        self._parsing_deferred = False
        self._resume_reading()

    def _resume_reading(self) -> None:
        """Parse the deferred input, then resume reading from the client."""
        if self._stage >= Stage.LINGERING:
            return
        self._feed_slices()
        if self._reading_paused and not self._unparsed and self._queue_has_room():
            self._reading_paused = False
            self.transport.resume_reading()

    def _normalize_start(self, data: bytes) -> bytes:
        """Wait for a complete request line, and rewrite what the parser is too strict about."""
        if not self._partial_start:
            self._request_started_s = self.port.now_s
        data = (self._partial_start + data).lstrip(b"\r\n")
        if data.startswith(_HTTP2_START) and not (self._active or self._waiting or self.paused):
            self._outbox.flush()
            self.port.switch_to_http2(self, data)
            return b""
        normalized = normalize_start(data, PARSE_SLICE_BYTES, normalize_request_line)
        self._partial_start = data if normalized is None else b""
        self._partial_memory.resize(len(self._partial_start))
        if self._partial_start and self.port.request_buffers.is_full():
            self._partial_start = b""
            self._reject_and_close(OVERLOADED)
        return normalized or b""

    def _check_partial_request(self, received: int) -> None:
        """Check the limits after input that ends in the middle of a request."""
        port = self.port
        if self._stage:
            self._forget_received()
            return
        if not self._request_bytes:
            self._request_started_s = port.now_s
        self._request_bytes += received
        # If the request is already being served, its handler must limit the input that it keeps.
        if not self.body_is_open:
            self._partial_memory.resize(self._request_bytes + FIELD_BYTES * len(self._fields))
        if port.request_buffers.is_full():
            self._reject_and_close(OVERLOADED)
            return

        if not self._headers_complete:
            if self._request_bytes > MAX_HEAD_BYTES or len(self._fields) > MAX_HEADER_FIELDS:
                self._reject_and_close(HEAD_TOO_LARGE)
            return

        if self._expects_continue:
            self._expects_continue = False
            if self._active or self._waiting:
                self._owes_continue = True
            else:
                self._write(CONTINUE)

        self._framing_bytes += received
        if self._framing_bytes > MAX_SILENT_FRAMING_BYTES:
            self._reject_and_close(BAD_REQUEST)
        elif self._request_body and self._target in port.duplex_targets and self.is_evictable():
            is_chunked = any(name.lower() == b"transfer-encoding" for name, _ in self._fields)
            if is_chunked:
                self.body_is_open = True
                self._complete_request(self._should_keep_alive())

    def _end_open_body(self) -> None:
        self.body_is_open = False
        if self.on_more_body is not None:
            self.on_more_body(b"")

    def _headers_without_upgrade(self) -> bytes:
        """Rebuild the request line and headers of an upgrade request, without `Upgrade`.

        The parser treats the bytes after upgrade headers as the new protocol. So it is fed these
        headers first, and then those bytes.
        """
        method = self._get_method()
        if method == b"CONNECT":
            # The parser treats every CONNECT as an upgrade, so feeding it again would loop.
            return b""
        head = [b"%b %b HTTP/1.1\r\n" % (method, self._target)]
        for name, value in self._fields:
            if name.lower() != b"upgrade":
                head.append(b"%b: %b\r\n" % (name, value))
        self._forget_received()
        return b"".join(head) + b"\r\n"

    # --- parser callbacks --------------------------------------------------------------

    def on_message_begin(self) -> None:
        self._receiving_request = True
        self._headers_complete = self._needs_general_path = self._expects_continue = False
        self._body_bytes = 0
        self._request_bytes = 0

    def _forget_received(self) -> None:
        """Reset the received request, so that an idle connection holds no memory for it."""
        self._target = b""
        self._fields = []
        self._host = None
        self._request_content_type = None
        self._credentials = None
        self._request_body = b""
        self._body_buffer = None

    def on_url(self, part: bytes) -> None:
        """Append a piece of the request target."""
        self._target += part

    def on_header(self, name: bytes, value: bytes) -> None:
        kind = _HEADER_KINDS.get(name)
        if kind is None:
            kind = _HEADER_KINDS.get(name.lower(), _HEADER_IGNORED)
        if self._headers_complete:
            return

        self._fields.append((name, value))
        if kind == _HEADER_HOST:
            if self._host is not None:
                self._reject_after_headers(BAD_REQUEST)
            self._host = value
        elif kind == _HEADER_IGNORED:
            return
        elif kind == _HEADER_CONTENT_TYPE:
            if self._request_content_type is None:
                self._request_content_type = value
        elif kind == _HEADER_AUTHORIZATION:
            # The fast path keeps only one Authorization header.
            self._needs_general_path |= self._credentials is not None
            self._credentials = value.strip(b" \t")
        elif kind == _HEADER_NEEDS_GENERAL_PATH:
            self._needs_general_path = True
        else:
            self._check_expect_or_encoding(kind, value)

    def _check_expect_or_encoding(self, kind: int, value: bytes) -> None:
        if kind == _HEADER_EXPECT:
            self._expects_continue = True
            if value.lower() != b"100-continue":
                self._reject_after_headers(
                    b"HTTP/1.1 417 Expectation Failed\r\nConnection: close\r\n"
                    b"%bContent-Length: 0\r\n\r\n" % self.port.date_line
                )
        elif value.lower() != b"chunked" or any(
            name.lower() == b"transfer-encoding" for name, _ in self._fields[:-1]
        ):
            self._reject_after_headers(UNSUPPORTED_TRANSFER_ENCODING)

    def on_headers_complete(self) -> None:
        self._headers_complete = True
        self._framing_bytes = 0
        if self._expects_continue and self._parser.get_http_version() == "1.0":
            self._expects_continue = False  # HTTP/1.0 has no `100 Continue`
        if self._rejection is not None:
            self._reject_and_close(self._rejection)
        elif self._request_bytes > MAX_HEAD_BYTES - PARSE_SLICE_BYTES:
            size = sum(len(name) + len(value) + 4 for name, value in self._fields)
            if size + len(self._target) > MAX_HEAD_BYTES:
                self._reject_and_close(HEAD_TOO_LARGE)

    def on_body(self, data: bytes) -> None:
        self._framing_bytes = -len(data)
        if self.body_is_open:
            # `on_more_body` is None once the response has ended. The rest of the body is dropped.
            if self.on_more_body is not None:
                self.on_more_body(data)
            return

        size = self._body_bytes + len(data)
        self._body_bytes = size
        if not self._request_body:
            self._request_body = data
        elif size <= self.port.max_body_bytes:
            if self._body_buffer is None:
                self._body_buffer = bytearray(self._request_body)
            self._body_buffer += data
        else:
            self._body_buffer = None
            if size > self.port.max_body_bytes + MAX_DISCARD_BYTES and not self._stage:
                # Reading the rest is pointless: respond, then close the connection.
                self._input_pending = True
                self._complete_request(False)

    def on_message_complete(self) -> None:
        self._receiving_request = False
        if self.body_is_open:
            self._end_open_body()
            return
        if self._stage:
            self._forget_received()
            return
        if self._partial_memory.size_bytes:
            self._partial_memory.resize(0)
        if self._needs_general_path and self._parser.should_upgrade():
            return

        keep_alive = self._should_keep_alive()
        if (
            self._active
            or self._waiting
            or self.paused
            or self._needs_general_path
            or not keep_alive
            or self._host not in self._known_hosts
        ):
            self._complete_request(keep_alive)
            return

        method = self._get_method()
        if self._try_plain(method, self._target):
            self._cache_headers(method)
            self._forget_received()
        else:
            self._complete_request(True)

    # --- hooks for a fast path ---------------------------------------------------------

    def _serve_repeated(self, data: bytes) -> bool:
        """Serve raw input without the parser; False if it has to be parsed."""
        return False

    def _try_plain(self, method: bytes, target: bytes) -> bool:
        """Start the parsed request without the router; False if it needs the general path.

        Called only on an idle connection, for a keep-alive request to a known host.
        """
        return False

    def _cache_headers(self, method: bytes) -> None:
        """Called after `_try_plain` has accepted a request, while its headers are available."""

    # --- requests in order -------------------------------------------------------------

    def _complete_request(self, keep_alive: bool) -> None:
        """Queue or serve the request that has just been received."""
        self._partial_memory.resize(0)
        size = self._body_bytes
        rest = self._body_buffer
        request = ParsedRequest(
            self._get_method(),
            self._target,
            self._request_content_type,
            self._fields,
            self._request_body if rest is None else bytes(rest),
            size > self.port.max_body_bytes,
            self._host,
            keep_alive,
            self._needs_general_path,
            "1.1"
            if keep_alive and not self._needs_general_path
            else self._parser.get_http_version(),
        )

        self._forget_received()
        if self._active or self._waiting or self.paused:
            # However full the buffers are, each connection may queue one request of a usual size.
            queued_bytes = self._waiting_memory.size_bytes + _queued_size(request)
            if queued_bytes > USUAL_HEAD_BYTES and self.port.request_buffers.is_full():
                self._reject_and_close(OVERLOADED)
                return
        if not (keep_alive or self.body_is_open):
            self._stage = Stage.DRAINING
        self._enqueue(request)

    def _enqueue(self, request: ParsedRequest | bytes) -> None:
        if self._active or self._waiting or self.paused:
            self._waiting.append(request)
            self._waiting_memory.add(_queued_size(request))
            if not self._queue_has_room():
                self._pause_reading()
        else:
            self._serve(request)

    def _finish(self) -> None:
        self._active = False
        self._last_activity_s = self.port.now_s
        if self.fields:
            self._forget_request()
        if self._head_memory.size_bytes:
            self._head_memory.resize(0)
        if not self._plain:
            # The next request may take the fast path, which does not set these.
            self._head_only = self._http10 = False
            self.cors = b""
        if self._waiting or self._stage or self._close_after_response or self._owes_continue:
            self._continue_after_response()

    def _continue_after_response(self) -> None:
        """After a response: close, serve the queue, or send a pending `100 Continue`."""
        if self._close_after_response or (self._stage and not self._waiting):
            self._close_gracefully()
        elif self._waiting:
            if not self._serving_queued:
                self._serve_queued()
        elif self._owes_continue:
            self._owes_continue = False
            if self._receiving_request:
                self._write(CONTINUE)

    def _serve_queued(self) -> None:
        """Serve queued requests while they complete immediately and the client keeps up."""
        self._serving_queued = True
        waiting = self._waiting
        try:
            while waiting and not self._active and not self.paused:
                request = waiting.pop(0)
                self._waiting_memory.add(-_queued_size(request))
                self._serve(request)
        except Exception as error:
            report_exhaustion(error)
            # A failure of the next request must not reach the code that completed the previous one.
            log.exception("unexpected error while serving a request")
            self.abort()
            return
        finally:
            self._serving_queued = False
        if self._reading_paused and self._queue_has_room():
            self._resume_reading()

    def _forget_waiting(self) -> None:
        self._waiting.clear()
        self._waiting_memory.resize(0)

    def _pause_reading(self) -> None:
        if not self._reading_paused:
            self._reading_paused = True
            self.transport.pause_reading()

    def _serve(self, request: ParsedRequest | bytes) -> None:
        """Validate and dispatch the next request, or send its raw error response."""
        if isinstance(request, bytes):
            self._write(request)
            self._close_gracefully()
            return

        self._active = True
        self._http10 = request.version == "1.0"
        self._close_after_response = not request.keep_alive or self.port.draining
        self._head_only = request.method == b"HEAD"
        self.cors = b""
        self._plain = not (self._close_after_response or self._http10 or self._head_only)

        rejection = self._protocol_error(request) or self._count_head(request)
        if rejection is not None:
            self._write(rejection)
            self._close_gracefully()
            return

        target = origin_form(request.target) or b""
        raw_path, _, query = target.partition(b"?")
        path = decode_path(raw_path)
        if path is None:
            self._write(BAD_REQUEST)
            self._close_gracefully()
            return

        self.method = request.method
        self.target = target
        self.path = path
        self.query = query
        self.content_type = request.content_type
        self.fields = request.fields
        self.body = request.body
        self.body_too_large = request.body_too_large
        self._dispatch(request)

    def _count_head(self, request: ParsedRequest) -> bytes | None:
        """Count large headers, which a watch keeps; return the error if there is no room."""
        size = _head_size(request)
        if size > USUAL_HEAD_BYTES:
            if self.port.request_buffers.is_full():
                return OVERLOADED
            self._head_memory.resize(size)
        return None

    def _dispatch(self, request: ParsedRequest) -> None:
        """Hand a well-formed request to the port's handler."""
        if self._passes_guards(request):
            self.port.serve(self)

    def _protocol_error(self, request: ParsedRequest) -> bytes | None:
        """Return the error response that Go's server would send for this request, if any."""
        if request.version[:2] != "1.":
            # The parser takes a line without a version for HTTP/0.9.
            return BAD_REQUEST if request.version == "0.9" else UNSUPPORTED_HTTP_VERSION
        host = request.host
        if host is None:
            return MISSING_HOST if request.version != "1.0" else None
        if not self.port.guards.is_well_formed(host):
            return MALFORMED_HOST
        if request.target == b"*" and request.method != b"OPTIONS":
            return BAD_REQUEST
        return None

    def _passes_guards(self, request: ParsedRequest) -> bool:
        """Check Host, Origin and Referer; False if the request has been rejected."""
        guards = self.port.guards
        host = request.host or b""
        if rejection := guards.check_host(host, request.fields):
            self.respond(403, PLAIN_ERROR, rejection)
            return False
        if not (request.needs_general_path or guards.needs_origin):
            return True

        origin = self.field(b"origin")
        if guards.needs_origin:
            self.cors = guards.cors_headers(origin)
            self._plain = self._plain and not self.cors
        rejection = guards.check_origin(request.method, origin, host)
        if rejection and not self._is_harmless_post():
            self.respond(403, PLAIN_ERROR, rejection)
            return False

        changes = origin is not None and request.method in UNSAFE_METHODS
        # The v3 API uses POST even for reads. Its read-only routes reject writes themselves, so
        # they skip the Referer check.
        changes = changes and not self.path.startswith(V3_READ_ONLY_PREFIX)
        if changes and not guards.accepts_referer(self.field(b"referer")):
            self.respond(403, PLAIN_ERROR, WEB_UI_READ_ONLY_TEXT)
            return False
        return True

    def _is_harmless_post(self) -> bool:
        """Whether any origin may send this request, as it may send a GET.

        Behind a reverse proxy that replaces Host, the web UI's own origin looks foreign. A login
        stores a token, so it needs a content type that other sites cannot send without CORS.
        """
        if self.method != b"POST" or not self.path.startswith(V3_READ_ONLY_PREFIX):
            return False
        return not self.path.endswith(b"/authenticate") or self.content_type == b"application/json"

    # --- closing -----------------------------------------------------------------------

    def _reject_after_headers(self, response: bytes) -> None:
        """Reject the request being received as soon as its headers are complete."""
        if self._rejection is None:
            self._rejection = response

    def _reject_and_close(self, response: bytes) -> None:
        """Send a last response, and ignore all further input."""
        if self._stage:
            return
        self._stage = Stage.DRAINING
        self._input_pending = True
        self._receiving_request = False
        self._partial_memory.resize(0)
        self._forget_received()
        if self.body_is_open:
            self._end_open_body()
        self._enqueue(response)

    def abort_response(self) -> None:
        self._stream = None
        self._close_gracefully()

    def _close_gracefully(self) -> None:
        """Close once everything has been sent.

        A client that may still be sending gets time to read the response first: closing with unread
        input would make its kernel discard the response.
        """
        if self._stage >= Stage.LINGERING:
            return
        self._outbox.flush()
        self._active = False
        self._stage = Stage.LINGERING
        self._forget_waiting()
        self._last_activity_s = self.port.now_s
        if self._reading_paused:
            self._reading_paused = False
            self.transport.resume_reading()
        if self._input_pending or self.body_is_open:
            half_close(self.transport)
        else:
            self.transport.close()
