"""What the runs of all layers share: random numbers, a log of what happened, and a deadline."""

import asyncio
import random
from collections.abc import Awaitable, Callable
from typing import Final

from jepsen_like.base import Violation
from jepsen_like.check.result import CheckResult, Verdict
from jepsen_like.sim.excuses import Excuse
from kvraft.testing.fakekeys import Fault
from kvraft.testing.virtual import now

BEGIN_S: Final = 1000.0  # where virtual time begins
POLL_S: Final = 0.5  # between two checks of a condition
# After the store has lost data, a layer must work again within this time.
RECOVERED_S: Final = 30.0


class LayerRun:
    """One run of a layer: its random numbers, its log, and in the end its result."""

    def __init__(self, layer: str, seed: int) -> None:
        self.layer = layer
        self.seed = seed
        self.rng = random.Random(f"{layer} {seed}")
        self.lines: list[str] = []
        self.result = CheckResult(Verdict.UNKNOWN, "has not ended")
        self.virtual_s = 0.0
        # A run is empty until the layer has done some of its work during the faults.
        self.is_empty = True
        self.excuses: set[Excuse] = set()
        self.requests = 0  # to the store
        self.fingerprint = 0  # of these requests and of `lines`

    @property
    def failure(self) -> str:
        """Why the run did not pass; empty if it did."""
        return "" if self.result.verdict is Verdict.PASSED else self.result.text

    def log(self, text: str) -> None:
        self.lines.append(f"{now() - BEGIN_S:7.1f} s  {text}")

    def request_faults(self, every: float, requests: int) -> dict[int, Fault]:
        """Faults of single requests, for `FakeKeys`: one in `every`, among the first `requests`."""
        faults: dict[int, Fault] = {}
        number = 0
        while (number := number + 1 + int(self.rng.expovariate(1 / every))) < requests:
            faults[number] = self.rng.choice(list(Fault))
        return faults

    async def pause(self, mean_s: float) -> None:
        await asyncio.sleep(self.rng.expovariate(1 / mean_s))


async def wait_until_valid(limit_s: float, problems: Callable[[], Awaitable[list[str]]]) -> None:
    """Wait until `problems` finds nothing. Raises Violation if it still does after that time."""
    end_s = now() + limit_s
    while found := await problems():
        if now() >= end_s:
            raise Violation(f"{limit_s:.0f} s later {'; '.join(found)}")
        await asyncio.sleep(POLL_S)
