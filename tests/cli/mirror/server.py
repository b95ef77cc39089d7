"""An in-memory member with a manual clock, as the source or the target of a mirror.

A test can make writes fail, before or after they are applied.
"""

from collections.abc import Callable

from kvraft.client.model import Result
from kvraft.client.requests import Request
from kvraft.embedded.node import Node
from kvraft.lib.clock import ManualClock


class Server(Node):
    """The hooks `before` and `after` receive each write request, and may raise."""

    def __init__(self) -> None:
        self.clock = ManualClock()
        super().__init__(clock=self.clock)
        self.changes = 0
        self.before: Callable[[Request], None] = lambda request: None
        self.after: Callable[[Request], None] = lambda request: None

    @property
    def now_s(self) -> float:
        return self.clock.monotonic_ns() / 1e9

    async def pass_time(self, seconds: float) -> None:
        self.clock.advance(round(seconds * 1e9))
        self.running_member.member.expire_now()
        await self.get("/", quorum=True)  # wait until the expirations are applied

    async def _perform(self, request: Request) -> Result:
        self.before(request)
        result = await super()._perform(request)
        self.changes += 1
        self.after(request)
        return result
