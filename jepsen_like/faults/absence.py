"""Rows 18 and 19: a member is away until the others have thrown away what it needs.

Snapshots are made every 50 changes on purpose. What comes back then is caught up by a snapshot,
with the membership and the history of events in it, and perhaps by another one right after it.
"""

from __future__ import annotations

import asyncio
from typing import Final

from jepsen_like.cluster.config import ClusterConfig
from jepsen_like.faults import steps
from jepsen_like.faults.fault import Fault, FaultContext
from jepsen_like.faults.processes import kill, names

# Under the harness, whose members keep few entries behind a snapshot; others keep 5000.
CONFIG: Final = ClusterConfig(harnessed=True, flags=("--snapshot-count=50",))
ENOUGH_WRITES: Final = 400  # several snapshots, and the log before them is gone
AWAY_LIMIT_S: Final = 60.0


async def away(context: FaultContext, writes: int) -> int:
    """Kill a member, start it when so many writes have succeeded without it; which one it was."""
    number = context.cluster.pick(context.rng)
    await context.cluster.kill([number])
    context.note(f"{names([number])} is away for {writes} writes")
    await steps.wait_for_writes(context, writes, AWAY_LIMIT_S)
    context.cluster.start([number])
    return number


async def _long(context: FaultContext) -> None:
    await away(context, ENOUGH_WRITES)


async def _twice(context: FaultContext) -> None:
    """Away again as soon as it is back, so that it gets the second snapshot while it is busy with
    the first one; killed in between for good measure."""
    number = await away(context, ENOUGH_WRITES)
    await asyncio.sleep(context.rng.uniform(0.0, 1.5))
    await kill(context, [number])
    await steps.wait_for_writes(context, context.rng.choice((50, 100, 200)), AWAY_LIMIT_S)


FAULTS: Final = (
    Fault("a long absence", 18, _long, 3, CONFIG),
    Fault("two snapshots after each other", 19, _twice, 3, CONFIG),
)
