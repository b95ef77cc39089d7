"""Accepts connections, with and without TLS, and limits floods and idle clients.

Without TLS this is `loop.create_server`. With TLS a connection passes three stages before the
protocol sees it, so that neither idle nor aggressive clients affect the others:

1. It waits until its whole ClientHello has arrived, which is peeked at in the kernel. That costs
   a descriptor and no memory. Beyond a limit the oldest is dropped, which is never one with a
   complete hello. A client that sends plain HTTP gets an explanation.
2. It queues for its handshake. Few are started per loop iteration, as each computes a signature:
   heartbeats and other clients are served in between.
3. The handshake itself has a deadline, which shrinks when others wait for its slot.

The caller binds the sockets. Invariants: a socket is waiting, queued, in a handshake or owned by
the loop, and `close` closes it in the first three states; each connection gets the TLS context that
is current when its handshake begins.
"""

from __future__ import annotations

import asyncio
import errno
import logging
import math
import socket
import ssl
from asyncio import AbstractEventLoop
from collections import deque
from collections.abc import Sequence
from functools import partial
from typing import Any, Final, Protocol

from kvraft.lib import system
from kvraft.lib.http.slots import accept_slack, listen_backlog
from kvraft.lib.http.user_gate import ProtocolFactory, with_gate_if_configured
from kvraft.lib.net.urls import join_host_port
from kvraft.lib.system import loops
from kvraft.server.http.limits import LINGER_TIMEOUT_S, PARSE_SLICE_BYTES
from kvraft.server.http.tls_transport import TlsTransport
from kvraft.server.transport.tls import ContextSource

TLS_WAITING: Final = 1024  # connections without a hello; beyond it the oldest is dropped
TLS_QUEUE: Final = 256  # complete hellos waiting their turn: half a second of work
TLS_HANDSHAKES: Final = 128  # in progress: each holds 30 KB, and may cost 1 ms of signing at once
TLS_STARTS_PER_TURN: Final = 4  # handshakes started per loop iteration: 1 ms each (RSA 2048)
TLS_ACCEPTS_PER_TURN: Final = 64  # connections accepted per loop iteration: about 1 ms
TLS_HELLO_TIMEOUT_S: Final = 10  # from the connection to a complete first message
TLS_HANDSHAKE_TIMEOUT_S: Final = 10  # and from there to the end of the handshake
TLS_SLOW_HANDSHAKE_S: Final = 1  # an older handshake is cancelled if others are waiting
MAX_HELLO_BYTES: Final = 16384 + 5  # the first message: one record of TLS, with its header
ACCEPT_RETRY_S: Final = 1  # pause after an accept for which there was no descriptor or memory
HANDSHAKE_LOG_S: Final = 1  # failed handshakes within it share one line

_log = logging.getLogger("kvraft.tls")
_TLS_HANDSHAKE_RECORD: Final = 22  # content type of a TLS record
_TLS_RECORD_HEADER_BYTES: Final = 5
_PLAINTEXT_REJECTION: Final = (
    b"HTTP/1.0 400 Bad Request\r\n\r\nClient sent an HTTP request to an HTTPS server.\n"
)
_HANDSHAKE_ABORTED_TEXT: Final = (
    "the client aborted the handshake without an alert; it may not trust our certificate"
)
_HANDSHAKE_ABANDONED_TEXT: Final = (
    "the client closed the connection during a slow TLS handshake; it has probably timed out"
)
_RESOURCE_ERRNOS: Final = frozenset((errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM))
_TURNS_TO_ACCEPT: Final = 3  # of the loop: a task, the transport, the protocol
_FIRST_PEEK_DELAY_S: Final = 0.02
_MAX_PEEK_DELAY_S: Final = 0.5


