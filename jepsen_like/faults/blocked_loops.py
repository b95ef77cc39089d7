"""The event loop of a member stands still, as behind a long collection or on a stalled machine.

A member must not trust what it knew before the pause: a leader that was blocked may have been
replaced. And no member may start election after election because of it.
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Final

from jepsen_like.cluster.config import HARNESSED
from jepsen_like.faults import steps
from jepsen_like.faults.fault import Fault, FaultContext
from jepsen_like.faults.steps import Victims, everybody, leader, majority, one

SHORTEST_S: Final = 0.1
LONGEST_S: Final = 5.0
POINTS: Final = (
    "before apply",
    "before send",
    "before reply",
    "before persisted",
    "before log sync",
    "after log sync",
    "before snapshot finish",
    "before snapshot record",
)


async def block(context: FaultContext, victims: Victims) -> None:
    """Hold the event loops of the victims for a while."""
    before = await steps.highest_term(context)
    seconds = SHORTEST_S * (LONGEST_S / SHORTEST_S) ** context.rng.random()
    for number in await victims(context):
        await steps.call_harness(
            context, number, partial(context.cluster.control(number).block, seconds)
        )
    context.note(f"blocked for {seconds:.1f} s")
    await asyncio.sleep(seconds)
    await steps.wait_for_writes(context)
    after = await steps.highest_term(context)
    steps.check_no_storm(before, after, f"a pause of {seconds:.1f} s")


async def pause(context: FaultContext) -> None:
    """Hold a member at a failpoint, in its loop or in its disk thread."""
    number = await steps.leader_or_any(context)
    seconds = context.rng.uniform(0.1, 3.0)
    arm = context.cluster.control(number).arm
    await steps.call_harness(
        context, number, partial(arm, context.rng.choice(POINTS), "sleep", 1, seconds)
    )
    await asyncio.sleep(seconds)
    await steps.wait_for_writes(context)


FAULTS: Final = (
    Fault("block the loop of one", 5, partial(block, victims=one), 1, HARNESSED),
    Fault("block the loop of the leader", 5, partial(block, victims=leader), 3, HARNESSED),
    Fault("block the loops of a majority", 5, partial(block, victims=majority), 3, HARNESSED),
    Fault("block all loops", 5, partial(block, victims=everybody), 1, HARNESSED),
    Fault("stand still between two steps", 5, pause, 1, HARNESSED),
)
