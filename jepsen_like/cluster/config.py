"""The kind of cluster that a test run needs: its network, disks, clocks and flags."""

from enum import StrEnum
from typing import Final, NamedTuple


class NetworkMode(StrEnum):
    """How members reach each other."""

    LOOPBACK = "loopback"
    NAMESPACES = "namespaces"
    """Each member has a network namespace, so packets between members or clients can be dropped."""
    PROXY = "proxy"
    """Peer connections pass through a proxy that understands their frames."""


class DiskMode(StrEnum):
    """Where members keep their data."""

    PLAIN = "plain"
    SMALL = "small"
    """A file system of a few megabytes for each member."""


class ClusterConfig(NamedTuple):
    """The features of the cluster that a fault requires."""

    network: NetworkMode = NetworkMode.LOOPBACK
    disk: DiskMode = DiskMode.PLAIN
    harnessed: bool = False
    """Members run under the harness: lossy files, failpoints, blocking on demand."""
    own_clocks: bool = False
    """The wall clock of each member can be set."""
    starts_with_skew: bool = False
    """A member may start, and immediately lead, with a skewed clock."""
    released: bool = False
    """Every second member starts on the previous release."""
    joins: bool = False
    """Members have `--join` as well as `--initial-cluster`."""
    flags: tuple[str, ...] = ()
    """Further flags of the server."""
    observers: int = 0
    """The number of observers; clients send requests to them as well."""
    workloads: tuple[str, ...] = ()
    """Workload names; empty for `workloads.load.DEFAULT`."""
    wraps_calls: bool = False
    """The fault arms failpoints around production functions, which only the plain build has."""

    def needs(self) -> list[str]:
        """The capabilities that such a cluster requires of the machine; see `probes`."""
        needed = {
            "namespaces": self.network is NetworkMode.NAMESPACES,
            "iptables": self.network is NetworkMode.NAMESPACES,
            "tmpfs": self.disk is DiskMode.SMALL,
            "faketime": self.own_clocks,
            "release": self.released,
        }
        return [name for name, is_needed in needed.items() if is_needed]


HARNESSED: Final = ClusterConfig(harnessed=True, flags=("--snapshot-count=100",))
WITH_WRAPPED_CALLS: Final = HARNESSED._replace(wraps_calls=True)
