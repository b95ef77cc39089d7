"""A `Client` that connects to nodes of the same process without sockets.

Each host name identifies a node; a node that is not running refuses the connection, like a closed
port. A connection is a pair of `PipeEnd` transports that behave like connected sockets: bytes
arrive in order, in a later event loop iteration; a slow reader pauses the writer; closing flushes
first, and aborting resets both ends.
"""

import asyncio
import errno
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final

from kvraft.client.client import Client
from kvraft.client.errors import DidNotHappen
from kvraft.lib import system
from kvraft.lib.net.addresses import server_address
lazy from kvraft.lib.http.client_connection import Connection
lazy from kvraft.lib.http.pool import Dial

# A writer is paused when more than this many bytes are unread, as with asyncio's sockets.
PIPE_HIGH_WATER_BYTES: Final = 64 << 10


_NO_PROTOCOL: Final = asyncio.Protocol()


class PipeEnd(asyncio.Transport):
    """One end of an in-memory connection; `connect_protocols` creates pairs of them."""

    def __init__(self, loop: asyncio.AbstractEventLoop, protocol: asyncio.Protocol) -> None:
        super().__init__()
        self._loop = loop
        self._protocol = protocol
        self._other: PipeEnd | None = None  # None once the connection is closed
        self._inbox: list[bytes] = []  # what the other end has written
        self._inbox_bytes = 0
        self._eof_pending = False  # the other end will write no more
        self._eof_delivered = False
        self._reading = True
        self._scheduled = False
        self._closing = False
        self._wrote_eof = False
        self._paused_writing = False

    # --- asyncio.Transport ----------------------------------------------------------------

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """Return `default`: there is no socket to describe."""
        return default

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        assert isinstance(protocol, asyncio.Protocol)
        self._protocol = protocol

    def is_closing(self) -> bool:
        return self._closing

    def is_reading(self) -> bool:
        return self._reading and not self._closing

    def pause_reading(self) -> None:
        self._reading = False

    def resume_reading(self) -> None:
        if not self._reading:
            self._reading = True
            self._schedule()

    def get_write_buffer_size(self) -> int:
        return 0 if self._other is None else self._other._inbox_bytes

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Send the data; no effect once the connection is closed."""
        other = self._other
        if other is None or self._wrote_eof or self._closing or not data:
            return
        if other._closing:
            self._disconnect(ConnectionResetError("the other side has closed the connection"))
            return
        other._inbox.append(bytes(data))
        other._inbox_bytes += len(data)
        other._schedule()
        if other._inbox_bytes > PIPE_HIGH_WATER_BYTES and not self._paused_writing:
            self._paused_writing = True
            self._protocol.pause_writing()

    def writelines(self, list_of_data: Iterable[bytes | bytearray | memoryview]) -> None:
        self.write(b"".join(list_of_data))

    def can_write_eof(self) -> bool:
        return True

    def write_eof(self) -> None:
        if self._other is not None and not self._wrote_eof:
            self._wrote_eof = True
            self._other._eof_pending = True
            self._other._schedule()

    def close(self) -> None:
        """Close once the other end has read what was sent."""
        if self._closing:
            return
        self._closing = True
        self.write_eof()
        self._inbox.clear()
        self._inbox_bytes = 0
        if not self.get_write_buffer_size():
            self._disconnect(None)

    def abort(self) -> None:
        """Close at once; the other side finds the connection reset."""
        other = self._other
        self._disconnect(None)
        if other is not None:
            other._disconnect(ConnectionResetError("the other side has reset the connection"))

    # --- delivering -----------------------------------------------------------------------

    def _schedule(self) -> None:
        if not self._scheduled:
            self._scheduled = True
            self._loop.call_soon(self._deliver)

    def _deliver(self) -> None:
        self._scheduled = False
        if not self.is_reading() or self._other is None:
            return
        if self._inbox:
            data = self._inbox[0] if len(self._inbox) == 1 else b"".join(self._inbox)
            self._inbox.clear()
            self._inbox_bytes = 0
            self._other._on_drained()
            self._protocol.data_received(data)
        if self._eof_pending and not self._inbox and self.is_reading() and not self._eof_delivered:
            self._eof_delivered = True
            if not self._protocol.eof_received():
                self.close()

    def _on_drained(self) -> None:
        """Finish closing, or resume writing, now that the other end has read everything."""
        if self._closing:
            self._disconnect(None)
        elif self._paused_writing:
            self._paused_writing = False
            self._protocol.resume_writing()

    def _disconnect(self, error: Exception | None) -> None:
        """Close this end; the protocol is notified in a later event loop iteration."""
        if self._other is None:
            return
        self._other = None
        self._closing = True
        self._inbox.clear()
        self._inbox_bytes = 0
        self._loop.call_soon(self._protocol_lost, error)

    def _protocol_lost(self, error: Exception | None) -> None:
        protocol, self._protocol = self._protocol, _NO_PROTOCOL  # breaks a reference cycle
        protocol.connection_lost(error)


def connect_protocols(
    loop: asyncio.AbstractEventLoop, client: asyncio.Protocol, server: asyncio.Protocol
) -> None:
    """Connect two protocols as the client and the server of a connection."""
    near, far = PipeEnd(loop, client), PipeEnd(loop, server)
    near._other, far._other = far, near
    server.connection_made(far)
    client.connection_made(near)


type Accept = Callable[[], asyncio.Protocol]
"""Creates the server's side of a new connection. Raises NodeStopped."""


class MemoryClient(Client):
    def __init__(
        self, endpoints: Sequence[str], nodes: Mapping[str, Accept], **settings: Any
    ) -> None:
        """`nodes` maps the host of each endpoint to its node; `settings`: see `Client`."""
        super().__init__(endpoints, **settings)
        self._nodes = nodes

    def _custom_dialer(self) -> Dial:
        return self._connect

    async def _connect(self, endpoint: str, factory: Callable[[], Connection]) -> Connection:
        try:
            server = self._nodes[server_address(endpoint).host]()
        except (KeyError, DidNotHappen) as error:
            number = errno.ECONNREFUSED
            raise ConnectionRefusedError(number, system.strerror(number)) from error
        connection = factory()
        connect_protocols(asyncio.get_running_loop(), connection, server)
        return connection
