"""Serves a request that is not gRPC on an HTTP/2 stream, by translating it to HTTP/1.1 and back.

Each request gets its own `HttpConnection`, whose transport is the stream. So routes, guards, limits
and deadlines exist only once, and are the same for both versions.

Invariants: an `HttpConnection` receives at most one request, whatever the client's fields contain.
As with a real transport, `connection_lost` is called once, and never from within another call.
"""

import asyncio
import re
from typing import Any, Final, cast

from httptools import HttpResponseParser

from kvraft.server.http.header_blocks import encode_block
from kvraft.server.http.http2 import Stream
from kvraft.server.http.http2_frames import INTERNAL_ERROR, PROTOCOL_ERROR
from kvraft.server.http.response import LAST_CHUNK, OVERLOADED, encode_chunk
lazy from kvraft.server.http.connection import HttpConnection

# A response pauses when its stream has queued more output than this, as it would on a socket.
HIGH_WATER_BYTES: Final = 64 << 10

_PSEUDO_FIELDS: Final = frozenset((b":method", b":path", b":scheme", b":authority"))
_CONNECTION_FIELDS: Final = frozenset(  # RFC 9113, section 8.2.2
    (b"connection", b"keep-alive", b"proxy-connection", b"transfer-encoding", b"upgrade")
)
_is_name: Final = re.compile(rb"[!#$%&'*+\-.^_`|~0-9a-z]+").fullmatch
_is_word: Final = re.compile(rb"[^\x00-\x20]+").fullmatch
_is_length: Final = re.compile(rb"[0-9]{1,18}").fullmatch
_has_line_break: Final = re.compile(rb"[\x00\r\n]").search


def open_request(stream: Stream) -> Http2Request | None:
    """Start the request of a new stream, or reject it."""
    head = _request_head(stream.headers, has_body=not stream.input_ended)
    if head is None:
        stream.reset(PROTOCOL_ERROR)
        return None
    request = Http2Request(stream)
    request.start(head)
    return request


def _request_head(fields: dict[bytes, bytes], *, has_body: bool) -> bytes | None:
    """Return the request line and headers of HTTP/1.1; None if the request is malformed."""
    method, target = fields[b":method"], fields[b":path"]
    if not (_is_word(method) and _is_word(target)):
        return None
    # HAProxy's health check has neither field.
    fields = {**fields, b"host": fields.get(b":authority", fields.get(b"host", b""))}
    lines = [b"%b %b HTTP/1.1" % (method, target)]
    for name, value in fields.items():
        if name not in _PSEUDO_FIELDS:
            if not _is_name(name) or name in _CONNECTION_FIELDS or _has_line_break(value):
                return None
            lines.append(b"%b: %b" % (name, value))
    if b"content-length" in fields:
        if not _is_length(fields[b"content-length"]):
            return None
    elif has_body:
        lines.append(b"transfer-encoding: chunked")
    return b"\r\n".join([*lines, b"\r\n"])


