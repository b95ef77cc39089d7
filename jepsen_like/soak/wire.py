"""Blocking HTTP/1.1 and HTTP/2 connections that read only when their caller does.

Client libraries read ahead and close cleanly, so they cannot stall, reset or half-close.
"""

import socket
import ssl
from collections import deque
from dataclasses import dataclass, field
from typing import Final, NamedTuple

import hpack
import httptools

from jepsen_like.base import Closing
from jepsen_like.cluster.members import FORM, LOCALHOST
from kvraft.server.http import http2_frames as h2

GRPC: Final = "application/grpc"
JSON: Final = "application/json"
SILENCE_S: Final = 60.0  # then a request is lost; an overloaded machine needs a few seconds
READ_BYTES: Final = 256 << 10
# The segments and buffers of a real network; those of the loopback device hold a whole response.
SEGMENT_BYTES: Final = 1400
BUFFER_BYTES: Final = 32 << 10
DEFAULT_WINDOW_BYTES: Final = 65535  # RFC 9113, section 6.9.2
FRAME_HEADER_BYTES: Final = 9
MESSAGE_PREFIX_BYTES: Final = 5  # of gRPC: a flag and the length


class Request(NamedTuple):
    method: str
    path: str
    body: bytes = b""
    content_type: str = FORM
    headers: tuple[tuple[str, str], ...] = ()

    def with_header(self, name: str, value: str) -> Request:
        return self._replace(headers=(*self.headers, (name, value)))


@dataclass
class Response:
    """What has arrived so far. `headers` includes the trailers."""

    headers: dict[str, str] = field(default_factory=dict)
    body: bytearray = field(default_factory=bytearray)
    is_complete: bool = False

    def error(self) -> str:
        """The status, such as `HTTP 503` or `gRPC 14`; empty for a success."""
        status, code = self.headers[":status"], self.headers.get("grpc-status", "without a status")
        if not status.startswith("2"):
            return f"HTTP {status}"
        has_code = self.is_complete and self.headers.get("content-type") == GRPC
        return f"gRPC {code}" if has_code and code != "0" else ""

    def take_messages(self) -> list[bytes]:
        """Remove the complete gRPC messages from the body."""
        messages, body, start = [], self.body, MESSAGE_PREFIX_BYTES
        while len(body) >= (end := start + int.from_bytes(body[1:start])):
            messages.append(bytes(body[start:end]))
            del body[:end]
        return messages


class Connection(Closing):
    """Its methods raise TimeoutError for a silent server, and another OSError for a disconnect."""

    ALPN: str

    def __init__(self, port: int, ca_file: str = "", *, small_buffers: bool = False) -> None:
        """With a `ca_file`, it uses TLS."""
        self.socket = socket.socket()
        self.socket.settimeout(SILENCE_S)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if small_buffers:
            self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, SEGMENT_BYTES)
            self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, BUFFER_BYTES)
        if ca_file:
            context = ssl.create_default_context(cafile=ca_file)
            context.set_alpn_protocols([self.ALPN])
            self.socket = context.wrap_socket(self.socket, server_hostname=LOCALHOST)
        self._scheme = "https" if ca_file else "http"
        self._authority = f"{LOCALHOST}:{port}"
        try:
            self.socket.connect((LOCALHOST, port))
            self._start()
        except OSError:
            self.close()
            raise

    def send(self, request: Request, *, partial: bool = False) -> Response:
        """Send a request, or only a part of it. `receive` fills in the response."""
        raise NotImplementedError

    def receive(self, size: int = READ_BYTES) -> None:
        """Read once from the socket."""
        data = self.socket.recv(size)
        if not data:
            raise ConnectionError("the server closed the connection")
        self._parse(data)

    def call(self, request: Request) -> Response:
        response = self.send(request)
        while not response.is_complete:
            self.receive()
        return response

    def close(self) -> None:
        self.socket.close()

    def _start(self) -> None:
        raise NotImplementedError

    def _parse(self, data: bytes) -> None:
        raise NotImplementedError


