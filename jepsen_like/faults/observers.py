"""Row 29: observers are killed, paused and cut off, and lose their source.

Each process feeds one observer only, so that they follow each other, too. Clients read, watch and
write through them all the time.
"""

from __future__ import annotations

import re
from functools import partial
from typing import Final

from jepsen_like.cluster.config import Setting, Wires
from jepsen_like.cluster.process_cluster import ProcessCluster
from jepsen_like.faults.fault import Arena, Fault
from jepsen_like.faults.partition import Cuts, Shape, between, partition
from jepsen_like.faults.processes import kill, names, on, pause
from jepsen_like.faults.steps import Victims

ROW: Final = 29
SETTING: Final = Setting(wires=Wires.NAMESPACES, observers=4, flags=("--max-observers=1",))
ASK_S: Final = 1.0
_SOURCE: Final = re.compile(rb'^kvraft_observer_following\{source="([^"]+)"\}', re.MULTILINE)


async def some(arena: Arena) -> list[int]:
    """Up to half of the observers."""
    observers = arena.cluster.observers
    return arena.rng.sample(observers, arena.rng.randint(1, (len(observers) + 1) // 2))


async def mixed(arena: Arena) -> list[int]:
    """Up to a third of all, members and observers alike."""
    servers = arena.cluster.servers()
    return arena.rng.sample(servers, arena.rng.randint(1, len(servers) // 3))


async def a_source(arena: Arena) -> list[int]:
    """A member or an observer that another one follows."""
    observer = arena.rng.choice(arena.cluster.observers)
    return [await source_of(arena.cluster, observer)]


async def source_of(cluster: ProcessCluster, observer: int) -> int:
    """The server that an observer follows; the first member if it does not say."""
    answer = await cluster.get(observer, "/metrics", ASK_S)
    found = None if answer is None else _SOURCE.search(answer.body)
    urls = {cluster.member(number).peer_url: number for number in cluster.servers()}
    return urls[found[1].decode()] if found else cluster.numbers()[0]


def alone(victims: Victims) -> Shape:
    """Cut these off from all others, but not from each other and from their clients."""

    async def shape(arena: Arena) -> Cuts:
        chosen = await victims(arena)
        rest = set(arena.cluster.servers()).difference(chosen)
        return Cuts(f"{names(chosen)} cut off", between(chosen, rest))

    return shape


async def without_source(arena: Arena) -> Cuts:
    """Cut an observer off from the server that it follows."""
    observer = arena.rng.choice(arena.cluster.observers)
    source = await source_of(arena.cluster, observer)
    return Cuts(f"{names([observer])} | {names([source])}", between([observer], [source]))


def _cut(name: str, shape: Shape) -> Fault:
    return Fault(name, ROW, partial(partition, shape=shape), 3, SETTING)


FAULTS: Final = (
    Fault("kill observers", ROW, on(some, kill), 3, SETTING),
    Fault("pause observers", ROW, on(some, pause), 3, SETTING),
    Fault("kill members and observers", ROW, on(mixed, kill), 3, SETTING),
    Fault("pause members and observers", ROW, on(mixed, pause), 3, SETTING),
    Fault("kill whom an observer follows", ROW, on(a_source, kill), 3, SETTING),
    _cut("cut observers off", alone(some)),
    _cut("cut members and observers off", alone(mixed)),
    _cut("cut an observer from its source", without_source),
)
