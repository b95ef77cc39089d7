"""Power cuts on one machine or many: unsynced data is partly or completely lost.

The members run on lossy disks. Whichever blocks and names survive, a member must restart with all
acknowledged writes.
"""

import asyncio
from functools import partial
from typing import Final

from jepsen_like.cluster.config import HARNESSED, WITH_WRAPPED_CALLS
from jepsen_like.faults import steps
from jepsen_like.faults.fault import Fault, FaultContext
from jepsen_like.faults.steps import Victims, everybody, leader, majority, one

UNSYNCED: Final = (
    "after create",
    "after rename",
    "before directory sync",
    "after remove",
    "after log write",
    "after new file write",
    "before snapshot sync",
    "before snapshot record",
)
"""Failpoints at which a write or a new name is not synced yet."""
RECOVERY: Final = (
    "before recovery",
    "after recovery",
    "before recovery repair",
    "after recovery repair",
    "before recovery restore",
    "before recovery start number",
    "after recovery start number",
    "before serving",
    "after serving",
    "after create",
    "after new file write",
    "after new file sync",
    "after rename",
    "before directory sync",
    "after directory sync",
    "after remove",
)
"""The failpoints of recovery; every start reaches them, some several times."""


async def slow(context: FaultContext, numbers: list[int]) -> None:
    """Slow down syncs briefly, so that a power cut exposes responses sent before the sync."""
    delay_s = context.rng.choice((0.0, 0.05, 0.3))
    for number in numbers if delay_s else ():
        disk = context.cluster.control(number).disk
        await steps.call_harness(context, number, partial(disk, sync_delay_s=delay_s))
    await asyncio.sleep(delay_s * context.rng.uniform(1.0, 3.0))


async def cut(context: FaultContext, numbers: list[int], mode: str) -> None:
    """Cut the power of these members simultaneously, and wait until they have exited."""
    calls = []
    for number in numbers:
        context.cluster.expected_exits[number] = "power cut"
        power_cut = context.cluster.control(number).power_cut
        calls.append(
            steps.call_harness(
                context, number, partial(power_cut, mode, context.rng.getrandbits(32))
            )
        )
    await asyncio.gather(*calls)
    for number in numbers:
        await steps.wait_for_end(context, number, (steps.KILLED,), steps.END_S)


async def lose(context: FaultContext, victims: Victims, modes: tuple[str, ...]) -> None:
    """Cut the power; one of these modes decides how much unsynced data is lost."""
    numbers = await victims(context)
    await slow(context, numbers)
    await cut(context, numbers, context.rng.choice(modes))
    await steps.start_again(context, numbers)
    await steps.wait_for_writes(context)


async def cut_between_steps(context: FaultContext) -> None:
    """Cut the power while a directory entry or a write is not yet synced."""
    rng, cluster = context.rng, context.cluster
    number = cluster.pick(rng)
    cluster.expected_exits[number] = "power cut at a failpoint"
    control = cluster.control(number)
    point, mode = rng.choice(UNSYNCED), rng.choice(("nothing", "some", "torn"))
    after = rng.randint(1, 4)
    await steps.call_harness(
        context, number, partial(control.arm, point, "power", after, mode=mode)
    )
    if await cluster.ended(number, 3.0) is None:
        await steps.call_harness(context, number, control.disarm)
        await cut(context, [number], mode)
        context.note(f"{point} was not reached")
    await steps.start_again(context, [number])
    await steps.wait_for_writes(context)


async def cut_in_recovery(context: FaultContext, victims: Victims) -> None:
    """Cut the power repeatedly while members recover from the previous cut."""
    numbers = await victims(context)
    await cut(context, numbers, context.rng.choice(("nothing", "some", "torn")))
    await asyncio.gather(*(_cut_in_starts(context, number) for number in numbers))
    await steps.start_again(context, numbers, 0.1)
    await steps.wait_for_writes(context)


async def _cut_in_starts(context: FaultContext, number: int) -> None:
    rng, cluster = context.rng, context.cluster
    for _ in range(rng.randint(1, 3)):
        point = rng.choice(RECOVERY)
        do, after = rng.choice(("power", "power", "kill")), rng.choice((1, 1, 2, 3))
        cluster.arm_start(number, f"{point}={do}:{after}")
        cluster.start([number])
        cluster.expected_exits[number] = f"{do} {point}"
        if await cluster.ended(number, 2.0) is None:
            await cut(context, [number], "some")


def _losing(
    name: str, row: int, victims: Victims, modes: tuple[str, ...], smallest: int = 1
) -> Fault:
    return Fault(name, row, partial(lose, victims=victims, modes=modes), smallest, HARNESSED)


def _recovering(name: str, victims: Victims) -> Fault:
    return Fault(name, 3, partial(cut_in_recovery, victims=victims), 1, WITH_WRAPPED_CALLS)


ALL: Final = ("nothing",)
PARTLY: Final = ("some", "torn", "everything")
FAULTS: Final = (
    _recovering("repeated power cuts during recovery", one),
    _recovering("power cut of all during recovery", everybody),
    _losing("power cut of one", 6, one, ALL),
    _losing("power cut of the leader", 6, leader, ALL, 3),
    _losing("power cut of a majority", 6, majority, ALL, 3),
    _losing("power cut of all", 6, everybody, ALL),
    _losing("torn writes of one", 7, one, PARTLY),
    _losing("torn writes of a majority", 7, majority, PARTLY, 3),
    _losing("torn writes of all", 7, everybody, PARTLY),
    Fault("power cut during a directory update", 8, cut_between_steps, 1, WITH_WRAPPED_CALLS),
)
