"""Row 28: members of the first release and of today's program in one cluster.

Half of the members begin with the first release. They are upgraded one after the other, in good
order or by a kill, until one old member is left; in between members of both kinds are killed and
paused, so that both versions lead both.
"""

from __future__ import annotations

import os
import signal
from typing import Final

from jepsen_like.cluster.config import ClusterConfig
from jepsen_like.faults import steps
from jepsen_like.faults.fault import Fault, FaultContext
from jepsen_like.faults.processes import ANYTHING, names

UPGRADE_SHARE: Final = 0.4
STOPPED: Final = (0, -signal.SIGTERM)


async def _inject(context: FaultContext) -> None:
    old = sorted(context.cluster.others)
    if len(old) > 1 and context.rng.random() < UPGRADE_SHARE:
        await _upgrade(context, context.rng.choice(old))
    else:
        await ANYTHING.inject(context)


async def stop(context: FaultContext, number: int) -> None:
    """Stop it as an operator does; a leader hands over first. Raises Violation if it runs on."""
    context.cluster.may_end[number] = "it was asked to stop"
    os.kill(context.cluster.member(number).pid, signal.SIGTERM)
    await steps.wait_for_end(context, number, STOPPED, steps.END_S)


async def _upgrade(context: FaultContext, number: int) -> None:
    cluster = context.cluster
    if context.rng.random() < 0.5:
        await cluster.kill([number])
    else:
        await stop(context, number)
    cluster.install(number)
    context.note(f"upgraded {names([number])}")
    cluster.start([number])
    await steps.wait_until_serving(context, number)


FAULTS: Final = (Fault("two versions together", 28, _inject, 3, ClusterConfig(released=True)),)
