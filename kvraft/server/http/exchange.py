"""The response half of a connection: complete bodies, streams and relayed responses.

An exchange lives as long as its connection and serves one request after another, so that a response
allocates no objects. Parsing and the order of requests are in `connection.py`.

Invariants: `_finish` is called once per request; nothing is written after the connection is lost.
The framing is Go's: small responses have a Content-Length, larger ones are chunked (etcd-2.3.8.md,
section 6).
"""

from asyncio import Transport
from collections.abc import Callable
from enum import IntEnum
from typing import TYPE_CHECKING, Final, Protocol

from kvraft.server.http.limits import SMALL_RESPONSE_BYTES
from kvraft.server.http.response import JSON, LAST_CHUNK, message, status_line

if TYPE_CHECKING:
    from kvraft.server.http.port import Port

# If a client ends its input while its response is deferred, `_probe` tests whether the client is
# still connected. The first test waits this long, because most responses are complete by then. The
# delay then doubles, up to 1.3 s.
FIRST_PROBE_DELAY_S: Final = 0.02

_RESPONSE_START: Final = b"HTTP/1."


class Stage(IntEnum):
    """The stages of closing a connection; they only advance."""

    OPEN = 0
    # While draining, the connection discards new input, but may still serve pending requests.
    DRAINING = 1
    # While lingering, the connection serves nothing more, and lets the client read the last output.
    LINGERING = 2
    GONE = 3


GONE: Final = Stage.GONE


class Stream(Protocol):
    """The producer of a response of unknown length."""

    @property
    def is_open_ended(self) -> bool:
        """Whether it may never end. Other streams are completed after the client half-closes."""

    def resume(self) -> None:
        """Continue writing: the client has read the earlier output."""

    def shut_down(self) -> None:
        """The server is stopping: write the rest, or abort so that the client notices."""

    def abandon(self) -> None:
        """The client has disconnected: release all resources."""


