"""A minimal gRPC client for floods and bulk loads; it exposes its frames, and costs little CPU."""

from __future__ import annotations

import asyncio
from itertools import count
from typing import Final, Self, cast
from urllib.parse import urlsplit

from hpack import Encoder

from kvraft.server.http import http2

_WINDOW: Final = 1 << 30


def frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    header = (len(payload) << 8 | kind).to_bytes(4, "big") + bytes([flags])
    return header + stream.to_bytes(4, "big") + payload


def prefixed(message: bytes) -> bytes:
    return b"\0" + len(message).to_bytes(4, "big") + message


class Channel(asyncio.Protocol):
    """One connection. It ignores the server's windows, so a request must fit into a stream's."""

    def __init__(self, authority: str) -> None:
        self._authority = authority
        self._encoder = Encoder()
        self._blocks: dict[str, bytes] = {}
        self._ids = count(1, 2)
        self._calls: dict[int, tuple[asyncio.Future[bytes], list[bytes]]] = {}
        self._input = b""
        self._output: list[bytes] = []
        self._received = 0
        self._loop = asyncio.get_running_loop()
        self._table_size: asyncio.Future[int] = self._loop.create_future()

    @classmethod
    async def open(cls, url: str) -> Self:
        target = urlsplit(url)
        _, channel = await asyncio.get_running_loop().create_connection(
            lambda: cls(target.netloc), target.hostname or "", target.port or 0
        )
        channel._encoder.header_table_size = await channel._table_size
        return channel

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        window = _WINDOW.to_bytes(4, "big")
        self._send(http2.PREFACE + frame(http2.SETTINGS, 0, 0, b"\0\4" + window))
        self._send(frame(http2.WINDOW_UPDATE, 0, 0, window))

    def connection_lost(self, exc: Exception | None) -> None:
        for response, _ in self._calls.values():
            if not response.done():
                response.set_exception(ConnectionError("the server has closed the connection"))

    def call(self, path: str, request: bytes) -> asyncio.Future[bytes]:
        """Return the encoded response; a failed call raises ConnectionError."""
        stream, frames = self.request(path, prefixed(request), http2.END_STREAM)
        self._send(frames)
        response: asyncio.Future[bytes] = self._loop.create_future()
        self._calls[stream] = response, []
        return response

    def request(self, path: str, body: bytes, flags: int = 0) -> tuple[int, bytes]:
        """Return the id and the frames of a new stream; the last frame has the flags."""
        stream = next(self._ids)
        block = self._blocks.get(path)
        if block is None:
            fields = [
                *((":method", "POST"), (":scheme", "http"), (":path", path)),
                *((":authority", self._authority), ("content-type", "application/grpc")),
                *(("user-agent", "grpc-go/1.59.0"), ("te", "trailers"), ("grpc-timeout", "60S")),
            ]
            self._blocks.clear()  # new table entries shift the indices
            block = self._encoder.encode(fields)
            self._blocks[path] = self._encoder.encode(fields)
        frames = [frame(http2.HEADERS, http2.END_HEADERS, stream, block)]
        for at in range(0, len(body), http2.MAX_FRAME_BYTES):
            end = at + http2.MAX_FRAME_BYTES
            frames.append(frame(http2.DATA, flags * (end >= len(body)), stream, body[at:end]))
        return stream, b"".join(frames)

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
            self._send(frame(http2.WINDOW_UPDATE, 0, 0, (_WINDOW // 2).to_bytes(4, "big")))
            self._received -= _WINDOW // 2
        data, at = self._input + data, 0
        while (end := at + 9 + int.from_bytes(data[at : at + 3], "big")) <= len(data):
            stream = int.from_bytes(data[at + 5 : at + 9], "big")
            self._on_frame(data[at + 3], data[at + 4], stream, data[at + 9 : end])
            at = end
        self._input = data[at:]

    def _on_frame(self, kind: int, flags: int, stream: int, payload: bytes) -> None:
        if kind == http2.DATA:
            self._calls[stream][1].append(payload)
        elif kind == http2.RST_STREAM or (kind == http2.HEADERS and flags & http2.END_STREAM):
            if stream in self._calls:
                response, parts = self._calls.pop(stream)
                if parts and kind == http2.HEADERS:  # both servers send a message only on success
                    response.set_result(b"".join(parts)[5:])
                else:
                    response.set_exception(ConnectionError(f"the call failed: {payload!r}"))
        elif kind == http2.PING and not flags & http2.ACK:
            self._send(frame(http2.PING, http2.ACK, 0, payload))
        elif kind == http2.SETTINGS and not flags & http2.ACK:
            self._send(frame(http2.SETTINGS, http2.ACK, 0))
            settings = {
                payload[at + 1]: payload[at + 2 : at + 6] for at in range(0, len(payload), 6)
            }
            if not self._table_size.done():
                self._table_size.set_result(int.from_bytes(settings.get(1, b"\x10\0"), "big"))
