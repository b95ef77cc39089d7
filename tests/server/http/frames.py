"""A client of HTTP/2 on a fake transport, frame by frame."""

from collections.abc import Callable
from typing import Any, NamedTuple

import hpack

from kvraft.server.http import http2_frames as h2
from kvraft.server.http.header_blocks import encode_block
from kvraft.server.http.port import Port
from tests.server.api.wire import FakeTransport


class Frame(NamedTuple):
    """The payload of a received HEADERS frame is decoded."""

    kind: int
    flags: int = 0
    stream: int = 0
    payload: Any = b""

    def __bytes__(self) -> bytes:
        head = len(self.payload).to_bytes(3) + bytes((self.kind, self.flags))
        return head + self.stream.to_bytes(4) + bytes(self.payload)


def block(path: str = "/m", **fields: str) -> bytes:
    """The headers of a gRPC call; underscores in names stand for hyphens."""
    fields = {":method": "POST", ":path": path, "content_type": "application/grpc", **fields}
    return encode_block((k.replace("_", "-").encode(), v.encode()) for k, v in fields.items())


def headers(stream: int, path: str = "/m", flags: int = 0, **fields: str) -> Frame:
    return Frame(h2.HEADERS, h2.END_HEADERS | flags, stream, block(path, **fields))


def data(stream: int, payload: bytes, flags: int = 0) -> list[Frame]:
    """As many frames as the payload needs; the last has the flags."""
    size = h2.MAX_FRAME_BYTES
    pieces = [payload[at : at + size] for at in range(0, len(payload) or 1, size)]
    last = Frame(h2.DATA, flags, stream, pieces.pop())
    return [*(Frame(h2.DATA, 0, stream, piece) for piece in pieces), last]


def setting(name: int, value: int) -> Frame:
    return Frame(h2.SETTINGS, 0, 0, name.to_bytes(2) + value.to_bytes(4))


def initial_window(size: int) -> Frame:
    return setting(4, size)


def window_update(stream: int, increment: int) -> Frame:
    return Frame(h2.WINDOW_UPDATE, 0, stream, increment.to_bytes(4))


def reset(stream: int, code: int = h2.CANCEL) -> Frame:
    return Frame(h2.RST_STREAM, 0, stream, code.to_bytes(4))


def goaway(last_stream: int) -> Frame:
    return Frame(h2.GOAWAY, 0, 0, last_stream.to_bytes(4) + bytes(4))


class Transport(FakeTransport):
    """A connection to a port, whose protocol may change."""

    def __init__(self, port: Port) -> None:
        super().__init__()
        self.protocol: Any = port.connection()
        self.protocol.connection_made(self)

    def set_protocol(self, protocol: Any) -> None:
        self.protocol = protocol

    def is_closing(self) -> bool:
        return self.closed

    def hang_up(self) -> None:
        protocol, self.protocol, self.closed = self.protocol, None, True
        if protocol is not None:
            protocol.connection_lost(None)


class Client(Transport):
    """`run_loop` runs the callbacks of a fake event loop."""

    def __init__(self, port: Port, run_loop: Callable[[], object] = lambda: None) -> None:
        super().__init__(port)
        self._run_loop = run_loop
        self.decoder = hpack.Decoder()

    def send(self, *frames: Frame | bytes) -> list[Frame]:
        """Send frames, and take those that the server has sent since the last call."""
        if frames:
            self.protocol.data_received(b"".join(map(bytes, frames)))
        self._run_loop()
        received = []
        while self.sent:
            end = 9 + int.from_bytes(self.sent[:3])
            assert end <= min(len(self.sent), 9 + h2.MAX_FRAME_BYTES)
            kind, flags, payload = self.sent[3], self.sent[4], bytes(self.sent[9:end])
            decoded = dict(self.decoder.decode(payload)) if kind == h2.HEADERS else payload
            received.append(Frame(kind, flags, int.from_bytes(self.sent[5:9]), decoded))
            del self.sent[:end]
        return received
