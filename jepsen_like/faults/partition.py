"""Row 14: network partitions between members, or between a member and its clients.

A partition is either shorter than an election timeout, and may go unnoticed, or long enough to
depose a leader. During a long one, writes must succeed again if a majority is still connected.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import replace
from functools import partial
from typing import Final, NamedTuple

from jepsen_like.cluster.config import ClusterConfig, NetworkMode
from jepsen_like.cluster.namespaces import Namespaces
from jepsen_like.faults import steps
from jepsen_like.faults.fault import WITH_KVRAFTCTL, Fault, FaultContext
from jepsen_like.faults.processes import names

CONFIG: Final = ClusterConfig(network=NetworkMode.NAMESPACES)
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
    responses: bool = True
    """See `Namespaces.cut`."""


type Topology = Callable[[FaultContext], Awaitable[Cuts]]


def between(one: Iterable[int], other: Iterable[int]) -> tuple[tuple[int, int], ...]:
    """All pairs between two sides, both ways."""
    return tuple(pair for a in one for b in other for pair in ((a, b), (b, a)))


async def halves(context: FaultContext) -> Cuts:
    """Two sides of any size, regardless of the leader."""
    numbers = context.cluster.numbers()
    side = set(context.rng.sample(numbers, context.rng.randint(1, len(numbers) - 1)))
    rest = set(numbers) - side
    return Cuts(f"{names(side)} | {names(rest)}", between(side, rest))


async def leader_in_minority(context: FaultContext) -> Cuts:
    """The leader keeps as many as possible without a majority."""
    leader = await steps.a_leader(context)
    others = [number for number in context.cluster.numbers() if number != leader]
    context.rng.shuffle(others)
    company = (context.cluster.size - 1) // 2 - 1
    side, rest = [leader, *others[:company]], others[company:]
    return Cuts(f"{names(side)}, which lead, | {names(rest)}", between(side, rest))


async def leader_alone(context: FaultContext) -> Cuts:
    leader = await steps.a_leader(context)
    rest = [number for number in context.cluster.numbers() if number != leader]
    return Cuts(f"the leader {names([leader])} is isolated", between([leader], rest))


async def everybody_alone(context: FaultContext) -> Cuts:
    numbers = context.cluster.numbers()
    pairs = tuple((a, b) for a in numbers for b in numbers if a != b)
    return Cuts("isolate every member", pairs)


async def bridge(context: FaultContext) -> Cuts:
    """Two sides that only one member in the middle connects."""
    numbers = context.cluster.numbers()
    context.rng.shuffle(numbers)
    middle, *rest = numbers
    side, other = rest[: len(rest) // 2], rest[len(rest) // 2 :]
    text = f"{names(side)} | {names(other)}, {names([middle])} between them"
    return Cuts(text, between(side, other))


async def deaf(context: FaultContext) -> Cuts:
    victim = await steps.leader_or_any(context)
    rest = [number for number in context.cluster.numbers() if number != victim]
    pairs = tuple((other, victim) for other in rest)
    return Cuts(f"{names([victim])} hears nobody", pairs, responses=context.rng.random() < 0.5)


async def mute(context: FaultContext) -> Cuts:
    victim = await steps.leader_or_any(context)
    rest = [number for number in context.cluster.numbers() if number != victim]
    pairs = tuple((victim, other) for other in rest)
    return Cuts(f"nobody hears {names([victim])}", pairs, responses=context.rng.random() < 0.5)


async def no_clients(context: FaultContext) -> Cuts:
    """Clients cannot reach a member, or even a majority; the members stay connected."""
    victims = {await steps.leader_or_any(context)}
    if context.rng.random() < 0.3:
        numbers = context.cluster.numbers()
        victims.update(context.rng.sample(numbers, len(numbers) // 2))
    return Cuts(f"no client reaches {names(victims)}", clients=tuple(victims))


async def any_shape(context: FaultContext) -> Cuts:
    shape: Topology = context.rng.choice((halves, leader_alone, bridge, deaf, mute, no_clients))
    return await shape(context)


async def partition(context: FaultContext, shape: Topology, *, majority: bool = True) -> None:
    """Hold one partition for a while; during a long one, a connected `majority` must work."""
    is_long = context.rng.random() < LONG_SHARE
    await apply_cuts(context, await shape(context))
    await asyncio.sleep(context.rng.uniform(*(LONG_S if is_long else SHORT_S)))
    if is_long and majority:
        await steps.wait_for_writes(context)


async def flap(context: FaultContext) -> None:
    """Cut and healed again and again, always too soon for members that just coped."""
    for _ in range(context.rng.randint(*FLAPS)):
        await apply_cuts(context, await any_shape(context))
        await asyncio.sleep(context.rng.uniform(*FLAP_S))
        await steps.heal(context)
        await asyncio.sleep(context.rng.uniform(*FLAP_S))


def network(context: FaultContext) -> Namespaces:
    hosts = context.cluster.network
    assert isinstance(hosts, Namespaces), "the fault's configuration requires them"
    return hosts


async def apply_cuts(context: FaultContext, cuts: Cuts) -> None:
    """Cut these links, in addition to those already cut."""
    hosts = network(context)
    context.note(cuts.text)
    if cuts.pairs:
        await asyncio.to_thread(hosts.cut_all, cuts.pairs, responses=cuts.responses)
    for number in cuts.clients:
        await asyncio.to_thread(hosts.cut_client, number)


def _partition(name: str, shape: Topology, smallest: int = 3, *, majority: bool = True) -> Fault:
    return Fault(name, 14, partial(partition, shape=shape, majority=majority), smallest, CONFIG)


FAULTS: Final = (
    _partition("partition into halves", halves),
    _partition("partition the leader into a minority", leader_in_minority, 5),
    _partition("isolate the leader", leader_alone),
    _partition("isolate every member", everybody_alone, majority=False),
    _partition("bridge partition", bridge),
    _partition("one-way partition, inbound", deaf),
    _partition("one-way partition, outbound", mute),
    _partition("partition clients", no_clients),
    replace(
        _partition("isolate the leader under kvraftctl", leader_alone),
        config=CONFIG._replace(workloads=WITH_KVRAFTCTL),
    ),
    replace(
        _partition("isolate the leader under job workers", leader_alone),
        config=CONFIG._replace(workloads=("jobs",)),
    ),
    Fault("flapping partition", 14, flap, 3, CONFIG),
)
