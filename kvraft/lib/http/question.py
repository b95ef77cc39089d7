"""A request whose whole answer is awaited; made by `Pool.exchange`."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final, NamedTuple

from kvraft.lib.http.connection import ConnectError, Connection, ConnectionLost
from kvraft.lib.http.fields import Headers
from kvraft.lib.http.limits import MAX_ERROR_BODY_BYTES

Receive = Callable[[bytes], object]

_FIRST_NON_SUCCESS: Final = 300  # the first status that does not bring what was asked for


class Response(NamedTuple):
    """A complete answer."""

    status: int
    headers: Headers
    body: bytes


class BufferingHandler:
    """An `ResponseHandler` that collects a whole answer for a future.

    A success of more than `max_bytes` is refused; of a page that explains at length why there is
    none, the beginning is enough. With `receive`, that gets the body of a success in pieces.
    """

    __slots__ = (
        "_headers",
        "_max_bytes",
        "_pieces",
        "_receive",
        "_size",
        "_status",
        "future",
        "finished",
        "connection",
    )

    def __init__(
        self, future: asyncio.Future[Response], max_bytes: int, receive: Receive | None = None
    ) -> None:
        self.connection: Connection | None = None
        self.future = future
        self.finished = False  # the connection will say no more
        self._max_bytes = max_bytes
        self._receive = receive
        self._status = 0
        self._headers = b""
        self._pieces: list[bytes] = []
        self._size = 0

    def on_headers(
        self, status: bytes, headers: bytes, sized: bool, body: bytes, complete: bool
    ) -> None:
        self._status = int(status[:3])
        self._headers = headers
        self.on_body(body, complete)

    def on_body(self, data: bytes, complete: bool) -> None:
        self.finished = complete
        if self.future.done():
            return
        good = self._status < _FIRST_NON_SUCCESS
        if good and self._receive is not None:
            try:
                self._receive(data)
            except Exception as error:
                self.future.set_exception(error)
                return
        else:
            self._pieces.append(data)
            self._size += len(data)
        if good and self._size > self._max_bytes:
            text = f"the answer has more than {self._max_bytes} bytes"
            self.future.set_exception(ConnectionLost(text))
        elif complete or (not good and self._size > MAX_ERROR_BODY_BYTES):
            self.future.set_result(
                Response(self._status, Headers(self._headers), b"".join(self._pieces))
            )

    def on_error(self, error: ConnectError | ConnectionLost) -> None:
        self.finished = True
        if not self.future.done():
            self.future.set_exception(error)
