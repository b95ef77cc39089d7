"""Pauses connections as SIGSTOP pauses a process, for tests and `kvraft dev`.

Paused connections stay open and nothing is read from them; new ones wait in the kernel's queue.
Another protocol replaces the connection on its transport, so the request path pays nothing for this
feature.

Invariant: on resuming, a connection receives what it has missed, in order: bytes, the end of its
input, the loss of the connection.
"""

import asyncio
from typing import Any


class PausedConnection(asyncio.Protocol):
    """Replaces a connection on its transport, and buffers its events until `release`."""

    def __init__(self, connection: Any) -> None:
        """`connection` is open. It is an `asyncio.Protocol` and a `port.PortConnection`."""
        self._connection = connection
        self._transport: asyncio.Transport = connection.transport
        self._input: list[bytes] = []
        self._eof_received = False
        self._paused_writing: bool | None = None
        self._connection_lost_args: tuple[Exception | None] | None = None
        self._transport.pause_reading()
        self._transport.set_protocol(self)

    def release(self) -> None:
        """Restore the connection, and replay the buffered events."""
        transport, connection = self._transport, self._connection
        if self._connection_lost_args is not None:
            connection.connection_lost(*self._connection_lost_args)
            return
        transport.set_protocol(connection)
        if self._paused_writing is True:
            connection.pause_writing()
        elif self._paused_writing is False:
            connection.resume_writing()
        for data in self._input:
            connection.data_received(data)
            connection = transport.get_protocol()  # it may have switched to HTTP/2
        if self._eof_received and not connection.eof_received():
            transport.close()
        if connection.reads and not transport.is_closing():
            transport.resume_reading()

    # --- asyncio ---------------------------------------------------------------------------

    def data_received(self, data: bytes) -> None:
        """Buffer input; the connection resumed reading in an iteration begun before the pause."""
        self._input.append(data)
        self._transport.pause_reading()

    def eof_received(self) -> bool:
        self._eof_received = True
        return True

    def pause_writing(self) -> None:
        self._paused_writing = True

    def resume_writing(self) -> None:
        self._paused_writing = False

    def connection_lost(self, exc: Exception | None) -> None:
        self._connection_lost_args = (exc,)