class Http2Request:
    """The `StreamHandler` of a stream, the transport of its connection, and a parser's target."""

    def __init__(self, stream: Stream) -> None:
        self._stream = stream
        self._port = stream.connection.port
        self._connection: HttpConnection | None = None
        self._parser: HttpResponseParser | None = HttpResponseParser(self)
        # The request.
        self._is_head = stream.headers[b":method"] == b"HEAD"
        self._is_chunked = not (b"content-length" in stream.headers or stream.input_ended)
        self._remaining_bytes = int(stream.headers.get(b"content-length", b"0"))
        self._unconsumed_bytes = 0  # received while reading is paused
        self._reads = True
        # The response.
        self._fields: list[tuple[bytes, bytes]] = []
        # The status stays 0 until the headers of the final response, not a 1xx, have been sent.
        self._status = 0
        # A response without Content-Length or Transfer-Encoding ends when the transport is closed.
        self._has_framing = False
        # If the response was cut short, the stream is reset after its queued output has been sent.
        self._is_cut_short = False

    def start(self, head: bytes) -> None:
        """Start the request.

        Each concurrent request beyond a connection's first takes a slot, as it would over HTTP/1.1,
        since it may need a descriptor or hold a watcher.
        """
        port, parent = self._port, self._stream.connection
        if parent.request_count:
            if len(port.connections) >= port.max_connections and not port.make_room():
                self.write(OVERLOADED)
                self.close()
                return
            port.max_connections -= 1
        parent.request_count += 1
        self._connection = connection = port.new_connection(port)
        connection.attach(cast(asyncio.Transport, self))
        connection.data_received(head)

    def _disconnect(self) -> None:
        connection, self._connection, self._parser = self._connection, None, None
        if connection is not None:
            parent = self._stream.connection
            parent.request_count -= 1
            if parent.request_count:
                self._port.max_connections += 1
            self._port.loop.call_soon(connection.connection_lost, None)

    # --- the stream ------------------------------------------------------------------------

    def data_received(self, data: bytes, ended: bool) -> None:
        self._unconsumed_bytes += len(data)
        if self._reads:
            self.resume_reading()
        if self._is_chunked:
            data = (encode_chunk(data) if data else b"") + LAST_CHUNK * ended
        else:
            self._remaining_bytes -= len(data)
            if self._remaining_bytes < 0 or (ended and self._remaining_bytes):
                self._stream.reset(PROTOCOL_ERROR)
        if data and self._connection is not None:
            self._connection.data_received(data)

    def drained(self) -> None:
        if self._is_cut_short:
            self.abort()
        elif self._connection is not None and self._connection.paused:
            self._connection.resume_writing()

    def check_deadline(self, now_s: float) -> None:
        if self._connection is not None:
            self._connection.check_deadline(now_s)

    def shut_down(self) -> None:
        if self._connection is not None:
            self._connection.drain()

    def reset(self) -> None:
        self._disconnect()

    # --- the transport ---------------------------------------------------------------------

    def write(self, data: bytes) -> None:
        if self._parser is not None:
            self._parser.feed_data(data)
        connection = self._connection
        is_full = self._stream.queue_memory.size_bytes > HIGH_WATER_BYTES
        if is_full and connection is not None and not connection.paused:
            connection.pause_writing()

    def close(self) -> None:
        """An incomplete response ends with a reset, so that the client notices."""
        if self._parser is None:
            return
        if self._status and not self._has_framing:
            self.on_message_complete()
        elif self._stream.queue_memory.size_bytes:
            self._is_cut_short = True
            self._disconnect()
        else:
            self.abort()

    write_eof = close

    def abort(self) -> None:
        self._disconnect()
        if not self._stream.is_ending:
            self._stream.reset(INTERNAL_ERROR)

    def pause_reading(self) -> None:
        self._reads = False

    def resume_reading(self) -> None:
        self._reads = True
        self._stream.consumed(self._unconsumed_bytes)
        self._unconsumed_bytes = 0

    def get_write_buffer_size(self) -> int:
        """The stream counts its queued output itself."""
        return 0

    def get_extra_info(self, name: str) -> Any:
        parent = self._stream.connection
        return parent if name == "http2_connection" else parent.transport.get_extra_info(name)

    # --- the parser of the response --------------------------------------------------------

    def on_header(self, name: bytes, value: bytes) -> None:
        name = name.lower()
        self._has_framing |= name in (b"content-length", b"transfer-encoding")
        if name not in _CONNECTION_FIELDS:
            self._fields.append((name, value))

    def on_headers_complete(self) -> None:
        assert self._parser is not None
        status = self._parser.get_status_code()
        fields, self._fields = self._fields, []
        self._stream.send_headers(encode_block([(b":status", b"%d" % status), *fields]))
        if status >= 200:
            self._status = status
            if self._is_head:
                self.on_message_complete()

    def on_body(self, data: bytes) -> None:
        if self._parser is not None:
            self._stream.write([data])

    def on_message_complete(self) -> None:
        if self._status and self._parser is not None:
            self._disconnect()
            self._stream.end(b"")