class Listener(Protocol):
    """The listening sockets of one address."""

    @property
    def sockets(self) -> tuple[Any, ...]:
        """The listening sockets."""

    def close(self) -> None:
        """Stop accepting; accepted connections stay open."""

    def pause(self) -> None:
        """Accept nothing until `resume`; connections wait in the kernel's queue."""

    async def resume(self) -> None:
        """Accept again, starting with the queued connections."""


async def listen(
    loop: AbstractEventLoop,
    factory: ProtocolFactory,
    sockets: Sequence[socket.socket],
    context: ssl.SSLContext | ContextSource | None,
    backlog: int | None = None,
) -> Listener:
    """Listen on bound sockets; `context`, or a function returning the current one, enables TLS.

    Raises OSError if another process already listens there. A peer that vanishes is detected after
    some minutes, even on a connection that only waits for events.
    """
    backlog = listen_backlog() if backlog is None else backlog
    factory = with_gate_if_configured(factory)
    for sock in sockets:  # done here, since uvloop's own error gives no cause
        try:
            sock.listen(backlog)
        except OSError as error:
            raise bind_error(error.errno, *sock.getsockname()[:2]) from error
    if context is None:
        listener = PlainListener(loop, factory, backlog)
        await listener.open(sockets)
        return listener
    source = (lambda: context) if isinstance(context, ssl.SSLContext) else context
    return TlsListener(loop, factory, tuple(sockets), source)


async def close_after_pending_accepts(listeners: Sequence[Listener]) -> None:
    """Close the listeners once each accepted connection has its protocol.

    asyncio never closes a connection that it accepts in the same loop iteration as `close`.
    """
    loop = asyncio.get_running_loop()
    for listener in listeners:
        for sock in listener.sockets:
            loops.remove_reader(loop, sock)
    for _ in range(_TURNS_TO_ACCEPT):
        await asyncio.sleep(0)
    for listener in listeners:
        listener.close()


def bind_error(number: int | None, host: str, port: int) -> OSError:
    """Build the error for an address that cannot be bound, worded as in Go."""
    reason = system.strerror(number or 0).lower()
    return OSError(number, f"listen tcp {join_host_port(host, port)}: bind: {reason}")


class PlainListener:
    """The listening sockets of one address without TLS."""

    def __init__(self, loop: AbstractEventLoop, factory: ProtocolFactory, backlog: int) -> None:
        self._loop = loop
        self._factory = factory
        self._backlog = backlog
        self._servers: list[loops.Server] = []
        self._waiting: tuple[socket.socket, ...] = ()  # while paused

    async def open(self, sockets: Sequence[socket.socket]) -> None:
        """Accept connections on the sockets. Raises OSError."""
        for sock in sockets:
            server = await loops.create_server(self._loop, self._factory, sock, self._backlog)
            self._servers.append(server)

    @property
    def sockets(self) -> tuple[Any, ...]:
        return self._waiting or tuple(sock for server in self._servers for sock in server.sockets)

    def close(self) -> None:
        for server in self._servers:
            server.close()
        for sock in self._waiting:
            sock.close()
        self._servers, self._waiting = [], ()

    def pause(self) -> None:
        # No event loop can pause a server. A duplicate of its socket keeps the queue open.
        waiting = [socket.fromfd(s.fileno(), s.family, s.type) for s in self.sockets]
        self.close()
        self._waiting = tuple(waiting)

    async def resume(self) -> None:
        waiting, self._waiting = self._waiting, ()
        await self.open(waiting)


class _PendingConnection:
    """A connection whose handshake has not begun."""

    __slots__ = (
        "address",
        "handshake_started",
        "deadline_s",
        "peek_delay_s",
        "sock",
        "timer",
        "has_reader",
    )

    def __init__(self, sock: socket.socket, address: Any, deadline_s: float) -> None:
        self.sock = sock
        self.address = address
        self.deadline_s = deadline_s
        self.peek_delay_s = _FIRST_PEEK_DELAY_S
        self.has_reader = False  # registered with `add_reader`
        self.handshake_started = False  # the loop owns the socket from here on
        self.timer: asyncio.TimerHandle | None = None


