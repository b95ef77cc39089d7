"""A minimal gRPC client for bulk loads, which costs little CPU."""

import asyncio
import ssl
import struct
from collections.abc import Callable
from itertools import count
from typing import Any, Final, Self, cast
from urllib.parse import urlsplit

from hpack import Encoder

from kvraft.server.http import http2_frames as h2

_WINDOW: Final = 1 << 30
_FRAME_HEADER: Final = struct.Struct(">IBI")  # length and type, flags, stream
_DEFAULT_WINDOW: Final = 65_535  # RFC 9113, section 6.9.2
_DEFAULT_TABLE_SIZE: Final = 4096
_HEADER_TABLE_SIZE: Final = 1  # identifiers of settings
_INITIAL_WINDOW_SIZE: Final = 4


def frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    header = (len(payload) << 8 | kind).to_bytes(4, "big") + bytes([flags])
    return header + stream.to_bytes(4, "big") + payload


def prefixed(message: bytes) -> bytes:
    return b"\0" + len(message).to_bytes(4, "big") + message


class _Call:
    """An open stream. Without `on_data`, it collects its response."""

    def __init__(self, messages: bytes, on_data: Callable[[bytes], None] | None) -> None:
        self.unsent = memoryview(messages)
        self.credit = 0  # the stream's window, relative to the initial window
        self.is_unary = on_data is None
        self.parts: list[bytes] = []
        self.on_data = on_data or self.parts.append
        self.response: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()


