"""An answer that is read as it comes, such as a watch; made by `Pool.open`."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from kvraft.lib.http.connection import ConnectError, Connection, ConnectionLost
from kvraft.lib.http.fields import Headers
from kvraft.lib.http.limits import UNREAD_BYTES

if TYPE_CHECKING:
    from kvraft.lib.http.pool import Pool


class Stream:
    """An `ResponseHandler` for one reader, who gets pieces by `read`.

    A slow reader makes the server wait. `close` it in the end.
    """

    def __init__(self, pool: Pool) -> None:
        self.connection: Connection | None = None
        self.status = 0
        self.headers = Headers(b"")
        self.begun: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._pool = pool
        self._unread = bytearray()
        self._ended = False
        self._error: ConnectError | ConnectionLost | None = None
        self._readable = asyncio.Event()

    @property
    def is_idle(self) -> bool:
        """Whether nothing has come that was not read; the end of the answer counts as something."""
        return not self._unread and not self._ended

    async def read(self) -> bytes:
        """The next part of the body, as soon as there is any; empty at the end. Raises Broken.

        May be cancelled without a loss.
        """
        await self._readable.wait()
        if not self._unread and self._error is not None:
            raise self._error
        data = bytes(self._unread)
        self._unread.clear()
        if not self._ended:
            self._readable.clear()
            if self.connection is not None:
                self.connection.resume()
        return data

    def close(self) -> None:
        if not self._ended:
            self._ended = True
            self._pool.cancel(self)
        self._readable.set()

    # --- see `ResponseHandler` --------------------------------------------------------------------

    def on_headers(
        self, status: bytes, headers: bytes, sized: bool, body: bytes, complete: bool
    ) -> None:
        self.status = int(status[:3])
        self.headers = Headers(headers)
        if not self.begun.done():
            self.begun.set_result(None)
        self.on_body(body, complete)

    def on_body(self, data: bytes, complete: bool) -> None:
        self._unread += data
        self._ended = complete
        if data or complete:
            self._readable.set()
        if not complete and len(self._unread) > UNREAD_BYTES and self.connection is not None:
            self.connection.pause()

    def on_error(self, error: ConnectError | ConnectionLost) -> None:
        self._ended = True
        self._error = error
        self._readable.set()
        if not self.begun.done():
            self.begun.set_exception(error)
