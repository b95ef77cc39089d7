"""A fault on real members, what it needs of the machine and of the cluster, and where it acts.

A fault is struck again and again in the course of a stage. It need not clean up: after each strike
the trial heals everything that the cluster's setting lets faults break (see `steps.heal`), and
brings back members that are down or paused.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from enum import StrEnum
from typing import TYPE_CHECKING, Final, NamedTuple, Protocol

from jepsen_like.cluster import probes

if TYPE_CHECKING:
    import random

    from jepsen_like.cluster.process_cluster import ProcessCluster


class Wires(StrEnum):
    """How members reach each other."""

    LOOPBACK = "loopback"
    NAMESPACES = "namespaces"
    """Each member is a host of its own; packets can be dropped between any two, or a client."""
    PROXY = "proxy"
    """Peer connections pass a program that knows their frames."""


class Disk(StrEnum):
    """Where members keep their data."""

    PLAIN = "plain"
    SMALL = "small"
    """A file system of a few megabytes for each member."""


class Setting(NamedTuple):
    """The cluster that a fault needs."""

    wires: Wires = Wires.LOOPBACK
    disk: Disk = Disk.PLAIN
    harnessed: bool = False
    """Members run under the harness: lossy files, failpoints, blocking on demand."""
    own_clocks: bool = False
    """The wall clock of each member can be set."""
    starts_under_them: bool = False
    """And a member may start, and lead at once, under one that has been set."""
    released: bool = False
    """Every other member begins with the program of the first release."""
    flags: tuple[str, ...] = ()
    """Further flags of the server."""
    observers: int = 0
    """How many follow the members; clients ask them as well."""
    workloads: tuple[str, ...] = ()
    """By name; empty for all of `workloads.registry.DEFAULT`."""

    def needs(self) -> list[str]:
        """Means that such a cluster needs of the machine, see `probes`."""
        needed = {
            "namespaces": self.wires is Wires.NAMESPACES,
            "iptables": self.wires is Wires.NAMESPACES,
            "tmpfs": self.disk is Disk.SMALL,
            "faketime": self.own_clocks,
            "release": self.released,
        }
        return [name for name, is_needed in needed.items() if is_needed]


HARNESSED: Final = Setting(harnessed=True, flags=("--snapshot-count=100",))


class Arena(Protocol):
    """The running trial, as a fault sees it; see `campaign.trial`."""

    @property
    def cluster(self) -> ProcessCluster: ...

    @property
    def rng(self) -> random.Random: ...

    @property
    def acknowledged(self) -> int:
        """How many writes have succeeded so far."""

    @property
    def pending(self) -> int:
        """How many writes are under way: sent, and not yet answered."""

    @property
    def left_s(self) -> float:
        """How much longer faults may go on in this stage; 0 when it is time to end."""

    def note(self, text: str) -> None:
        """Put a moment on the timeline of the report."""


Act = Callable[[Arena], Awaitable[None]]


@dataclass(eq=False)
class Fault:
    """One row, or a part of one, of the fault matrix."""

    name: str
    """Unique, in plain words: `kill the leader`."""
    row: int
    """The row of the table of faults in the manual."""
    strike: Act
    """Begins, holds for a while, ends. Raises Violation if the cluster does not bear it."""
    smallest: int = 1
    """The smallest cluster in which it makes sense."""
    setting: Setting = Setting()
    needs: tuple[str, ...] = ()
    """Means that it needs beside those of the setting, see `probes`."""

    def missing(self) -> str:
        """Why this machine cannot do it; empty if it can. Asked once, before anything starts."""
        return probes.missing(*self.setting.needs(), *self.needs)
