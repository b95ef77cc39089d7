"""The locks, claims, elections and leases that a client has to release when it is closed."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from typing import Protocol


class Holding(Protocol):
    """An object that keeps keys alive."""

    def _close(self) -> Awaitable[None]:
        """Notify the holder at once; the result deletes the keys, and raises no ClientError."""


class Holdings:
    """The active holdings of one client. Each one adds and removes itself."""

    def __init__(self) -> None:
        self._active: set[Holding] = set()
        self.closed = False

    def add(self, holding: Holding) -> None:
        """Raises RuntimeError once closing has begun."""
        if self.closed:
            raise RuntimeError("the client is closed")
        self._active.add(holding)

    def discard(self, holding: Holding) -> None:
        self._active.discard(holding)

    async def close(self) -> None:
        """Release all holdings in parallel."""
        self.closed = True
        await asyncio.gather(*(holding._close() for holding in list(self._active)))
