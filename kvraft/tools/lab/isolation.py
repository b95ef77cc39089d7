"""Isolates the hosts of a lab by namespaces or, where those are not allowed, not at all.

With namespaces a host has its own network, disk and processes, and the kernel cleans them up.
Without, it has an address, a directory and a search path; its processes are found by the directory
in their environment. Such hosts have no container network, and cannot be partitioned.
"""

from __future__ import annotations

import os
import shutil
import socket
import subprocess
from abc import ABC, abstractmethod
from contextlib import suppress
from typing import Final, NamedTuple

from kvraft.errors import CallerError
from kvraft.layers.fleet.process.execution import drop_capabilities
from kvraft.layers.fleet.process.processes import MARK_VARIABLE, kill_by_environment
from kvraft.tools.lab.plan import DISCOVERY_PORT, Host
from kvraft.tools.lab.programs import ROOT_VARIABLE

# At most this many labs run without namespaces. Each of them needs its own loopback network.
MAX_SHARED_LABS: Final = 100

_UNSHARE_HOST: Final = "unshare --mount --uts --ipc --pid --fork --kill-child".split()
_MAP_ROOT_USER: Final = "--user --map-root-user".split()
_UNSHARE_SUPERVISOR: Final = "unshare --mount --net --pid --fork --kill-child --mount-proc".split()

_KERNEL_CAPABILITIES: Final = (16, 25)  # CAP_SYS_MODULE, CAP_SYS_TIME


class IpCommandError(CallerError):
    """`ip` has failed; the message is its output."""


class Bridge(NamedTuple):
    """A bridge with an address."""

    name: str
    address: str
    prefix_bits: int
    mtu: int = 1500

    def make(self) -> None:
        """Create the bridge and bring it up. Raises IpCommandError."""
        ip(
            f"link add {self.name} type bridge",
            f"addr add {self.address}/{self.prefix_bits} dev {self.name}",
            f"link set {self.name} up",
        )

    def connect(self, namespace: str, veth_name: str, address: str) -> None:
        """Create a network namespace, with a veth pair to the bridge as its default route."""
        mtu = f"mtu {self.mtu}"
        ip(
            f"netns add {namespace}",
            f"link add {veth_name} {mtu} type veth peer name eth0 {mtu} netns {namespace}",
            f"link set {veth_name} master {self.name} up",
        )
        ip(
            "link set lo up",
            f"addr add {address}/{self.prefix_bits} dev eth0",
            # A fixed MAC address keeps the neighbors' ARP caches valid after a restart.
            f"link set eth0 address 02:42:{socket.inet_aton(address).hex(':')} up",
            f"route add default via {self.address}",
            namespace=namespace,
        )


def netns_command(namespace: str) -> list[str]:
    """Return the argv prefix that runs a command in a network namespace."""
    return ["nsenter", f"--net=/run/netns/{namespace}"]


def ip(*lines: str, namespace: str = "") -> None:
    """Run commands of `ip`. Raises IpCommandError."""
    # not `ip -n`: it mounts a /sys of its own, for which hosts of ordinary users lack the right
    argv = [*(netns_command(namespace) if namespace else ()), "ip", "-batch", "-"]
    text = "".join(f"{line}\n" for line in lines)
    done = subprocess.run(argv, input=text, capture_output=True, text=True, check=False)
    if done.returncode:
        raise IpCommandError(f"ip: {done.stderr.strip()}")


class Isolation(ABC):
    """One kind of isolation."""

    network: str  # the prefix of all addresses
    directory: str  # for everything that the lab writes
    # `is_shared` is true if the hosts see each other's files and processes.
    is_shared: bool

    @abstractmethod
    def prepare(self) -> None:
        """Set up what all hosts share; the supervisor calls this once."""

    @abstractmethod
    def connect(self, host: Host) -> list[str]:
        """Make a host's network; returns the argv prefix that starts its first process there."""

    @abstractmethod
    def clear(self, host: Host) -> None:
        """Remove a host's network, and the rest of its processes once the first one is killed."""

    @abstractmethod
    def set_link(self, host: Host, *, connected: bool) -> None:
        """Take the host's network link down or up. Raises CallerError."""


class Namespaces(Isolation):
    """The usual isolation, which most systems allow to all users."""

    # The CoreOS guides use this network. It exists only inside the lab.
    network = "172.17.8"
    is_shared = False

    def __init__(self) -> None:
        # `prepare` mounts a tmpfs on this directory, in the supervisor's own mount namespace.
        self.directory = "/run"
        self._bridge = Bridge("lab", f"{self.network}.1", 24)

    def prepare(self) -> None:
        subprocess.run(("mount", "-t", "tmpfs", "lab", self.directory), check=True)
        ip("link set lo up")
        self._bridge.make()

    def connect(self, host: Host) -> list[str]:
        self._bridge.connect(host.name, host.name, host.address)
        return [*netns_command(host.name), *_UNSHARE_HOST]

    def clear(self, host: Host) -> None:
        ip(f"link del {host.name}", f"netns del {host.name}")

    def set_link(self, host: Host, *, connected: bool) -> None:
        ip(f"link set {host.name} {'up' if connected else 'down'}")


class Loopback(Isolation):
    """Without namespaces: hosts share the machine's network and disk."""

    is_shared = True

    def __init__(self, directory: str, network: str) -> None:
        self.directory = directory
        self.network = network

    def prepare(self) -> None:
        """Do nothing: the directory exists already."""

    def connect(self, host: Host) -> list[str]:
        return []

    def clear(self, host: Host) -> None:
        kill_matching(f"{self.directory}/hosts/{host.name}/")

    def set_link(self, host: Host, *, connected: bool) -> None:
        raise CallerError("cannot disconnect a host without network namespaces; use `kill` instead")


def supervisor_command() -> list[str]:
    """Return the argv prefix that puts the supervisor in new namespaces; [] if not allowed."""
    argv = [*_UNSHARE_SUPERVISOR, *(_MAP_ROOT_USER if os.geteuid() else ())]
    try:
        tried = subprocess.run((*argv, "ip", "link"), capture_output=True, check=False)
    except OSError:
        return []
    return [] if tried.returncode else argv


def drop_kernel_capabilities() -> None:
    """Keep root's commands from setting the clock or loading modules, which have no namespace."""
    if not os.geteuid():
        drop_capabilities(_KERNEL_CAPABILITIES)


def free_network() -> str:
    """Return a loopback network that no other lab uses. Raises CallerError."""
    for number in range(MAX_SHARED_LABS):
        network = f"127.17.{number}"
        with suppress(OSError), socket.create_server((f"{network}.1", DISCOVERY_PORT)):
            return network
    raise CallerError(
        f"port {DISCOVERY_PORT} is in use on every loopback address available to a lab"
    )


def kill_matching(mark: str) -> None:
    """Kill the processes of all hosts and units below `mark`, a path that ends with a slash."""
    # Other variables, such as OLDPWD, can have this path in a process outside the lab.
    prefixes = tuple(os.fsencode(f"{name}={mark}") for name in (ROOT_VARIABLE, MARK_VARIABLE))
    kill_by_environment(
        lambda environ: any((each + b"/").startswith(prefixes) for each in environ.split(b"\0"))
    )


def remove_lab(directory: str) -> None:
    """Remove a lab without namespaces: its processes and its files."""
    kill_matching(f"{directory}/")
    shutil.rmtree(directory, ignore_errors=True)
