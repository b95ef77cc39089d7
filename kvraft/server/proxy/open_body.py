"""Forwards a stream of the JSON gateway while its client is still sending requests."""

from typing import Final

from kvraft.server.http.response import V3_PREFIXES, V3_READ_ONLY_PREFIX, encode_chunk
from kvraft.server.proxy.forwarder import ForwardedRequest, ProxyContext
lazy from kvraft.server.http.exchange import Exchange

# While there is no connection to a member yet, the proxy tries at this interval to send the rest of
# the body. Connecting usually takes a few milliseconds.
DIAL_POLL_S: Final = 0.01

DUPLEX_TARGETS: Final = frozenset(
    prefix + path
    for prefix in (*V3_PREFIXES, V3_READ_ONLY_PREFIX)
    for path in (b"watch", b"lease/keepalive", b"election/observe", b"maintenance/snapshot")
)


class OpenBodyRequest(ForwardedRequest):
    """Its connection is not reused, since the response may end before the body."""

    def __init__(self, context: ProxyContext, exchange: Exchange, endpoints: list[str]) -> None:
        super().__init__(context, exchange, endpoints)
        self._unsent = bytearray()
        exchange.on_more_body = self._on_more_body

    def _framed_body(self, safe: bool) -> tuple[bytes, bytes]:
        framing = b"Connection: close\r\nTransfer-Encoding: chunked\r\n"
        return framing, encode_chunk(self._exchange.body)

    def _on_more_body(self, data: bytes) -> None:
        is_waiting = bool(self._unsent)
        self._unsent += encode_chunk(data)
        size = len(self._unsent)
        if self.connection is not None:
            size += self.connection.transport.get_write_buffer_size()
        if size > self._exchange.port.max_body_bytes:
            self.abandon()
            self._exchange.on_more_body = None
            self._exchange.abort_response()
        elif not is_waiting:
            self._send_unsent()

    def _send_unsent(self) -> None:
        if self._exchange.on_more_body != self._on_more_body:
            return  # the response has ended
        if self.connection is None:
            self._exchange.port.loop.call_later(DIAL_POLL_S, self._send_unsent)
        elif not self.connection.transport.is_closing():
            self.connection.transport.write(self._unsent.take_bytes())