class Exchange:
    """The current request of a connection, and the methods that respond to it."""

    __slots__ = (
        "_close_after_response",
        "_head_only",
        "_http10",
        "_input_ended",
        "_is_deferred",
        "_outbox",
        "_plain",
        "_probe_count",
        "_stage",
        "_stream",
        "body",
        "body_is_open",
        "body_too_large",
        "client",
        "content_type",
        "cors",
        "fields",
        "method",
        "on_more_body",
        "path",
        "paused",
        "port",
        "query",
        "target",
        "transport",
    )

    transport: Transport

    def __init__(self, port: Port) -> None:
        self.port = port
        self._outbox = port.outbox
        # A handler that needs the client's host and port caches them here.
        self.client = ("", 0)
        # The current request; after the fast path, attributes that it does not need may be stale.
        self.method = b""
        self.target = b""  # path and query as they were sent
        self.path = b""
        self.query = b""
        self.content_type: bytes | None = None
        self.fields: list[tuple[bytes, bytes]] = []
        self.body = b""
        self.body_too_large = False
        # An open body is still arriving while its request is served. Only requests to
        # `Port.duplex_targets` can have an open body.
        self.body_is_open = False
        # This callback gets the further pieces of an open body, and b"" at its end.
        self.on_more_body: Callable[[bytes], None] | None = None
        # The form of the response: plain means HTTP/1.1, kept alive, not HEAD, no CORS.
        self._plain = True
        self._http10 = False
        self._head_only = False
        self._close_after_response = False
        self.cors = b""  # CORS headers of the response
        # The connection.
        self.paused = False
        self._input_ended = False  # the client has half-closed
        self._is_deferred = False  # from `defer_response` until the response begins
        # `_probe` has already sent this many bytes of the response.
        self._probe_count = 0
        self._stage = Stage.OPEN
        self._stream: Stream | None = None

    def field(self, name: bytes) -> bytes | None:
        """Return the value of the first header with this lowercase name."""
        for spelling, value in self.fields:
            if len(spelling) == len(name) and spelling.lower() == name:
                return value
        return None

    def is_half_closed(self) -> bool:
        """Whether the client has ended its input; a later disconnection would go unnoticed."""
        return self._input_ended

    def send_away(self) -> None:
        """End the connection after this response, so that a load balancer can move the client."""
        if self._stage is GONE:
            return
        self._close_after_response = True
        self._plain = False
        if (parent := self.transport.get_extra_info("http2_connection")) is not None:
            parent.send_away()

    def exempt_from_timing(self) -> None:
        """Hook for metrics: the route decides itself whether this request is a slow one."""

    def _finish(self) -> None:
        """Called when the response is complete; the connection then serves the next request."""
        raise NotImplementedError

    def _count_response(self, status: int, client_s: float = 0.0) -> None:
        """Hook for metrics; `client_s` is how long the client kept a stream waiting."""

    def _forget_request(self) -> None:
        """Release a request that is no longer needed: it may be large."""
        self.target = self.path = self.query = self.body = b""
        self.content_type = self.on_more_body = None
        self.fields = []

    def send(self, response: bytes) -> None:
        """Send a response from the outbox."""
        if self._probe_count:
            response, self._probe_count = response[self._probe_count :], 0
        if self._stage is not GONE:
            self.transport.write(response)

    def _write(self, data: bytes) -> None:
        """Send immediately, but after the responses in the outbox."""
        self._outbox.flush()
        if self._is_deferred or self._probe_count:
            data = data[self._probe_count :]
            self._is_deferred, self._probe_count = False, 0
        self.transport.write(data)

    def respond_with_stream(self, headers: bytes, stream: Stream, status: int = 200) -> None:
        """Respond with the output of a stream."""
        if self._stage is GONE:
            stream.abandon()
            return
        self._write_stream_headers(status, headers)
        if self._head_only:
            stream.abandon()
            self._count_response(status)
            self._finish()
            return
        self._stream = stream
        stream.resume()

    # --- complete responses ------------------------------------------------------------

    def respond(
        self,
        status: int,
        headers: bytes,
        body: bytes,
        sniffed_type: bytes = b"",
        reason: bytes = b"",
    ) -> None:
        """Respond with a complete body.

        `headers` are lines sorted by name; `sniffed_type` is a Content-Type that Go would have
        derived from the body, and therefore puts after Content-Length. `reason` replaces the
        standard phrase of the status.
        """
        if self._stage is GONE:
            return
        self._stream = None  # if the response was deferred
        small = len(body) <= SMALL_RESPONSE_BYTES
        bodiless = self._head_only or status == 204
        lines = [status_line(status, self._http10, reason), self.cors, headers, self.port.date_line]
        length_known = small and status != 204 and not (self._head_only and not body)
        if length_known:
            lines.append(b"Content-Length: %d\r\n" % len(body))
        if sniffed_type and body:
            lines.append(b"Content-Type: %b\r\n" % sniffed_type)
        if not small:
            self.port.budget.spend_on_bytes(len(body))
        chunked = not (small or bodiless or self._http10)
        if self._http10 and not (length_known or bodiless):
            self._close_after_response = True
        lines.append(self._connection_line())
        lines.append(b"Transfer-Encoding: chunked\r\n\r\n" if chunked else b"\r\n")
        if bodiless:
            self._write(b"".join(lines))
        else:
            if chunked:
                lines += (b"%x\r\n" % len(body), body, b"\r\n", LAST_CHUNK)
            else:
                lines.append(body)
            self._write(b"".join(lines))
        self._count_response(status)
        self._finish()

    def respond_message(self, status: int, text: str, headers: bytes = b"") -> None:
        """Respond with an error as `{"message": text}`."""
        self.respond(status, JSON + headers, message(text))

    def _connection_line(self) -> bytes:
        if self._http10:
            return b"" if self._close_after_response else b"Connection: keep-alive\r\n"
        return b"Connection: close\r\n" if self._close_after_response else b""

    # --- streams -----------------------------------------------------------------------

    def _write_stream_headers(self, status: int, headers: bytes) -> None:
        if self._stage is GONE:
            return
        if self._http10 and not self._head_only:
            self._close_after_response = True
        chunked = b"" if self._http10 or self._head_only else b"Transfer-Encoding: chunked\r\n"
        self._write(
            b"%b%b%b%b%b%b\r\n"
            % (
                status_line(status, self._http10),
                self.cors,
                headers,
                self.port.date_line,
                self._connection_line(),
                chunked,
            )
        )

    def chunk(self, data: bytes) -> None:
        """Write a piece of a stream."""
        self.chunks([data])

    def chunks(self, pieces: list[bytes]) -> None:
        """Write several pieces of a stream at once, each as a chunk of its own."""
        if not self._http10:
            pieces = [b"%x\r\n%b\r\n" % (len(piece), piece) for piece in pieces]
        self._write(pieces[0] if len(pieces) == 1 else b"".join(pieces))

    def long_chunk(self, pieces: list[bytes], number: int) -> None:
        """Write one of the pieces that together form a single chunk."""
        data = pieces[number]
        start = b"%x\r\n" % sum(map(len, pieces)) if number == 0 else b""
        end = b"\r\n" if number == len(pieces) - 1 else b""
        is_framed = bool(start or end) and not self._http10
        self._write(b"%b%b%b" % (start, data, end) if is_framed else data)

    def end_stream(self, client_s: float = 0.0, status: int = 200, last: bytes = b"") -> None:
        """Complete a stream; `client_s` is how long the client kept it waiting.

        `last` is a final piece, which shares one write with the end of the stream.
        """
        self._stream = None
        if not self._http10:
            self._write(b"%x\r\n%b\r\n%b" % (len(last), last, LAST_CHUNK) if last else LAST_CHUNK)
        elif last:
            self._write(last)
        self._count_response(status, client_s)
        self._finish()

    def abort_response(self) -> None:
        """Flush and close the connection, leaving the response incomplete."""
        raise NotImplementedError

    # --- responses from another server -------------------------------------------------

    def defer_response(self, stream: Stream) -> None:
        """The response comes later; `stream` is notified if the client disconnects first."""
        self._stream = stream
        self._is_deferred = True

    def end_deferral(self) -> None:
        """Undo `defer_response`: the request is now served like any other."""
        self._stream = None
        self._is_deferred = False

    def _probe_later(self) -> None:
        self.port.loop.call_later(FIRST_PROBE_DELAY_S * (1 << self._probe_count), self._probe)

    def _probe(self) -> None:
        """Find out whether a client that has ended its input still waits for a deferred response.

        Only a write tells a half-close from a close: a closed socket responds with a reset, and the
        next write fails. So this sends ahead, one by one, the bytes that begin every response.
        """
        self._outbox.flush()
        byte = _RESPONSE_START[self._probe_count : self._probe_count + 1]
        if byte and self._is_deferred and self._stage is Stage.DRAINING:
            self._probe_count += 1
            self.transport.write(byte)
            self._probe_later()

    def relay_headers(
        self, status: bytes, headers: bytes, has_length: bool, body: bytes = b""
    ) -> None:
        """Send the other server's status code, reason and headers.

        `has_length`: the headers state the length, or there is no body. Then `relay_body` sends
        what follows `body`; otherwise `chunk` sends the whole body.
        """
        if self._http10 and not has_length:
            self._close_after_response = True
        self._write(
            b"".join(
                (
                    b"HTTP/1.0 " if self._http10 else b"HTTP/1.1 ",
                    status,
                    b"\r\n",
                    self.cors,
                    headers,
                    self._connection_line(),
                    b"" if has_length or self._http10 else b"Transfer-Encoding: chunked\r\n",
                    b"\r\n",
                    body,
                )
            )
        )

    def relay_body(self, data: bytes) -> None:
        """Write a piece of a body of known length."""
        self._write(data)

    def relay_end(self, has_length: bool) -> None:
        """Complete a relayed response."""
        self._stream = None
        if not (has_length or self._http10):
            self._write(LAST_CHUNK)
        self._finish()
