"""A client of HTTP/1.1, HTTP/2 and gRPC that completes a request, or abandons it in every way."""

import contextlib
import http.client
import socket
import struct
from typing import NamedTuple
from urllib.parse import unquote

import hpack

from kvraft.server.http import http2_frames as h2
from kvraft.server.http.header_blocks import encode_block
from tests.server.http import frames
from tests.support import raw_http

HTTP1, HTTP2, GRPC = "HTTP/1.1", "HTTP/2", "gRPC"
PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
WINDOW_BYTES = 1 << 30  # more than any response


class Request(NamedTuple):
    method: str
    target: str
    body: bytes = b""
    headers: tuple[tuple[str, str], ...] = ()
    protocol: str = HTTP1
    is_endless: bool = False  # only the start of its response is read

    def encode(self, window_bytes=WINDOW_BYTES):
        method, target = self.method.encode(), self.target.encode()
        fields = [(name.encode(), value.encode()) for name, value in self.headers]
        if self.protocol == HTTP1:
            return raw_http.request(method, target, self.body or None, *map(b": ".join, fields))
        pseudo = {b":method": method, b":scheme": b"http", b":path": target}
        block = encode_block([*pseudo.items(), (b":authority", b"localhost"), *fields])
        sent = [frames.initial_window(window_bytes), frames.window_update(0, WINDOW_BYTES)]
        sent += [frames.Frame(h2.HEADERS, h2.END_HEADERS, 1, block)]
        return PREFACE + b"".join(map(bytes, sent + frames.data(1, self.body, h2.END_STREAM)))


class Response(NamedTuple):
    is_success: bool
    body: bytes
    status: int  # 0 if the stream was reset
    grpc_message: str = ""


class Client:
    """Opens a connection for each request."""

    def __init__(self, port, tls):
        self.port = port
        self.url = f"{'https' if tls else 'http'}://127.0.0.1:{port}"
        self._tls = tls

    def connect(self, protocol=HTTP1):
        sock = socket.create_connection(("127.0.0.1", self.port), raw_http.TIMEOUT_S)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if self._tls is None:
            return sock
        self._tls.set_alpn_protocols(["http/1.1" if protocol == HTTP1 else "h2"])
        return self._tls.wrap_socket(sock, server_hostname="127.0.0.1")

    def fetch(self, request):
        with self.connect(request.protocol) as sock:
            sock.sendall(request.encode())
            return (_read_http1 if request.protocol == HTTP1 else _read_http2)(sock, request)

    def abandon(self, request, *, gets_response=True):
        """Leave during the request, before the response, and during the response."""
        data = request.encode(window_bytes=1)
        with self._sending(request, data[:-1]):
            pass
        with self._sending(request, data):
            pass
        with self._sending(request, data) as sock:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            if not gets_response:
                self.fetch(Request("GET", "/livez"))  # the server has read the request
            elif request.protocol == HTTP1:
                sock.recv(1)
            else:
                next((each for each in _frames(sock) if each.kind == h2.HEADERS), None)
            if request.protocol != HTTP1:
                sock.sendall(bytes(frames.reset(1)))

    @contextlib.contextmanager
    def _sending(self, request, data):
        with self.connect(request.protocol) as sock:
            sock.sendall(data)
            yield sock


def _read_http1(sock, request):
    with http.client.HTTPResponse(sock, method=request.method) as response:
        response.begin()
        body = response.readline() if request.is_endless else response.read()
        is_success = response.status < 300 and not body.startswith(b'{"error"')
        return Response(is_success, body, response.status)


def _read_http2(sock, request):
    decoder, fields, body = hpack.Decoder(), {}, bytearray()
    for frame in _frames(sock):
        if frame.kind == h2.HEADERS:
            fields.update(decoder.decode(frame.payload))
        elif frame.kind == h2.DATA:
            body += frame.payload
        if frame.flags & h2.END_STREAM or (body and request.is_endless):
            break
    status, message = int(fields.get(":status", 0)), unquote(fields.get("grpc-message", ""))
    is_success = 200 <= status < 300 and fields.get("grpc-status", "0") == "0"
    return Response(is_success and not body.startswith(b'{"error"'), bytes(body), status, message)


def _frames(sock):
    """Yield the frames of the only stream, until it is reset or the connection ends."""
    with sock.makefile("rb") as reader:
        while (head := reader.read(9)) and head[3] != h2.RST_STREAM:
            payload = reader.read(int.from_bytes(head[:3]))
            if stream := int.from_bytes(head[5:]):
                yield frames.Frame(head[3], head[4], stream, payload)
