"""Row 30: faults of the store under the layers' daemons, of the daemons, or of both.

One daemon of each layer is affected at a time. Usually no other fault follows until the recovery
time has passed, since only then can the guarantees after a single fault be checked.
"""

import asyncio
import os
import signal
from collections.abc import Awaitable, Callable
from typing import Final

from jepsen_like.cluster.config import ClusterConfig
from jepsen_like.cluster.daemon import Daemon
from jepsen_like.faults import steps
from jepsen_like.faults.fault import Fault, FaultContext
from jepsen_like.faults.processes import ANYTHING, restore_daemons
from jepsen_like.workloads.fleet_machine import runners
from jepsen_like.workloads.workload import AGENT_TTL_S, LAYERS, RECOVERY_S

ROW: Final = 30
CONFIG: Final = ClusterConfig(workloads=LAYERS)
ACTIVE_S: Final = 120.0  # about fifteen interpreters starting on a machine with two CPUs
SHORT_S: Final = (0.5, AGENT_TTL_S)  # up to just below the time after which a machine is lost
LONG_S: Final = (AGENT_TTL_S, 2 * RECOVERY_S)
AWAIT_RECOVERY_SHARE: Final = 0.75  # how often no fault follows until everything works again

type DaemonFault = Callable[[Daemon], Awaitable[None]]


async def one_of_each(context: FaultContext) -> list[Daemon]:
    """One daemon of each layer, once all are ready."""
    daemons = context.cluster.daemons
    await steps.until("all daemons are ready", lambda: all(d.active for d in daemons), ACTIVE_S)
    kinds = dict.fromkeys(daemon.kind for daemon in daemons)
    return [context.rng.choice([d for d in daemons if d.kind == kind]) for kind in kinds]


def _duration_s(context: FaultContext) -> float:
    """Draw the duration of an outage."""
    seconds = context.rng.uniform(*context.rng.choice((SHORT_S, LONG_S)))
    return max(SHORT_S[0], min(seconds, context.left_s))


async def wait_for_recovery(context: FaultContext) -> None:
    """Usually wait until everything must work again."""
    if context.rng.random() < AWAIT_RECOVERY_SHARE:
        await asyncio.sleep(min(RECOVERY_S + 1, context.left_s))


async def _kill(daemon: Daemon) -> None:
    await asyncio.to_thread(daemon.kill)


async def _power_off(daemon: Daemon) -> None:
    await asyncio.to_thread(daemon.power_off)


async def _pause(daemon: Daemon) -> None:
    daemon.pause()


async def inject(context: FaultContext, what: str, inject_one: DaemonFault) -> None:
    """Inject a fault into one daemon of each layer, and restore them after a while."""
    victims = await one_of_each(context)
    seconds = _duration_s(context)
    context.note(f"{what} for {seconds:.1f} s: {', '.join(daemon.name for daemon in victims)}")
    await asyncio.gather(*map(inject_one, victims))
    await asyncio.sleep(seconds)
    restore_daemons(context.cluster)


def _daemons(what: str, inject_one: DaemonFault) -> Callable[[FaultContext], Awaitable[None]]:
    async def act(context: FaultContext) -> None:
        await inject(context, what, inject_one)
        await wait_for_recovery(context)

    return act


async def outage(context: FaultContext) -> None:
    """Kill or pause all members for a while; returns when a write succeeds again."""
    cluster, numbers = context.cluster, context.cluster.numbers()
    seconds = _duration_s(context)
    context.note(f"store unavailable for {seconds:.1f} s")
    if context.rng.random() < 0.5:
        await cluster.kill(numbers)
        await asyncio.sleep(seconds)
        cluster.start(numbers)
    else:
        for number in numbers:
            cluster.pause(number)
        await asyncio.sleep(seconds)
        for number in numbers:
            cluster.resume(number)
    await steps.wait_for_writes(context)


async def _store(context: FaultContext) -> None:
    """Members fail in any way, as long as nothing else does."""
    await one_of_each(context)
    await (outage if context.rng.random() < 0.5 else ANYTHING.inject)(context)
    await wait_for_recovery(context)


async def _runner(context: FaultContext) -> None:
    """Kill the runner of a unit. The unit is unaffected, and gets a new runner."""
    await one_of_each(context)
    if found := await asyncio.to_thread(runners, context.cluster):
        os.kill(context.rng.choice(found), signal.SIGKILL)
        context.note("killed a unit's supervisor")
    await wait_for_recovery(context)


async def _both(context: FaultContext) -> None:
    what, inject_one = context.rng.choice((("killed", _kill), ("powered off", _power_off)))
    await one_of_each(context)
    await asyncio.gather(outage(context), inject(context, what, inject_one))
    await wait_for_recovery(context)


FAULTS: Final = (
    Fault("store failure under daemons", ROW, _store, 3, CONFIG),
    Fault("kill daemons", ROW, _daemons("killed", _kill), 3, CONFIG),
    Fault("pause daemons", ROW, _daemons("paused", _pause), 3, CONFIG),
    Fault("restart daemons", ROW, _daemons("stopped", Daemon.stop), 3, CONFIG),
    Fault("power off machines of daemons", ROW, _daemons("powered off", _power_off), 3, CONFIG),
    Fault("kill a unit's runner", ROW, _runner, 3, CONFIG),
    Fault("the store and daemons fail", ROW, _both, 3, CONFIG),
)
