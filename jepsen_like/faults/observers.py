"""Row 29: observers are killed, paused and cut off, and lose their source.

Each process feeds one observer only, so that they follow each other, too. Clients read, watch and
write through them all the time.
"""

import re
from functools import partial
from typing import Final

from jepsen_like.cluster.config import ClusterConfig, NetworkMode
from jepsen_like.cluster.process_cluster import ProcessCluster
from jepsen_like.faults.fault import Fault, FaultContext
from jepsen_like.faults.partition import Cuts, Topology, between, partition
from jepsen_like.faults.processes import kill, names, on, pause
from jepsen_like.faults.steps import Victims

ROW: Final = 29
CONFIG: Final = ClusterConfig(
    network=NetworkMode.NAMESPACES, observers=4, flags=("--max-observers=1",)
)
REQUEST_TIMEOUT_S: Final = 1.0
SOURCE_METRIC: Final = re.compile(rb'^kvraft_observer_following\{source="([^"]+)"\}', re.MULTILINE)


async def some(context: FaultContext) -> list[int]:
    """Up to half of the observers."""
    observers = context.cluster.observers
    return context.rng.sample(observers, context.rng.randint(1, (len(observers) + 1) // 2))


async def mixed(context: FaultContext) -> list[int]:
    """Up to a third of all, members and observers alike."""
    servers = context.cluster.servers()
    return context.rng.sample(servers, context.rng.randint(1, len(servers) // 3))


async def a_source(context: FaultContext) -> list[int]:
    """A member or an observer that another one follows."""
    observer = context.rng.choice(context.cluster.observers)
    return [await source_of(context.cluster, observer)]


async def source_of(cluster: ProcessCluster, observer: int) -> int:
    """The server that an observer follows; the first member if it does not report one."""
    response = await cluster.get(observer, "/metrics", REQUEST_TIMEOUT_S)
    found = None if response is None else SOURCE_METRIC.search(response.body)
    urls = {cluster.member(number).peer_url: number for number in cluster.servers()}
    return urls[found[1].decode()] if found else cluster.numbers()[0]


def alone(victims: Victims) -> Topology:
    """Cut these off from all others, but not from each other and from their clients."""

    async def shape(context: FaultContext) -> Cuts:
        chosen = await victims(context)
        rest = set(context.cluster.servers()).difference(chosen)
        return Cuts(f"{names(chosen)} cut off", between(chosen, rest))

    return shape


async def without_source(context: FaultContext) -> Cuts:
    """Cut an observer off from the server that it follows."""
    observer = context.rng.choice(context.cluster.observers)
    source = await source_of(context.cluster, observer)
    return Cuts(f"{names([observer])} | {names([source])}", between([observer], [source]))


def _cut(name: str, shape: Topology) -> Fault:
    return Fault(name, ROW, partial(partition, shape=shape), 3, CONFIG)


FAULTS: Final = (
    Fault("kill observers", ROW, on(some, kill), 3, CONFIG),
    Fault("pause observers", ROW, on(some, pause), 3, CONFIG),
    Fault("kill members and observers", ROW, on(mixed, kill), 3, CONFIG),
    Fault("pause members and observers", ROW, on(mixed, pause), 3, CONFIG),
    Fault("kill an observer's source", ROW, on(a_source, kill), 3, CONFIG),
    _cut("partition observers", alone(some)),
    _cut("partition members and observers", alone(mixed)),
    _cut("partition an observer from its source", without_source),
)
