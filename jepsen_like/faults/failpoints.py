"""Rows 2 and 5: a member is killed or stalled exactly between two steps, at a failpoint.

A random kill never hits the short phases of a member's work, so the injections go through all
failpoints in turn. A failpoint of the startup is armed for the next start, and one that only a
lagging member passes is armed while that member is down.
"""

import asyncio
from functools import partial
from typing import Final

from jepsen_like.cluster.config import HARNESSED, WITH_WRAPPED_CALLS
from jepsen_like.faults import steps
from jepsen_like.faults.fault import Fault, FaultContext, Inject
from jepsen_like.faults.steps import Victims, everybody, leader, majority, one

ROUND: Final = (
    "before save",
    "before log write",
    "after log write",
    "after log sync",
    "after save",
    "before persisted",
    "after persisted",
    "before send",
    "after send",
    "before apply",
    "after apply",
    "before reply",
    "after reply",
    "before hard state",
    "after hard state",
)
"""Every round of work, or every election, passes these."""
FILES: Final = (
    "before segment cut",
    "after segment cut",
    "before new file sync",
    "after new file sync",
    "before snapshot begin",
    "after snapshot begin",
    "after snapshot write",
    "before snapshot finish",
    "after snapshot sync",
    "after rename",
    "after directory sync",
    "after snapshot finish",
    "before snapshot record",
    "after snapshot record",
    "before purge",
    "after remove",
    "after purge",
)
"""A member passes these once it has written enough."""
START: Final = (
    "before recovery",
    "after recovery",
    "before recovery repair",
    "after recovery repair",
    "before recovery restore",
    "after recovery restore",
    "before recovery start number",
    "after recovery start number",
    "before serving",
    "after serving",
)
BEHIND: Final = (
    "before snapshot seal",
    "after snapshot seal",
    "before snapshot adopt",
    "after snapshot adopt",
)
"""The failpoints that a member reaches after a long outage."""
SENDING: Final = ("before snapshot transfer", "after snapshot transfer")
"""The leader passes these then."""

REACHED_S: Final = 6.0  # until a point of a round, or of a file that is due, has been passed
AWAY_WRITES: Final = 600  # more than harnessed members keep after a snapshot
AWAY_S: Final = 30.0


def in_turn(points: tuple[str, ...]) -> Inject:
    """Kill a member at one of these failpoints after the other, in a random order each time."""
    deck: list[str] = []

    async def inject(context: FaultContext) -> None:
        if not deck:
            deck.extend(points)
            context.rng.shuffle(deck)
        await kill_at(context, deck.pop())

    return inject


async def kill_at(context: FaultContext, point: str) -> None:
    """Kill a member at this failpoint, or anywhere if it does not reach it in time."""
    number = await _armed(context, point)
    context.cluster.expected_exits[number] = f"killed {point}"
    status = await context.cluster.ended(number, REACHED_S)
    if status is None:
        context.note(f"{point}: not reached by member {number}")
        await steps.disarm(context)
        await context.cluster.kill([number])
    else:
        await steps.wait_for_end(context, number, (steps.KILLED,), 0.0)
    await steps.start_again(context, [number], 0.5)
    await steps.wait_for_writes(context)


async def _armed(context: FaultContext, point: str) -> int:
    """Choose a member that will pass this point, and arm it."""
    rng, cluster = context.rng, context.cluster
    number = await steps.leader_or_any(context)
    if point in START or point in BEHIND:
        await (absent(context, number) if point in BEHIND else cluster.kill([number]))
        cluster.arm_start(number, f"{point}=kill")
        cluster.start([number])
    elif point in SENDING:
        behind = rng.choice([other for other in cluster.numbers() if other != number])
        await absent(context, behind)
        number = await steps.a_leader(context)
        await _arm(context, number, point, 1)
        cluster.start([behind])
    else:
        await _arm(context, number, point, rng.choice((1, 1, 2, 5)))
    return number


async def _arm(context: FaultContext, number: int, point: str, after: int) -> None:
    context.cluster.expected_exits[number] = f"killed {point}"  # possibly immediately
    arm = context.cluster.control(number).arm
    await steps.call_harness(context, number, partial(arm, point, "kill", after))


async def absent(context: FaultContext, number: int) -> None:
    """Kill a member, and wait until the others have discarded the entries that it needs."""
    await context.cluster.kill([number])
    await steps.wait_for_writes(context, AWAY_WRITES, AWAY_S)


# --- row 5: a blocked event loop ----------------------------------------------------------------
# As during a long garbage collection or on a stalled machine. A member must not trust what it knew
# before the pause (a blocked leader may have been replaced), nor start one election after another.

SHORTEST_S: Final = 0.1
LONGEST_S: Final = 5.0
SLEEP_POINTS: Final = (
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
    """Block the victims' event loops temporarily."""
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
        context, number, partial(arm, context.rng.choice(SLEEP_POINTS), "sleep", 1, seconds)
    )
    await asyncio.sleep(seconds)
    await steps.wait_for_writes(context)


FAULTS: Final = (
    Fault("kill in the Ready loop", 2, in_turn(ROUND), 1, WITH_WRAPPED_CALLS),
    Fault("kill during file operations", 2, in_turn(FILES), 1, WITH_WRAPPED_CALLS),
    Fault("kill during startup", 2, in_turn(START), 1, WITH_WRAPPED_CALLS),
    Fault("kill while a snapshot is installed", 2, in_turn(BEHIND), 3, WITH_WRAPPED_CALLS),
    Fault("kill while a snapshot is sent", 2, in_turn(SENDING), 3, WITH_WRAPPED_CALLS),
    Fault("block the event loop of one", 5, partial(block, victims=one), 1, HARNESSED),
    Fault("block the event loop of the leader", 5, partial(block, victims=leader), 3, HARNESSED),
    Fault("block the event loops of a majority", 5, partial(block, victims=majority), 3, HARNESSED),
    Fault("block all event loops", 5, partial(block, victims=everybody), 1, HARNESSED),
    Fault("stall at a failpoint", 5, pause, 1, WITH_WRAPPED_CALLS),
)
