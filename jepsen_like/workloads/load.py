"""The table of workloads, and the load of a stage: several of them at a shared rate."""

import asyncio
import random
from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple

from jepsen_like.check.result import CheckResult
from jepsen_like.cluster import probes
from jepsen_like.cluster.config import ClusterConfig, NetworkMode
from jepsen_like.workloads.client_jobs import ClientJobs
from jepsen_like.workloads.client_locks import ClientLocks
from jepsen_like.workloads.confd import ConfdFiles
from jepsen_like.workloads.consumers import Consumers
from jepsen_like.workloads.counter import Counter
from jepsen_like.workloads.flannel import FlannelPackets
from jepsen_like.workloads.fleet import FleetUnits
from jepsen_like.workloads.keys import Keys
from jepsen_like.workloads.kvraftctl import command_registers
from jepsen_like.workloads.lock import Lock
from jepsen_like.workloads.membership import Membership
from jepsen_like.workloads.queue import Queue
from jepsen_like.workloads.register import Register
from jepsen_like.workloads.steady import Steady
from jepsen_like.workloads.tree import Tree
from jepsen_like.workloads.ttl import Ttl
from jepsen_like.workloads.v3 import V3Workload
from jepsen_like.workloads.watch import WatchWorkload
from jepsen_like.workloads.watch_commands import WatchCommands
from jepsen_like.workloads.workload import LAYERS, Context, Workload

CLIENT_WORKLOADS: Final[dict[str, Callable[[Context], Workload]]] = {
    "keys": Keys,
    "register": Register,
    "counter": Counter,
    "queue": Queue,
    "lock": Lock,
    "watch": WatchWorkload,
    "tree": Tree,
    "ttl": Ttl,
    "membership": Membership,
}
DAEMON_WORKLOADS: Final[dict[str, Callable[[Context], Workload]]] = {
    "fleet": FleetUnits,
    "confd": ConfdFiles,
    "flannel": FlannelPackets,
    "locks": ClientLocks,
    "jobs": ClientJobs,
}
FAULT_WORKLOADS: Final[dict[str, Callable[[Context], Workload]]] = {
    "consumers": Consumers,
    "kvraftctl": command_registers,
    "steady": Steady,
    "watch-commands": WatchCommands,
}
V3: Final = "v3"
WORKLOADS: Final = CLIENT_WORKLOADS | FAULT_WORKLOADS | DAEMON_WORKLOADS | {V3: V3Workload}
SHARES: Final = {
    "keys": 25,
    "register": 25,
    "counter": 10,
    "queue": 10,
    "lock": 8,
    "watch": 10,
    "tree": 6,
    "ttl": 5,
    "membership": 1,
    "confd": 10,
    "consumers": 25,
    "kvraftctl": 2,
    "steady": 25,
    "watch-commands": 25,
    V3: 25,
}
CLIENTS: Final = {"keys": 8, "register": 5, "kvraftctl": 5, "consumers": 8}
"""Clients per workload; unlisted workloads have `DEFAULT_CLIENTS`."""
DEFAULT_CLIENTS: Final = 4
DEFAULT: Final = tuple(CLIENT_WORKLOADS)


RATE_PER_S: Final = 300.0
BESIDE_DAEMONS_PER_S: Final = 60.0
"""A lower rate with daemons, since about 15 of them share the machine with the members."""
WITNESS: Final = "register"
"""Shows that the store works in a stage that has only daemons or v3 clients."""


class Load:
    """The workloads of one test run."""

    def __init__(self, context: Context, seed: str) -> None:
        """Each workload gets a copy of `context`, with a directory of its own below the root."""
        self.workloads: dict[str, Workload] = {}
        self._context = context
        self._seed = seed

    def add[W: Workload](self, name: str, make: Callable[[Context], W], **fields: Any) -> W:
        """Add one workload; `fields` override those of its `Context`."""
        rng = random.Random(f"{self._seed}/{name}")
        root = b"%b/%b" % (self._context.root, name.encode())
        workload = make(self._context._replace(rng=rng, root=root, **fields))
        self.workloads[name] = workload
        return workload

    def add_named(self, names: Sequence[str], rate_per_s: float) -> None:
        """Add workloads of the table, which share this rate."""
        total = sum(SHARES.get(name, 0) for name in names)
        for name in names:
            share_per_s = rate_per_s * SHARES.get(name, 0) / total
            self.add(
                name,
                WORKLOADS[name],
                rate_per_s=share_per_s,
                clients=CLIENTS.get(name, DEFAULT_CLIENTS),
            )

    async def run(self, stopped: asyncio.Event) -> None:
        """Run until `stopped` is set; a failure of one workload stops all."""
        async with asyncio.TaskGroup() as group:
            for workload in self.workloads.values():
                group.create_task(workload.run(stopped))

    async def finish(self) -> None:
        """After all faults have ended and all members are up. Raises Violation."""
        async with asyncio.TaskGroup() as group:
            for workload in self.workloads.values():
                group.create_task(workload.finish())

    def check(self) -> dict[str, CheckResult]:
        return {name: workload.check() for name, workload in self.workloads.items()}


class WorkloadPlan(NamedTuple):
    """The workloads of a stage, and the cluster that they need."""

    names: tuple[str, ...]
    """The names of the workloads."""
    config: ClusterConfig
    rate_per_s: float
    skipped: dict[str, str]
    """Workloads that this machine or the fault does not allow, with the reason."""


def plan_workloads(wanted: Sequence[str], config: ClusterConfig) -> WorkloadPlan:
    """Choose the `wanted` workloads, or else the fault's own, or else the default ones."""
    names = list(wanted or config.workloads or DEFAULT)
    skipped = {}
    if "flannel" in names:
        if reason := _no_hosts(config):
            names.remove("flannel")
            skipped["flannel"] = reason
        else:
            config = config._replace(network=NetworkMode.NAMESPACES)
    if set(names) <= {*LAYERS, V3}:
        names.append(WITNESS)
    with_daemons = bool(set(names) & set(LAYERS))
    rate_per_s = BESIDE_DAEMONS_PER_S if with_daemons else RATE_PER_S
    return WorkloadPlan(tuple(names), config, rate_per_s, skipped)


def _no_hosts(config: ClusterConfig) -> str:
    """Why hosts of a container network cannot reach the members; empty if they can."""
    if config.network is NetworkMode.PROXY:
        return "this fault needs members that listen on the loopback device only"
    return probes.missing("namespaces", "iptables", "pyroute2")
