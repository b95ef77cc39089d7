"""The `Fault` type, the context in which a fault is injected, and the fault matrix.

A fault is injected repeatedly during a stage. It need not clean up: after each injection the test
run heals everything (see `steps.heal`), and restores members that are down or paused.

Starting and checking a stage takes seconds. So faults of one row that need the same cluster share a
stage as a `Mix`, and half an hour is enough for every fault on every cluster size.
"""

import time
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Final
lazy import random

from jepsen_like.check.history import Outcome
from jepsen_like.cluster import probes
from jepsen_like.cluster.config import ClusterConfig, DiskMode, NetworkMode
from jepsen_like.workloads.clients import Client, Recorder
lazy from jepsen_like.cluster.process_cluster import ProcessCluster

RECENT: Final = 64  # more operations than are in flight at any time


@dataclass
class Injection:
    """One injection of a fault, or a notable moment (`until_s` equal to `at_s`)."""

    at_s: float
    until_s: float
    what: str


class FaultContext:
    """The running test as a fault sees it. Times are seconds since `begin`."""

    def __init__(self, cluster: ProcessCluster, recorder: Recorder, rng: random.Random) -> None:
        self.cluster = cluster
        self.rng = rng
        self.injections: list[Injection] = []
        self._recorder = recorder
        self._began_s = time.monotonic()
        self._until_s = 0.0

    def begin(self, seconds: float) -> None:
        """Allow faults from now on, for `seconds`."""
        self._began_s = time.monotonic()
        self._until_s = self._began_s + seconds

    @property
    def now_s(self) -> float:
        return time.monotonic() - self._began_s

    @property
    def left_s(self) -> float:
        """How much longer faults may be injected in this stage; 0 when it is time to stop."""
        return max(0.0, self._until_s - time.monotonic())

    @property
    def acknowledged(self) -> int:
        """The number of writes that have succeeded so far."""
        return self._recorder.acknowledged

    @property
    def pending(self) -> int:
        """The number of writes that were sent and have no response yet."""
        return sum(
            operation.outcome is Outcome.PENDING and operation.request is not None
            for operation in self._recorder.history.operations[-RECENT:]
        )

    def fault_times(self) -> list[tuple[float, float]]:
        """When each injection began and ended, by `time.monotonic`."""
        return [(self._began_s + one.at_s, self._began_s + one.until_s) for one in self.injections]

    def new_client(self) -> Client:
        """A client whose operations are part of the history."""
        return Client(self.cluster, self._recorder, self.rng)

    def note(self, text: str) -> None:
        """Put a moment on the timeline of the report."""
        now_s = self.now_s
        self.injections.append(Injection(now_s, now_s, text))


type Inject = Callable[[FaultContext], Awaitable[None]]


@dataclass(eq=False)
class Fault:
    """One row, or a part of one, of the fault matrix."""

    name: str
    """Unique, in plain words: `kill the leader`."""
    row: int
    """The row of the table of faults in the manual."""
    inject: Inject
    """Injects the fault, holds it, and ends it. Raises Violation if the cluster misbehaves."""
    smallest: int = 1
    """The smallest cluster size to which the fault applies."""
    config: ClusterConfig = ClusterConfig()
    needs: tuple[str, ...] = ()
    """Capabilities that it needs beyond those of `config`; see `probes`."""

    def missing(self) -> str:
        """Why this machine cannot inject it; empty if it can. Called before anything starts."""
        return probes.missing(*self.config.needs(), *self.needs)


WITH_KVRAFTCTL: Final = ("kvraftctl", "register")
"""Workloads: processes of the command, beside enough load to judge the recovery."""

ROWS: Final[dict[int, tuple[str, str]]] = {
    1: ("members killed: one, leader, majority, all", "simulator"),
    2: ("killed between two steps of an operation", "simulator"),
    3: ("killed again during recovery", "simulator"),
    4: ("paused, then resumed as an old leader", "simulator"),
    5: ("event loop blocked", ""),
    6: ("power cut: what was not synced is lost", "simulator"),
    7: ("torn and reordered writes", "tests of all crash states"),
    8: ("renames, new files and removals lost", "tests of all crash states"),
    9: ("sync or write fails, short write", ""),
    10: ("disk full, then freed", ""),
    11: ("slow or hung sync", "simulator"),
    12: ("bit flips in stored data", "tests of every byte"),
    13: ("empty or outdated data directory", "simulator"),
    14: ("partitions of every shape", "simulator"),
    15: ("frames lost, repeated, reordered, held back", "simulator"),
    16: ("slow links", "simulator"),
    17: ("broken frames, half-open connections", "fuzzing"),
    18: ("long outage, then a snapshot", "simulator"),
    19: ("two snapshots in quick succession", "simulator"),
    20: ("membership changes", "simulator"),
    21: ("connections from removed members and other clusters", "simulator"),
    22: ("with and without CheckQuorum", "simulator, scenarios"),
    23: ("clock skew", "simulator"),
    24: ("slow, idle and very many watchers", "simulator, workload `watch`"),
    25: ("a request sent again after a timeout", "all workloads: values are unique"),
    26: ("different hash seeds", "simulator, comparison of members after every stage"),
    27: ("operations at and just beyond every limit", "property tests"),
    28: ("mixed versions", ""),
    29: ("observers killed, paused, partitioned, or without a source", ""),
    30: ("fleet, confd, flannel and locks: the store or their daemons fail", ""),
    31: ("faults during a snapshot transfer", ""),
}


@dataclass(frozen=True)
class Mix:
    name: str
    row: int
    parts: tuple[Fault, ...]
    smallest: int = 1

    @property
    def config(self) -> ClusterConfig:
        """The same for all parts."""
        return self.parts[0].config

    def missing(self) -> str:
        """Always empty: only faults that can run here are mixed."""
        return ""


def parts_of(fault: Fault | Mix) -> tuple[Fault, ...]:
    """The parts of a mix; any other fault is its own only part."""
    return fault.parts if isinstance(fault, Mix) else (fault,)


def mixed(faults: Iterable[Fault], size: int) -> list[Fault | Mix]:
    """The faults that apply to this cluster size, with compatible ones combined into a mix.

    A fault that cannot run on this machine stays separate, so that it is reported by name.
    """
    groups: dict[tuple[int, ClusterConfig], list[Fault]] = defaultdict(list)
    found: list[Fault | Mix] = []
    for fault in faults:
        if fault.smallest > size:
            continue
        if fault.missing():
            found.append(fault)
        else:
            groups[fault.row, fault.config].append(fault)
    for (row, config), parts in groups.items():
        rivals = sum(other == row and len(groups[other, its]) > 1 for other, its in groups)
        found.append(_one(row, parts, _place(config) if rivals > 1 else ""))
    return sorted(found, key=lambda fault: fault.row)


def _one(row: int, parts: Sequence[Fault], place: str) -> Fault | Mix:
    if len(parts) == 1:
        return parts[0]
    return Mix(ROWS[row][0] + place, row, tuple(parts))


def _place(config: ClusterConfig) -> str:
    if config.disk is DiskMode.SMALL:
        return ", small disks"
    if config.network is NetworkMode.NAMESPACES:
        return ", hosts"
    if config.network is NetworkMode.PROXY:
        return ", proxies"
    return ", lossy disks" if config.harnessed else ""