class Channel(asyncio.Protocol):
    """One connection, which obeys the server's windows."""

    def __init__(self, authority: str) -> None:
        self._authority = authority
        self._scheme = "http"
        self._metadata: list[tuple[str, str]] = []
        self._encoder = Encoder()
        self._blocks: dict[tuple[str, bool], bytes] = {}
        self._ids = count(1, 2)
        self._calls: dict[int, _Call] = {}
        self._sending: dict[int, _Call] = {}
        self._window = self._initial_window = _DEFAULT_WINDOW
        self._input = b""
        self._output: list[bytes] = []
        self._received = 0
        self._loop = asyncio.get_running_loop()
        self._table_size: asyncio.Future[int] = self._loop.create_future()

    @classmethod
    async def open(cls, url: str, tls: ssl.SSLContext | None = None, token: str = "") -> Self:
        target = urlsplit(url)
        _, channel = await asyncio.get_running_loop().create_connection(
            lambda: cls(target.netloc), target.hostname or "", target.port or 0, ssl=tls
        )
        channel._scheme, channel._metadata = target.scheme, [("token", token)] if token else []
        try:
            channel._encoder.header_table_size = await channel._table_size
        except asyncio.CancelledError:
            channel.close()
            raise
        return channel

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        window = _WINDOW.to_bytes(4, "big")
        self._send(h2.PREFACE + frame(h2.SETTINGS, 0, 0, b"\0\4" + window))
        self._send(frame(h2.WINDOW_UPDATE, 0, 0, window))

    def connection_lost(self, exc: Exception | None) -> None:
        waiters: list[asyncio.Future[Any]] = [call.response for call in self._calls.values()]
        for waiter in (self._table_size, *waiters):
            if not waiter.done():
                waiter.set_exception(ConnectionError("the server has closed the connection"))

    def call(
        self, path: str, request: bytes, on_data: Callable[[bytes], None] | None = None
    ) -> asyncio.Future[bytes]:
        """Return the encoded response; a failed call raises ConnectionError.

        With `on_data` the stream stays open, and the callback gets the payload of each DATA frame.
        """
        return self.stream(path, prefixed(request), on_data)

    def stream(
        self, path: str, messages: bytes, on_data: Callable[[bytes], None] | None = None
    ) -> asyncio.Future[bytes]:
        """Like `call`, for any number of messages that already have their prefixes."""
        if self.transport.is_closing():
            raise ConnectionError("the connection is closed")
        stream, block = next(self._ids), self._header_block(path, has_timeout=on_data is None)
        self._send(frame(h2.HEADERS, h2.END_HEADERS, stream, block))
        call = self._calls[stream] = self._sending[stream] = _Call(messages, on_data)
        self._send_requests()
        return call.response

    def send(self, response: asyncio.Future[bytes], request: bytes) -> None:
        """Send another request on the open stream for which `call` has returned `response`."""
        [(stream, call)] = [each for each in self._calls.items() if each[1].response is response]
        call.unsent = memoryview(bytes(call.unsent) + prefixed(request))
        self._sending[stream] = call
        self._send_requests()

    def _send_requests(self) -> None:
        """Send as much of each request as the windows allow."""
        for stream, call in list(self._sending.items()):
            while call.unsent:
                window = min(self._window, self._initial_window + call.credit)
                size = min(len(call.unsent), h2.MAX_FRAME_BYTES, window)
                if size <= 0:
                    break
                payload, call.unsent = bytes(call.unsent[:size]), call.unsent[size:]
                self._window -= size
                call.credit -= size
                flags = h2.END_STREAM if call.is_unary and not call.unsent else 0
                self._send(frame(h2.DATA, flags, stream, payload))
            if not call.unsent:
                del self._sending[stream]

    def close(self) -> None:
        """Close the connection, and cancel its open calls."""
        for call in self._calls.values():
            call.response.cancel()
        self.transport.abort()

    def _header_block(self, path: str, *, has_timeout: bool) -> bytes:
        block = self._blocks.get((path, has_timeout))
        if block is None:
            fields = [
                *((":method", "POST"), (":scheme", self._scheme), (":path", path)),
                *((":authority", self._authority), ("content-type", "application/grpc")),
                *(("user-agent", "grpc-go/1.59.0"), ("te", "trailers")),
                *([("grpc-timeout", "60S")] if has_timeout else []),
                *self._metadata,
            ]
            self._blocks.clear()  # new table entries shift the indices
            block = self._encoder.encode(fields)
            self._blocks[path, has_timeout] = self._encoder.encode(fields)
        return block

    def _send(self, data: bytes) -> None:
        if not self._output:
            self._loop.call_soon(self._flush)
        self._output.append(data)

    def _flush(self) -> None:
        if not self.transport.is_closing():
            self.transport.write(b"".join(self._output))
        self._output.clear()

    def data_received(self, data: bytes) -> None:
        self._received += len(data)
        if self._received > _WINDOW // 2:
            self._send(frame(h2.WINDOW_UPDATE, 0, 0, (_WINDOW // 2).to_bytes(4, "big")))
            self._received -= _WINDOW // 2
        data, at = self._input + data, 0
        while at + 9 <= len(data):
            length_and_kind, flags, stream = _FRAME_HEADER.unpack_from(data, at)
            end = at + 9 + (length_and_kind >> 8)
            if end > len(data):
                break
            self._on_frame(length_and_kind & 0xFF, flags, stream, data[at + 9 : end])
            at = end
        self._input = data[at:]

    def _on_frame(self, kind: int, flags: int, stream: int, payload: bytes) -> None:
        if kind == h2.DATA:
            self._calls[stream].on_data(payload)
        elif kind == h2.RST_STREAM or (kind == h2.HEADERS and flags & h2.END_STREAM):
            self._sending.pop(stream, None)
            call = self._calls.pop(stream, None)
            if call is None or call.response.done():
                return
            if call.parts and kind == h2.HEADERS:  # both servers send a message only on success
                call.response.set_result(b"".join(call.parts)[5:])
            else:
                call.response.set_exception(ConnectionError(f"the call failed: {payload!r}"))
        elif kind == h2.WINDOW_UPDATE:
            if stream == 0:
                self._window += int.from_bytes(payload, "big")
            elif stream in self._calls:
                self._calls[stream].credit += int.from_bytes(payload, "big")
            self._send_requests()
        elif kind == h2.PING and not flags & h2.ACK:
            self._send(frame(h2.PING, h2.ACK, 0, payload))
        elif kind == h2.SETTINGS and not flags & h2.ACK:
            self._send(frame(h2.SETTINGS, h2.ACK, 0))
            settings = {
                payload[at + 1]: int.from_bytes(payload[at + 2 : at + 6], "big")
                for at in range(0, len(payload), 6)
            }
            self._initial_window = settings.get(_INITIAL_WINDOW_SIZE, self._initial_window)
            self._send_requests()
            if not self._table_size.done():
                self._table_size.set_result(settings.get(_HEADER_TABLE_SIZE, _DEFAULT_TABLE_SIZE))
