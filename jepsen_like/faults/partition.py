"""Row 14: the network is cut between members, or between a member and its clients.

Cuts last either shorter than an election timeout, so that it may pass unnoticed, or longer, so that
a leader has to go. In a long one writes have to succeed again while it still holds, wherever a
majority hears each other.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from typing import Final, NamedTuple

from jepsen_like.cluster.config import Setting, Wires
from jepsen_like.cluster.namespaces import Namespaces
from jepsen_like.faults import steps
from jepsen_like.faults.fault import Arena, Fault
from jepsen_like.faults.processes import names

SETTING: Final = Setting(wires=Wires.NAMESPACES)
SHORT_S: Final = (0.05, 0.8)
LONG_S: Final = (2.0, 4.5)
LONG_SHARE: Final = 0.7
FLAPS: Final = (4, 12)
FLAP_S: Final = (0.05, 0.5)


class Cuts(NamedTuple):
    text: str
    pairs: tuple[tuple[int, int], ...] = ()
    """Sources and destinations."""
    clients: tuple[int, ...] = ()
    """Members that no client reaches."""
    answers: bool = True
    """See `Namespaces.cut`."""


Shape = Callable[[Arena], Awaitable[Cuts]]


def between(one: Iterable[int], other: Iterable[int]) -> tuple[tuple[int, int], ...]:
    """All pairs between two sides, both ways."""
    return tuple(pair for a in one for b in other for pair in ((a, b), (b, a)))


async def halves(arena: Arena) -> Cuts:
    """Two sides of any size, whoever leads."""
    numbers = arena.cluster.numbers()
    side = set(arena.rng.sample(numbers, arena.rng.randint(1, len(numbers) - 1)))
    rest = set(numbers) - side
    return Cuts(f"{names(side)} | {names(rest)}", between(side, rest))


async def leader_in_minority(arena: Arena) -> Cuts:
    """The leader keeps as many as possible without a majority."""
    leader = await steps.a_leader(arena)
    others = [number for number in arena.cluster.numbers() if number != leader]
    arena.rng.shuffle(others)
    company = (arena.cluster.size - 1) // 2 - 1
    side, rest = [leader, *others[:company]], others[company:]
    return Cuts(f"{names(side)}, which lead, | {names(rest)}", between(side, rest))


async def leader_alone(arena: Arena) -> Cuts:
    leader = await steps.a_leader(arena)
    rest = [number for number in arena.cluster.numbers() if number != leader]
    return Cuts(f"the leader {names([leader])} alone", between([leader], rest))


async def everybody_alone(arena: Arena) -> Cuts:
    numbers = arena.cluster.numbers()
    pairs = tuple((a, b) for a in numbers for b in numbers if a != b)
    return Cuts("everybody alone", pairs)


async def bridge(arena: Arena) -> Cuts:
    """Two sides that only one member in the middle connects."""
    numbers = arena.cluster.numbers()
    arena.rng.shuffle(numbers)
    middle, *rest = numbers
    side, other = rest[: len(rest) // 2], rest[len(rest) // 2 :]
    text = f"{names(side)} | {names(other)}, {names([middle])} between them"
    return Cuts(text, between(side, other))


async def deaf(arena: Arena) -> Cuts:
    victim = await steps.leader_or_any(arena)
    rest = [number for number in arena.cluster.numbers() if number != victim]
    pairs = tuple((other, victim) for other in rest)
    return Cuts(f"{names([victim])} hears nobody", pairs, answers=arena.rng.random() < 0.5)


async def mute(arena: Arena) -> Cuts:
    victim = await steps.leader_or_any(arena)
    rest = [number for number in arena.cluster.numbers() if number != victim]
    pairs = tuple((victim, other) for other in rest)
    return Cuts(f"nobody hears {names([victim])}", pairs, answers=arena.rng.random() < 0.5)


async def no_clients(arena: Arena) -> Cuts:
    """Clients do not reach a member, or not even a majority; the members hear each other."""
    victims = {await steps.leader_or_any(arena)}
    if arena.rng.random() < 0.3:
        numbers = arena.cluster.numbers()
        victims.update(arena.rng.sample(numbers, len(numbers) // 2))
    return Cuts(f"no client reaches {names(victims)}", clients=tuple(victims))


async def any_shape(arena: Arena) -> Cuts:
    shape: Shape = arena.rng.choice((halves, leader_alone, bridge, deaf, mute, no_clients))
    return await shape(arena)


async def partition(arena: Arena, shape: Shape, *, majority: bool = True) -> None:
    """One shape, for a while; unless it is short, a `majority` that hears itself has to work."""
    is_long = arena.rng.random() < LONG_SHARE
    await apply_cuts(arena, await shape(arena))
    await asyncio.sleep(arena.rng.uniform(*(LONG_S if is_long else SHORT_S)))
    if is_long and majority:
        await steps.wait_for_writes(arena)


async def flap(arena: Arena) -> None:
    """Cut and healed again and again, always too soon for members that just coped."""
    for _ in range(arena.rng.randint(*FLAPS)):
        await apply_cuts(arena, await any_shape(arena))
        await asyncio.sleep(arena.rng.uniform(*FLAP_S))
        await steps.heal(arena)
        await asyncio.sleep(arena.rng.uniform(*FLAP_S))


def network(arena: Arena) -> Namespaces:
    wires = arena.cluster.wires
    assert isinstance(wires, Namespaces), "the fault's setting asks for them"
    return wires


async def apply_cuts(arena: Arena, cuts: Cuts) -> None:
    """Cut, in addition to what is cut already."""
    hosts = network(arena)
    arena.note(cuts.text)
    if cuts.pairs:
        await asyncio.to_thread(hosts.cut_all, cuts.pairs, answers=cuts.answers)
    for number in cuts.clients:
        await asyncio.to_thread(hosts.cut_client, number)


def _partition(name: str, shape: Shape, smallest: int = 3, *, majority: bool = True) -> Fault:
    return Fault(name, 14, partial(partition, shape=shape, majority=majority), smallest, SETTING)


FAULTS: Final = (
    _partition("two halves", halves),
    _partition("the leader in a minority", leader_in_minority, 5),
    _partition("the leader alone", leader_alone),
    _partition("everybody alone", everybody_alone, majority=False),
    _partition("a bridge", bridge),
    _partition("one-way in", deaf),
    _partition("one-way out", mute),
    _partition("clients cut off", no_clients),
    Fault("a flapping network", 14, flap, 3, SETTING),
)
