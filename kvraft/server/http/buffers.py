"""Accounts for the memory that a port holds for its clients.

A port has a `BufferPool` each for unparsed input, requests and responses. Whatever holds such
memory, be it a connection, a stream or a call, counts it in a `Reservation`, and closes that when
it ends:

    pool = BufferPool(limit_bytes=100)
    body = Reservation(pool)
    body.add(70)        # pool.used_bytes == 70
    body.add(40)        # 110, and pool.is_full(): the owner decides what to reject
    body.close()        # 0
    body.add(10)        # still 0

Invariant: a pool's `used_bytes` is the sum of its open reservations. So a miscount ends with its
owner, and cannot reject other clients permanently.
"""

from typing import Final

from kvraft.lib.http.slots import PRESSURE_THRESHOLD


class BufferPool:
    """A total and its limit. Only reservations change the total, and it may exceed the limit."""

    __slots__ = ("limit_bytes", "used_bytes")

    def __init__(self, limit_bytes: int) -> None:
        self.limit_bytes = limit_bytes
        self.used_bytes = 0

    def is_full(self) -> bool:
        """True if the total exceeds the limit."""
        return self.used_bytes > self.limit_bytes

    def is_under_pressure(self) -> bool:
        """True if only the reserve is left, which is kept for clients that hold little memory."""
        return self.used_bytes > PRESSURE_THRESHOLD * self.limit_bytes


class Reservation:
    """One owner's part of a pool."""

    __slots__ = ("_is_open", "_pool", "size_bytes")

    def __init__(self, pool: BufferPool) -> None:
        self._pool: Final = pool
        self._is_open = True
        self.size_bytes = 0

    def add(self, change_bytes: int) -> None:
        """Grow, or shrink by a negative change. Does nothing after `close`."""
        if self._is_open:
            self.size_bytes += change_bytes
            self._pool.used_bytes += change_bytes

    def resize(self, size_bytes: int) -> None:
        """Set the size. Does nothing after `close`."""
        self.add(size_bytes - self.size_bytes)

    def close(self) -> None:
        """Return everything to the pool, permanently. May be called again."""
        self._pool.used_bytes -= self.size_bytes
        self.size_bytes = 0
        self._is_open = False
