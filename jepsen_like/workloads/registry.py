"""All workloads by name, and what part of the operations of a stage each of them has."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from jepsen_like.workloads.client_locks import ClientLocks
from jepsen_like.workloads.confd import ConfdFiles
from jepsen_like.workloads.consumers import Consumers
from jepsen_like.workloads.counter import Counter
from jepsen_like.workloads.flannel import FlannelPackets
from jepsen_like.workloads.fleet import FleetUnits
from jepsen_like.workloads.keys import Keys
from jepsen_like.workloads.lock import Lock
from jepsen_like.workloads.membership import Membership
from jepsen_like.workloads.queue import Queue
from jepsen_like.workloads.register import Register
from jepsen_like.workloads.steady import Steady
from jepsen_like.workloads.tree import Tree
from jepsen_like.workloads.ttl import Ttl
from jepsen_like.workloads.watch import WatchWork
from jepsen_like.workloads.workload import Context, Workload

OF_CLIENTS: Final[dict[str, Callable[[Context], Workload]]] = {
    "keys": Keys,
    "register": Register,
    "counter": Counter,
    "queue": Queue,
    "lock": Lock,
    "watch": WatchWork,
    "tree": Tree,
    "ttl": Ttl,
    "membership": Membership,
}
WITH_DAEMONS: Final[dict[str, Callable[[Context], Workload]]] = {
    "fleet": FleetUnits,
    "confd": ConfdFiles,
    "flannel": FlannelPackets,
    "locks": ClientLocks,
}
OF_SOME_FAULTS: Final[dict[str, Callable[[Context], Workload]]] = {
    "consumers": Consumers,
    "steady": Steady,
}
WORKLOADS: Final = OF_CLIENTS | OF_SOME_FAULTS | WITH_DAEMONS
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
    "steady": 25,
}
CLIENTS: Final = {"keys": 8, "register": 5, "consumers": 8}
"""Of a workload; the others have `USUAL`."""
USUAL: Final = 4
DEFAULT: Final = tuple(OF_CLIENTS)
