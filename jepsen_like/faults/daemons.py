"""Row 30: the store fails under the daemons of the layers, the daemons themselves, or both.

One daemon of each layer is struck at a time. Mostly no other fault follows until everything has to
work again: what is promised after a single fault shows only then.
"""

from __future__ import annotations

import asyncio
import os
import signal
from collections.abc import Awaitable, Callable
from typing import Final

from jepsen_like.cluster.config import Setting
from jepsen_like.cluster.daemon import Daemon
from jepsen_like.faults import steps
from jepsen_like.faults.fault import Arena, Fault
from jepsen_like.faults.processes import ANYTHING, restore_daemons
from jepsen_like.workloads.fleet_machine import runners
from jepsen_like.workloads.workload import AGENT_TTL_S, LAYERS, MENDED_S

ROW: Final = 30
SETTING: Final = Setting(workloads=LAYERS)
AT_WORK_S: Final = 120.0  # some fifteen interpreters that start on a machine with two processors
SHORT_S: Final = (0.5, AGENT_TTL_S)  # some of it just too short for a machine to count as lost
LONG_S: Final = (AGENT_TTL_S, 2 * MENDED_S)
MENDED_SHARE: Final = 0.75  # how often no fault follows until everything works again

Strike = Callable[[Daemon], Awaitable[None]]


async def one_of_each(arena: Arena) -> list[Daemon]:
    """One daemon of each layer, once all are at work."""
    daemons = arena.cluster.daemons
    await steps.until("all daemons are at work", lambda: all(d.at_work for d in daemons), AT_WORK_S)
    kinds = dict.fromkeys(daemon.kind for daemon in daemons)
    return [arena.rng.choice([d for d in daemons if d.kind == kind]) for kind in kinds]


def _duration_s(arena: Arena) -> float:
    """A time for something to be gone."""
    seconds = arena.rng.uniform(*arena.rng.choice((SHORT_S, LONG_S)))
    return max(SHORT_S[0], min(seconds, arena.left_s))


async def wait_until_mended(arena: Arena) -> None:
    """Mostly wait until everything has to work again."""
    if arena.rng.random() < MENDED_SHARE:
        await asyncio.sleep(min(MENDED_S + 1, arena.left_s))


async def _kill(daemon: Daemon) -> None:
    await asyncio.to_thread(daemon.kill)


async def _power_off(daemon: Daemon) -> None:
    await asyncio.to_thread(daemon.power_off)


async def _pause(daemon: Daemon) -> None:
    daemon.pause()


async def strike(arena: Arena, what: str, strike_one: Strike) -> None:
    """One daemon of each layer is struck, and is back after a while."""
    victims = await one_of_each(arena)
    seconds = _duration_s(arena)
    arena.note(f"{what} for {seconds:.1f} s: {', '.join(daemon.name for daemon in victims)}")
    await asyncio.gather(*map(strike_one, victims))
    await asyncio.sleep(seconds)
    restore_daemons(arena.cluster)


def _daemons(what: str, strike_one: Strike) -> Callable[[Arena], Awaitable[None]]:
    async def act(arena: Arena) -> None:
        await strike(arena, what, strike_one)
        await wait_until_mended(arena)

    return act


async def outage(arena: Arena) -> None:
    """No member answers for a while; it ends when a write succeeds again."""
    cluster, numbers = arena.cluster, arena.cluster.numbers()
    seconds = _duration_s(arena)
    arena.note(f"no store for {seconds:.1f} s")
    if arena.rng.random() < 0.5:
        await cluster.kill(numbers)
        await asyncio.sleep(seconds)
        cluster.start(numbers)
    else:
        for number in numbers:
            cluster.pause(number)
        await asyncio.sleep(seconds)
        for number in numbers:
            cluster.resume(number)
    await steps.wait_for_writes(arena)


async def _store(arena: Arena) -> None:
    """Members fail in any way, as long as nothing else does."""
    await one_of_each(arena)
    await (outage if arena.rng.random() < 0.5 else ANYTHING.strike)(arena)
    await wait_until_mended(arena)


async def _runner(arena: Arena) -> None:
    """Kill the process that looks after a unit. The unit does not notice, and gets another one."""
    await one_of_each(arena)
    if found := await asyncio.to_thread(runners, arena.cluster):
        os.kill(arena.rng.choice(found), signal.SIGKILL)
        arena.note("killed what looks after a unit")
    await wait_until_mended(arena)


async def _both(arena: Arena) -> None:
    what, strike_one = arena.rng.choice((("killed", _kill), ("powered off", _power_off)))
    await one_of_each(arena)
    await asyncio.gather(outage(arena), strike(arena, what, strike_one))
    await wait_until_mended(arena)


FAULTS: Final = (
    Fault("the store fails under daemons", ROW, _store, 3, SETTING),
    Fault("kill daemons", ROW, _daemons("killed", _kill), 3, SETTING),
    Fault("pause daemons", ROW, _daemons("paused", _pause), 3, SETTING),
    Fault("restart daemons", ROW, _daemons("stopped", Daemon.stop), 3, SETTING),
    Fault("power off machines of daemons", ROW, _daemons("powered off", _power_off), 3, SETTING),
    Fault("kill what looks after a unit", ROW, _runner, 3, SETTING),
    Fault("the store and daemons fail", ROW, _both, 3, SETTING),
)
