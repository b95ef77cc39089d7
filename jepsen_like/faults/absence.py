"""Rows 18 and 19: a member is away until the others have thrown away what it needs.

Snapshots are made every 50 changes on purpose. What comes back then is caught up by a snapshot,
with the membership and the history of events in it, and perhaps by another one right after it.
"""

from __future__ import annotations

import asyncio
from typing import Final

from jepsen_like.cluster.config import Setting
from jepsen_like.faults import steps
from jepsen_like.faults.fault import Arena, Fault
from jepsen_like.faults.processes import kill, names

# Under the harness, whose members keep few entries behind a snapshot; others keep 5000.
SETTING: Final = Setting(harnessed=True, flags=("--snapshot-count=50",))
ENOUGH_WRITES: Final = 400  # several snapshots, and the log before them is gone
AWAY_LIMIT_S: Final = 60.0


async def away(arena: Arena, writes: int) -> int:
    """Kill a member, start it when so many writes have succeeded without it; which one it was."""
    number = arena.cluster.pick(arena.rng)
    await arena.cluster.kill([number])
    arena.note(f"{names([number])} is away for {writes} writes")
    await steps.wait_for_writes(arena, writes, AWAY_LIMIT_S)
    arena.cluster.start([number])
    return number


async def _long(arena: Arena) -> None:
    await away(arena, ENOUGH_WRITES)


async def _twice(arena: Arena) -> None:
    """Away again as soon as it is back, so that it gets the second snapshot while it is busy with
    the first one; killed in between for good measure."""
    number = await away(arena, ENOUGH_WRITES)
    await asyncio.sleep(arena.rng.uniform(0.0, 1.5))
    await kill(arena, [number])
    await steps.wait_for_writes(arena, arena.rng.choice((50, 100, 200)), AWAY_LIMIT_S)


FAULTS: Final = (
    Fault("a long absence", 18, _long, 3, SETTING),
    Fault("two snapshots after each other", 19, _twice, 3, SETTING),
)
