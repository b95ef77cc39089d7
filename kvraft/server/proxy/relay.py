"""Relays a gRPC connection to one member, byte for byte.

So flow control, limits and deadlines are the member's, and nothing is ever sent twice. If the
member fails, the client's connection ends, and its next one goes to another member.

Only the preface is replaced. It tells the member that the certificate is not the client's, and
whether to reject writes. A server that does not know these prefaces rejects the connection, and so
does another proxy, which rules out loops.
"""

import asyncio
from typing import Final, cast

from kvraft.lib.program import logs
from kvraft.lib.program.background import logged_task
from kvraft.server.http.http2_frames import PREFACE, READ_ONLY_PREFACE, RELAYED_PREFACE
lazy from kvraft.server.http.port import Port
lazy from kvraft.server.proxy.forwarder import ProxyContext
lazy from kvraft.server.proxy.health import PendingResponse

# If another endpoint is available, the member is probed often for this long after client input, and
# one failed probe closes the relay. A client with a lease can then renew it at another member
# before it expires.
URGENT_S: Final = 4.0

_log = logs.logger("proxy")


class Relay(asyncio.Protocol):
    """The client's connection; implements `port.PortConnection`."""

    transport: asyncio.Transport

    def __init__(self, port: Port, context: ProxyContext, *, readonly: bool) -> None:
        self.reads = True
        self._port = port
        self._context = context
        self._preface = READ_ONLY_PREFACE if readonly else RELAYED_PREFACE
        self._input = b""  # until a member is connected
        self._dial: asyncio.Task[None] | None = None
        self._member: asyncio.Transport | None = None
        self._endpoint = ""
        # While this entry is registered, the health checker probes the relay's member.
        self._pending: PendingResponse | None = None
        self._active_s = self._input_s = port.now_s
        self._has_responded = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        self._port.connections.add(self)

    def data_received(self, data: bytes) -> None:
        if self._member is not None:
            self._input_s = self._port.now_s
            if not self._member.is_closing():
                self._member.write(data)
            return
        self._input += data
        if not PREFACE.startswith(self._input[: len(PREFACE)]):
            self.abort()
        elif len(self._input) >= len(PREFACE) and self._dial is None:
            self.set_reading(False)
            self._dial = logged_task(self._connect(), "relay dial")

    async def _connect(self) -> None:
        for endpoint in self._context.director.available():
            self._endpoint = endpoint
            end = _MemberEnd(self)
            try:
                self._member, _ = await self._context.upstream.connect(endpoint, end.factory)
            except OSError as error:
                # The connection may have failed only its cluster check, and is closing now.
                end.is_abandoned = True
                self._stop_probing()
                self._mark_failed(error)
                continue
            data, self._input = self._preface + self._input[len(PREFACE) :], b""
            self.set_reading(True)
            self.data_received(data)
            return
        _log.info("closing a gRPC connection: zero endpoints currently available")
        self.abort()

    def _mark_failed(self, reason: object) -> None:
        if self._context.director.mark_failed(self._endpoint):
            _log.info("marked endpoint %s unavailable: %s", self._endpoint, reason)

    def connection_lost(self, exc: Exception | None) -> None:
        self._port.gone(self)
        self._stop_probing()
        if self._dial is not None:
            self._dial.cancel()
        if self._member is not None:
            self._member.abort()
        self._dial = self._member = None

    def pause_writing(self) -> None:
        if self._member is not None and not self._member.is_closing():
            self._member.pause_reading()

    def resume_writing(self) -> None:
        self._active_s = self._port.now_s
        if self._member is not None and not self._member.is_closing():
            self._member.resume_reading()

    # --- the member ------------------------------------------------------------------------

    def set_reading(self, reads: bool) -> None:
        self.reads = reads
        if not self.transport.is_closing():
            (self.transport.resume_reading if reads else self.transport.pause_reading)()

    def member_connected(self) -> None:
        if not self.transport.is_closing():
            self._probe(is_urgent=True)

    def member_sent(self, data: bytes) -> None:
        # A member waits for the preface, so earlier data is from a server that is not yet checked.
        if self._member is not None and not self.transport.is_closing():
            if not self._has_responded:
                self._has_responded = True
                self._probe(is_urgent=False)
            self.transport.write(data)

    def member_lost(self) -> None:
        if self._pending is not None and not self._has_responded:
            self._mark_failed("it closed a gRPC connection at once")
        self._stop_probing()
        self.transport.close()

    def _probe(self, *, is_urgent: bool) -> None:
        """Have the member probed; if urgent, often, and the first failure closes the relay."""
        self._stop_probing()
        self._pending = self._context.health.pending.enter(
            self._endpoint, self.abort, retryable=is_urgent, has_headers=not is_urgent
        )

    def _stop_probing(self) -> None:
        if self._pending is not None:
            self._context.health.pending.leave(self._pending)
            self._pending = None

    # --- the port --------------------------------------------------------------------------

    def check_deadline(self, now_s: float) -> None:
        """The member closes idle connections, but cannot close one whose client does not read."""
        if self._has_responded and self._pending is not None:
            has_choice = len(self._context.director.available()) > 1
            is_urgent = has_choice and now_s - self._input_s < URGENT_S
            if is_urgent == self._pending.has_headers:
                self._probe(is_urgent=is_urgent)
        timeouts = self._port.timeouts
        if self._member is not None and not self.transport.get_write_buffer_size():
            self._active_s = now_s
        elif now_s - self._active_s > (timeouts.stall_s if self._member else timeouts.head_s):
            self.abort()

    def is_evictable(self) -> bool:
        return False

    def announce_close(self) -> None:
        """Do nothing: a GOAWAY could split one of the member's frames."""

    def drain(self) -> None:
        """Do nothing: a stopping proxy gives calls a grace period, then aborts."""

    def abort(self) -> None:
        self.transport.abort()


class _MemberEnd(asyncio.Protocol):
    """The connection to the member."""

    def __init__(self, relay: Relay) -> None:
        self._relay = relay
        self.is_abandoned = False

    def factory(self) -> _MemberEnd:
        return self

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._relay.member_connected()

    def data_received(self, data: bytes) -> None:
        self._relay.member_sent(data)

    def connection_lost(self, exc: Exception | None) -> None:
        if not self.is_abandoned:
            self._relay.member_lost()

    def pause_writing(self) -> None:
        self._relay.set_reading(False)

    def resume_writing(self) -> None:
        self._relay.set_reading(True)