class Http1(Connection):
    """Pipelines its requests. The parser calls the `on_` methods."""

    ALPN = "http/1.1"

    def _start(self) -> None:
        self._parser = httptools.HttpResponseParser(self)
        self._pending: deque[Response] = deque()

    def send(self, request: Request, *, partial: bool = False) -> Response:
        lines = [
            f"{request.method} {request.path} HTTP/1.1",
            f"host: {self._authority}",
            f"content-type: {request.content_type}",
            f"content-length: {len(request.body)}",
            *map(": ".join, request.headers),
        ]
        data = "\r\n".join([*lines, "", ""]).encode() + request.body
        self.socket.sendall(data[: len(data) // 2] if partial else data)
        self._pending.append(Response())
        return self._pending[-1]

    def _parse(self, data: bytes) -> None:
        try:
            self._parser.feed_data(data)
        except httptools.HttpParserError as error:
            raise ValueError(f"invalid HTTP: {error}") from error

    def on_header(self, name: bytes, value: bytes) -> None:
        self._pending[0].headers[name.decode().lower()] = value.decode()

    def on_headers_complete(self) -> None:
        self._pending[0].headers[":status"] = str(self._parser.get_status_code())

    def on_body(self, data: bytes) -> None:
        self._pending[0].body += data

    def on_message_complete(self) -> None:
        self._pending.popleft().is_complete = True


class Http2(Connection):
    """Multiplexes its requests, and returns flow control credit as it reads."""

    ALPN = "h2"

    def _start(self) -> None:
        self._encoder, self._decoder = hpack.Encoder(), hpack.Decoder()
        self._input = bytearray()
        self._pending: dict[int, Response] = {}
        self._next_stream = 1
        self._initial_window = DEFAULT_WINDOW_BYTES
        self._credit = {h2.CONNECTION: DEFAULT_WINDOW_BYTES}  # of a stream: beyond the initial one
        self.socket.sendall(h2.PREFACE)
        self._send_frame(h2.SETTINGS, h2.NO_FLAGS, h2.CONNECTION)

    def open_windows(self) -> None:
        """Leave flow control to TCP, as curl does."""
        size = h2.MAX_INT31 // 2
        setting = h2.SETTING.pack(h2.INITIAL_WINDOW_SIZE, size)
        self._send_frame(h2.SETTINGS, h2.NO_FLAGS, h2.CONNECTION, setting)
        self._send_frame(h2.WINDOW_UPDATE, h2.NO_FLAGS, h2.CONNECTION, size.to_bytes(4))

    def send(self, request: Request, *, partial: bool = False) -> Response:
        stream, credit = self._next_stream, self._credit
        self._next_stream += 2
        response = self._pending[stream] = Response()
        credit[stream] = 0
        headers = {":method": request.method, ":scheme": self._scheme, ":path": request.path}
        headers |= {":authority": self._authority, "content-type": request.content_type}
        block = self._encoder.encode([*headers.items(), *request.headers], huffman=False)
        self._send_frame(h2.HEADERS, h2.END_HEADERS, stream, block)
        body = request.body[: len(request.body) // 2] if partial else request.body
        while body and not response.is_complete:
            window = min(credit[h2.CONNECTION], self._initial_window + credit[stream])
            if window <= 0:
                self.receive()
                continue
            size = min(window, len(body), h2.MAX_FRAME_BYTES)
            self._send_frame(h2.DATA, h2.NO_FLAGS, stream, body[:size])
            body = body[size:]
            credit[h2.CONNECTION] -= size
            credit[stream] -= size
        if not partial:
            self._send_frame(h2.DATA, h2.END_STREAM, stream)
        return response

    def cancel(self) -> None:
        """Reset all open streams."""
        for stream in self._pending:
            self._send_frame(h2.RST_STREAM, h2.NO_FLAGS, stream, h2.CANCEL.to_bytes(4))
        self._pending.clear()

    def _send_frame(self, kind: int, flags: int, stream: int, payload: bytes = b"") -> None:
        self.socket.sendall(h2.frame_header(kind, flags, stream, len(payload)) + payload)

    def _parse(self, data: bytes) -> None:
        self._input += data
        buffer = self._input
        while len(buffer) >= (end := FRAME_HEADER_BYTES + int.from_bytes(buffer[:3])):
            frame = bytes(buffer[:end])
            del buffer[:end]
            self._on_frame(frame[3], frame[4], h2.uint31(frame, 5), frame[FRAME_HEADER_BYTES:])

    def _on_frame(self, kind: int, flags: int, stream: int, payload: bytes) -> None:
        response = self._pending.get(stream, Response())
        if kind == h2.HEADERS:
            response.headers |= {
                str(name): str(text) for name, text in self._decoder.decode(payload)
            }
        elif kind == h2.DATA and payload:
            response.body += payload
            for window in (h2.CONNECTION, stream):
                self._send_frame(h2.WINDOW_UPDATE, h2.NO_FLAGS, window, len(payload).to_bytes(4))
        elif kind == h2.WINDOW_UPDATE:
            self._credit[stream] += int.from_bytes(payload)
        elif kind == h2.SETTINGS and not flags & h2.ACK:
            settings = dict(h2.SETTING.iter_unpack(payload))
            self._initial_window = settings.get(h2.INITIAL_WINDOW_SIZE, self._initial_window)
            self._send_frame(h2.SETTINGS, h2.ACK, h2.CONNECTION)
        elif kind == h2.PING and not flags & h2.ACK:
            self._send_frame(h2.PING, h2.ACK, h2.CONNECTION, payload)
        elif kind == h2.RST_STREAM and stream in self._pending:
            raise ConnectionError(f"the server reset the stream, code {int.from_bytes(payload)}")
        if kind in (h2.HEADERS, h2.DATA) and flags & h2.END_STREAM:
            response.is_complete = True
            self._pending.pop(stream, None)
