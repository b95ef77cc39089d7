"""Fake faults, which fail in the way that a test chooses."""

import asyncio

from jepsen_like.base import Violation
from jepsen_like.faults.fault import Fault, FaultContext


class FakeFault(Fault):
    """Waits a moment, or raises what it was given."""

    def __init__(
        self,
        name: str = "nothing at all",
        row: int = 1,
        smallest: int = 1,
        lacks: str = "",
        error: Exception | None = None,
    ) -> None:
        super().__init__(name, row, self._inject, smallest)
        self._lacks = lacks
        self._error = error

    def missing(self) -> str:
        return self._lacks

    async def _inject(self, context: FaultContext) -> None:
        context.note("injected")
        await asyncio.sleep(0.05)
        if self._error is not None:
            raise self._error


BROKEN = Violation("a fake invariant is violated")