class TlsListener:
    """The listening sockets of one URL, and what has been accepted but is not served yet."""

    def __init__(
        self,
        loop: AbstractEventLoop,
        factory: ProtocolFactory,
        sockets: tuple[socket.socket, ...],
        context: ContextSource,
    ) -> None:
        self._loop = loop
        self._factory = factory
        self._context = context
        self._failures = _FailureLog(loop)
        self._max_waiting = max(1, min(TLS_WAITING, accept_slack() // 3))
        self._waiting: dict[_PendingConnection, None] = {}  # in order of arrival
        self._ready: deque[_PendingConnection] = deque()
        self._handshakes: dict[asyncio.Task[None], float] = {}  # since when, oldest first
        self._handshakes_scheduled = False
        self._sweeper: asyncio.TimerHandle | None = None
        self._closed = False
        self.sockets = sockets
        for sock in sockets:
            loops.add_reader(loop, sock, self._accept, sock)

    def close(self) -> None:
        """Stop accepting, and drop connections that have not completed their handshake."""
        if self._closed:
            return
        self._closed = True
        for sock in self.sockets:
            loops.remove_reader(self._loop, sock)
            sock.close()
        for pending in [*self._waiting, *self._ready]:
            self._drop(pending)
        self._ready.clear()
        for task in self._handshakes:
            task.cancel()
        if self._sweeper is not None:
            self._sweeper.cancel()
        self._failures.close()

    def pause(self) -> None:
        """Stop accepting; handshakes in progress continue."""
        for sock in self.sockets:
            loops.remove_reader(self._loop, sock)

    async def resume(self) -> None:
        for sock in self.sockets:
            loops.add_reader(self._loop, sock, self._accept, sock)

    # --- 1: waiting for the first message --------------------------------------------------

    def _accept(self, sock: socket.socket) -> None:
        for _ in range(TLS_ACCEPTS_PER_TURN):
            try:
                accepted, address = sock.accept()
            except BlockingIOError:
                return
            except OSError as error:
                if error.errno not in _RESOURCE_ERRNOS:
                    continue  # an error of that one connection: the next may succeed
                # Trying again at once would fail again, and keep the loop busy.
                self._failures.accept_failed(error)
                loops.remove_reader(self._loop, sock)
                self._loop.call_later(ACCEPT_RETRY_S, self._accept_again, sock)
                return
            accepted.setblocking(False)
            pending = _PendingConnection(accepted, address, self._loop.time() + TLS_HELLO_TIMEOUT_S)
            self._waiting[pending] = None
            if len(self._waiting) > self._max_waiting:
                oldest = next(iter(self._waiting))
                self._failures.add(oldest.address, "dropped to make room for newer connections")
                self._drop(oldest)
            self._peek(pending)
        self._sweep_later()

    def _accept_again(self, sock: socket.socket) -> None:
        if not self._closed:
            loops.add_reader(self._loop, sock, self._accept, sock)

    def _peek(self, pending: _PendingConnection) -> None:
        """Check whether the ClientHello is complete, without consuming it."""
        pending.timer = None
        try:
            data = pending.sock.recv(MAX_HELLO_BYTES, socket.MSG_PEEK)
        except (BlockingIOError, InterruptedError):
            if not pending.has_reader:
                pending.has_reader = True
                loops.add_reader(self._loop, pending.sock, self._peek, pending)
            self._sweep_later()
            return
        except OSError:
            self._drop(pending)
            return
        self._unwatch(pending)
        if not data:
            self._drop(pending)
        elif data[:1].isalpha():
            self._reject_plaintext(pending)
        elif not _is_hello_complete(data):
            # The data stays readable, so a reader callback would spin: poll with a timer.
            pending.timer = self._loop.call_later(pending.peek_delay_s, self._peek, pending)
            pending.peek_delay_s = min(2 * pending.peek_delay_s, _MAX_PEEK_DELAY_S)
            self._sweep_later()
        else:
            del self._waiting[pending]
            self._ready.append(pending)
            if len(self._ready) > TLS_QUEUE:
                oldest = self._ready.popleft()
                self._failures.add(oldest.address, "too many pending TLS handshakes")
                self._drop(oldest)
            self._schedule_handshakes()

    def _reject_plaintext(self, pending: _PendingConnection) -> None:
        self._failures.add(pending.address, "client sent an HTTP request to an HTTPS server")
        try:
            pending.sock.send(_PLAINTEXT_REJECTION)
            pending.sock.shutdown(socket.SHUT_WR)
        except OSError:
            self._drop(pending)
            return
        # Closing with the request unread would make the kernel discard the response.
        pending.deadline_s = math.inf
        pending.timer = self._loop.call_later(LINGER_TIMEOUT_S, self._drop, pending)
        pending.has_reader = True
        loops.add_reader(self._loop, pending.sock, self._discard_input, pending)

    def _discard_input(self, pending: _PendingConnection) -> None:
        try:
            data = pending.sock.recv(PARSE_SLICE_BYTES)
        except (BlockingIOError, InterruptedError):
            return
        except OSError:
            data = b""
        if not data:
            self._drop(pending)

    def _unwatch(self, pending: _PendingConnection) -> None:
        if pending.has_reader:
            pending.has_reader = False
            loops.remove_reader(self._loop, pending.sock)
        if pending.timer is not None:
            pending.timer.cancel()
            pending.timer = None

    def _drop(self, pending: _PendingConnection) -> None:
        self._unwatch(pending)
        self._waiting.pop(pending, None)
        pending.sock.close()

    def _sweep_later(self) -> None:
        if self._sweeper is None and self._waiting and not self._closed:
            self._sweeper = self._loop.call_later(1.0, self._sweep)

    def _sweep(self) -> None:
        """Drop connections that have not sent their hello in time."""
        self._sweeper = None
        now_s = self._loop.time()
        for pending in list(self._waiting):
            if pending.deadline_s <= now_s:
                self._drop(pending)
                self._failures.add(pending.address, "timed out waiting for the TLS ClientHello")
        self._sweep_later()

    # --- 2: the queue ----------------------------------------------------------------------

    def _schedule_handshakes(self) -> None:
        if not self._handshakes_scheduled and self._ready and not self._closed:
            self._handshakes_scheduled = True
            self._loop.call_soon(self._start_handshakes)

    def _start_handshakes(self) -> None:
        self._handshakes_scheduled = False
        for _ in range(TLS_STARTS_PER_TURN):
            if not self._ready or self._closed:
                return
            at_capacity = len(self._handshakes) >= TLS_HANDSHAKES
            if at_capacity and not self._cancel_slow_handshake():
                self._loop.call_later(TLS_SLOW_HANDSHAKE_S / 4, self._schedule_handshakes)
                return
            # Slots that only a timeout frees go to the newest connection: most older ones have been
            # given up by their clients, or belong to the flood.
            pending = self._ready.pop() if at_capacity else self._ready.popleft()
            task = self._loop.create_task(self._handshake(pending))
            self._handshakes[task] = self._loop.time()
            task.add_done_callback(partial(self._handshake_done, pending))
        self._schedule_handshakes()

    def _cancel_slow_handshake(self) -> bool:
        """Free a slot by cancelling the oldest handshake, if it is slow."""
        oldest, since_s = next(iter(self._handshakes.items()))
        if self._loop.time() - since_s < TLS_SLOW_HANDSHAKE_S:
            return False
        del self._handshakes[oldest]
        oldest.cancel()
        return True

    def _handshake_done(self, pending: _PendingConnection, task: asyncio.Task[None]) -> None:
        self._handshakes.pop(task, None)
        if not pending.handshake_started:
            pending.sock.close()
        self._schedule_handshakes()

    # --- 3: the handshake ------------------------------------------------------------------

    async def _handshake(self, pending: _PendingConnection) -> None:
        pending.handshake_started = True
        began_s, had_closed = self._loop.time(), system.peer_has_closed(pending.sock)
        try:
            error = await self._start_tls(pending.sock)
        except asyncio.CancelledError:
            if self._closed:
                raise
            self._failures.add(
                pending.address, "slow TLS handshake dropped to make room for others"
            )
            return
        if error is not None:
            # A client that distrusts the certificate closes after it has seen it, and at once.
            was_slow = had_closed or self._loop.time() - began_s >= TLS_SLOW_HANDSHAKE_S
            self._failures.add(pending.address, _handshake_error_text(error, was_slow=was_slow))

    async def _start_tls(self, sock: socket.socket) -> OSError | None:
        """Hand the socket to the loop, and return why its handshake has failed, if it has."""
        tls = TlsTransport(self._loop, self._context(), self._factory)
        try:
            await self._loop.connect_accepted_socket(lambda: tls, sock)
        except OSError as error:  # the client has already gone
            sock.close()
            return error.with_traceback(None)
        try:
            async with asyncio.timeout(TLS_HANDSHAKE_TIMEOUT_S):
                return await tls.handshake
        except TimeoutError:
            return TimeoutError(
                f"SSL handshake is taking longer than {TLS_HANDSHAKE_TIMEOUT_S} seconds"
            )
        finally:
            if tls.handshake.cancelled():
                tls.abort()


def _is_hello_complete(data: bytes) -> bool:
    """Whether these bytes are a complete hello, or something that will never become one."""
    if data[0] != _TLS_HANDSHAKE_RECORD:
        return True
    return len(data) >= _TLS_RECORD_HEADER_BYTES + int.from_bytes(
        data[3:_TLS_RECORD_HEADER_BYTES], "big"
    ) or (len(data) >= MAX_HELLO_BYTES)


class _FailureLog:
    """Logs the connections that failed; a flood of them is one line a second."""

    def __init__(self, loop: AbstractEventLoop) -> None:
        self._loop = loop
        self._timer: asyncio.TimerHandle | None = None
        self._suppressed_count = 0
        self._last_failure = ("", "")

    def add(self, address: Any, reason: str) -> None:
        """Log a failed connection, or only count it if another was logged recently."""
        client = join_host_port(*address[:2])
        if self._timer is not None:
            self._suppressed_count += 1
            self._last_failure = (client, reason)
            return
        _log.warning("rejected connection from %s: %s", client, reason)
        self._timer = self._loop.call_later(HANDSHAKE_LOG_S, self._flush)

    def accept_failed(self, error: OSError) -> None:
        """Log that `accept` lacked a descriptor or memory; it is retried once a second."""
        _log.error("temporarily unable to accept connections: %s", error.strerror or error)

    def close(self) -> None:
        """Log the failures that have only been counted so far."""
        if self._timer is not None:
            self._timer.cancel()
            self._flush()

    def _flush(self) -> None:
        self._timer = None
        if self._suppressed_count:
            count, self._suppressed_count = self._suppressed_count, 0
            text = "rejected %d more connections, the last from %s: %s"
            _log.warning(text, count, *self._last_failure)
            self._timer = self._loop.call_later(HANDSHAKE_LOG_S, self._flush)


def _handshake_error_text(error: OSError, *, was_slow: bool) -> str:
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"cannot verify the client's certificate: {error.verify_message}"
    reason = getattr(error, "reason", None)
    if reason:
        return str(reason).replace("_", " ").lower()
    # An error without text means that the client just hung up.
    hung_up = _HANDSHAKE_ABANDONED_TEXT if was_slow else _HANDSHAKE_ABORTED_TEXT
    return error.strerror or str(error) or hung_up
