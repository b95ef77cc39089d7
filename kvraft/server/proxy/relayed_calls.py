"""Relays the gRPC calls of a TLS connection, whose other requests the proxy serves itself.

A client that negotiates HTTP/2 may send both kinds on one connection, so that cannot be relayed
byte for byte. The proxy ends it, and passes the frames of its calls through a `Relay`, which
chooses and monitors the member. A call keeps its stream id, and its messages are never decoded.

Invariant: each side gets flow control credit only for what the other side has taken.
"""

import asyncio
from collections.abc import Callable
from typing import Final, cast

from kvraft.lib.grpc_codes import Code
from kvraft.server.http import http2, http2_flow
from kvraft.server.http import http2_frames as h2
from kvraft.server.http.header_blocks import EMPTY_TABLE, encode_block
from kvraft.server.http.http2_flow import CREDIT_BYTES
from kvraft.server.http.http2_frames import (
    CONNECTION,
    INITIAL_WINDOW_SIZE,
    NO_FLAGS,
    SETTING,
    frame_header,
)
lazy from kvraft.server.http.port import Port
lazy from kvraft.server.proxy.relay import Relay

# This is the flow control window for a call's responses. The window for its requests is 64 KiB
# larger, and must not exceed a member's own stream window.
WINDOW_BYTES: Final = 256 << 10

_LOST: Final = http2.grpc_status(Code.UNAVAILABLE, "proxy: the connection to a member has failed")
_LOOP: Final = http2.grpc_status(Code.UNAVAILABLE, "proxy: an endpoint of a proxy is another proxy")


class CallRelays:
    """The current relay of each client connection of a port."""

    def __init__(self, port: Port, new_relay: Callable[[Port], Relay]) -> None:
        self._port = port
        self._new_relay = new_relay
        self._links: dict[http2.Http2Connection, _MemberLink] = {}

    def open_call(self, stream: http2.Stream) -> _Call | None:
        client = stream.connection
        if client.preface != h2.PREFACE:
            stream.end(http2.GRPC_HEADERS + _LOOP)
            return None
        link = self._links.get(client)
        if link is None or not link.accepts_calls:
            link = self._links[client] = _MemberLink(self._port, self._new_relay(self._port))
            client.on_lost = self._forget
        return link.open_call(stream)

    def _forget(self, client: http2.Http2Connection) -> None:
        self._links.pop(client).close()


class _MemberLink:
    """The client of a member's HTTP/2, and the transport of the `Relay` that leads there."""

    def __init__(self, port: Port, relay: Relay) -> None:
        self._port = port
        # The port counts the relay as a second connection of the same client. Raise the limit, so
        # that the relay does not take another client's slot.
        port.max_connections += 1
        self.accepts_calls = True
        self.calls: dict[int, _Call] = {}
        # This is the member's initial stream window, or 0 until its SETTINGS have arrived.
        self.member_window = 0
        self.is_congested = False
        self._relay: Relay | None = relay
        self._input = b""
        self._credit_bytes = 0
        self._block_prefix = EMPTY_TABLE  # lets the member cache the blocks
        relay.connection_made(cast(asyncio.Transport, self))
        relay.data_received(h2.PREFACE)
        self.send(
            h2.SETTINGS, NO_FLAGS, CONNECTION, SETTING.pack(INITIAL_WINDOW_SIZE, WINDOW_BYTES)
        )
        self.send_credit(CONNECTION, http2_flow.CONNECTION_WINDOW_BYTES)

    def open_call(self, stream: http2.Stream) -> _Call:
        self.calls[stream.id] = call = _Call(self, stream)
        block, self._block_prefix = self._block_prefix + encode_block(stream.headers.items()), b""
        for kind, flags, fragment in h2.split_block(block, NO_FLAGS):
            self.send(kind, flags, stream.id, fragment)
        return call

    def send(self, kind: int, flags: int, stream_id: int, payload: bytes) -> None:
        if self._relay is not None:
            header = frame_header(kind, flags, stream_id, len(payload))
            self._relay.data_received(header + payload)

    def send_credit(self, stream_id: int, size: int) -> None:
        self.send(h2.WINDOW_UPDATE, NO_FLAGS, stream_id, size.to_bytes(4))

    def _on_frame(self, kind: int, flags: int, stream_id: int, payload: bytes) -> None:
        if kind == h2.DATA:
            self._credit_bytes += len(payload)
            if self._credit_bytes >= http2_flow.CONNECTION_WINDOW_BYTES // 4:
                self.send_credit(CONNECTION, self._credit_bytes)
                self._credit_bytes = 0
        if stream_id in self.calls:
            self.calls[stream_id].on_frame(kind, flags, payload)
        elif kind == h2.PING and not flags & h2.ACK:
            self.send(h2.PING, h2.ACK, CONNECTION, payload)
        elif kind == h2.SETTINGS and not flags & h2.ACK:
            self.member_window = dict(SETTING.iter_unpack(payload))[INITIAL_WINDOW_SIZE]
            self.send(h2.SETTINGS, h2.ACK, CONNECTION, b"")
            self._return_credit()
        elif kind == h2.GOAWAY:
            self.accepts_calls = False

    def _return_credit(self) -> None:
        for call in self.calls.values():
            call.return_credit()

    # --- the transport ---------------------------------------------------------------------

    def write(self, data: bytes) -> None:
        data, at = self._input + data, 0
        while (end := at + 9 + int.from_bytes(data[at : at + 3])) <= len(data):
            stream_id = int.from_bytes(data[at + 5 : at + 9])
            self._on_frame(data[at + 3], data[at + 4], stream_id, data[at + 9 : end])
            at = end
        self._input = data[at:]

    def close(self) -> None:
        relay, self._relay, self.accepts_calls = self._relay, None, False
        if relay is not None:
            self._port.max_connections -= 1
            self._port.loop.call_soon(relay.connection_lost, None)
            for call in list(self.calls.values()):
                call.end(_LOST if call.has_headers else http2.GRPC_HEADERS + _LOST)

    abort = close

    def is_closing(self) -> bool:
        return self._relay is None

    def pause_reading(self) -> None:
        self.is_congested = True

    def resume_reading(self) -> None:
        self.is_congested = False
        self._return_credit()

    def get_write_buffer_size(self) -> int:
        """The streams count their queued output themselves."""
        return 0


