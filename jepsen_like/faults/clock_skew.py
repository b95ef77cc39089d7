"""Row 23: the members' wall clocks jump, drift and differ.

Keys expire by the time in the log, which the leader measures on a monotonic clock. So no key may
expire early or late, and nothing else may be affected.
"""

import asyncio
import random
from collections.abc import Callable
from functools import partial
from typing import Final

from jepsen_like.cluster.clocks import SEEN_S, Clocks
from jepsen_like.cluster.config import ClusterConfig
from jepsen_like.faults import steps
from jepsen_like.faults.fault import Fault, FaultContext
from jepsen_like.faults.processes import kill, names
from jepsen_like.faults.steps import Victims, anybody, everybody

CONFIG: Final = ClusterConfig(own_clocks=True)
HOLD_S: Final = (1.5, 4.0)
HOUR_S: Final = 3600.0

type Jump = Callable[[random.Random], float]


def by_an_hour(rng: random.Random) -> float:
    return rng.choice((-HOUR_S, HOUR_S))


def by_a_second(rng: random.Random) -> float:
    """Jump by a second, like a leap second or an NTP correction."""
    return rng.choice((-1.0, 1.0))


def anywhere(rng: random.Random) -> float:
    return rng.uniform(-HOUR_S, HOUR_S)


async def jump(
    context: FaultContext, by: Jump, victims: Victims = anybody, *, new_leader: bool = False
) -> None:
    """Set clocks once or several times; healing them afterwards is a jump too.

    With `new_leader` the leader is killed meanwhile, so another member must supply the time.
    """
    clocks, rng = clocks_of(context), context.rng
    for _ in range(rng.randint(1, 2)):
        for number in await victims(context):
            seconds = by(rng)
            clocks.jump(number, seconds)
            context.note(f"the clock of {names([number])} jumps by {seconds:+.0f} s")
        await asyncio.sleep(SEEN_S)
        if new_leader:
            await kill(context, [await steps.a_leader(context)])
        await asyncio.sleep(rng.uniform(*HOLD_S))
    await steps.wait_for_writes(context)


async def drift(context: FaultContext) -> None:
    """Clocks run fast or slow, each at another rate."""
    clocks, rng = clocks_of(context), context.rng
    for number in context.cluster.numbers():
        clocks.drift(number, rng.choice((0.5, 0.9, 0.99, 1.01, 1.1, 2.0)))
    context.note("clocks drift")
    await asyncio.sleep(SEEN_S + rng.uniform(*HOLD_S))
    await steps.wait_for_writes(context)


def clocks_of(context: FaultContext) -> Clocks:
    clocks = context.cluster.clocks
    assert clocks is not None, "the fault's configuration requires them"
    return clocks


FAULTS: Final = (
    Fault("clocks jump by an hour", 23, partial(jump, by=by_an_hour), 1, CONFIG),
    Fault("clocks jump by a second", 23, partial(jump, by=by_a_second), 1, CONFIG),
    Fault("clock skew on all", 23, partial(jump, by=anywhere, victims=everybody), 1, CONFIG),
    Fault(
        "leader change with clock skew",
        23,
        partial(jump, by=by_an_hour, victims=everybody, new_leader=True),
        3,
        CONFIG._replace(starts_with_skew=True),
    ),
    Fault("clocks drift", 23, drift, 1, CONFIG),
)