class _Call:
    """Implements `http2.StreamHandler`. Deadlines are the member's."""

    def __init__(self, link: _MemberLink, stream: http2.Stream) -> None:
        self.has_headers = False
        self._link = link
        self._stream = stream
        # This is the flow control credit received from the member, minus the credit passed on to
        # the client. It applies to the call's requests.
        self._input_credit = 0
        # The member has not yet got flow control credit back for this many bytes of responses.
        self._output_bytes = 0

    def on_frame(self, kind: int, flags: int, payload: bytes) -> None:
        """A member's header blocks fit into one frame, and refer to no dynamic table."""
        if kind == h2.DATA:
            self._output_bytes += len(payload)
            self._stream.write([payload])
            if not self._stream.queue_memory.size_bytes:
                self.drained()
        elif kind == h2.HEADERS and flags & h2.END_STREAM:
            self.end(payload)
        elif kind == h2.HEADERS:
            self.has_headers = True
            self._stream.send_headers(payload)
        elif kind == h2.WINDOW_UPDATE:
            self._input_credit += int.from_bytes(payload)
            self.return_credit()
        elif kind == h2.RST_STREAM:
            del self._link.calls[self._stream.id]
            self._stream.reset(int.from_bytes(payload))

    def end(self, trailers: bytes) -> None:
        del self._link.calls[self._stream.id]
        self._stream.end(trailers)

    def return_credit(self) -> None:
        stream, link = self._stream, self._link
        room = link.member_window - stream.connection.stream_window + self._input_credit
        size = min(room, stream.input_memory.size_bytes)
        if size > 0 and not link.is_congested:
            self._input_credit -= size
            stream.consumed(size)

    def data_received(self, data: bytes, ended: bool) -> None:
        if data or ended:
            self._link.send(h2.DATA, h2.END_STREAM * ended, self._stream.id, data)
            self.return_credit()

    def drained(self) -> None:
        if self._output_bytes >= CREDIT_BYTES:
            self._link.send_credit(self._stream.id, self._output_bytes)
            self._output_bytes = 0

    def check_deadline(self, now_s: float) -> None:
        """Do nothing: the member checks it."""

    def shut_down(self) -> None:
        """Do nothing: a stopping proxy gives calls a grace period, then aborts."""

    def reset(self) -> None:
        if self._link.calls.pop(self._stream.id, None) is not None:
            self._link.send(h2.RST_STREAM, NO_FLAGS, self._stream.id, h2.CANCEL.to_bytes(4))
