"""Makes networks between namespaces: a bridge, and a cable (veth) from it to each. Runs `ip`."""

from __future__ import annotations

import subprocess
from typing import NamedTuple

from kvraft.errors import CallerError


class CableError(CallerError):
    """`ip` has failed; the text is its own."""


class Bridge(NamedTuple):
    """A bridge with an address."""

    name: str
    address: str
    prefix_bits: int
    mtu: int = 1500

    def make(self) -> None:
        """Raises CableError."""
        ip(
            f"link add {self.name} type bridge",
            f"addr add {self.address}/{self.prefix_bits} dev {self.name}",
            f"link set {self.name} up",
        )

    def connect(self, namespace: str, cable: str, address: str) -> None:
        """Make a namespace of this name, with a cable to the bridge as its default route."""
        mtu = f"mtu {self.mtu}"
        ip(
            f"netns add {namespace}",
            f"link add {cable} {mtu} type veth peer name eth0 {mtu} netns {namespace}",
            f"link set {cable} master {self.name} up",
        )
        ip(
            "link set lo up",
            f"addr add {address}/{self.prefix_bits} dev eth0",
            "link set eth0 up",
            f"route add default via {self.address}",
            namespace=namespace,
        )


def inside(namespace: str) -> list[str]:
    """The words that run a command in a namespace."""
    return ["nsenter", f"--net=/run/netns/{namespace}"]


def ip(*lines: str, namespace: str = "") -> None:
    """Run commands of `ip`. Raises CableError."""
    # not `ip -n`: it mounts a /sys of its own, for which hosts of ordinary users lack the right
    words = [*(inside(namespace) if namespace else ()), "ip", "-batch", "-"]
    text = "".join(f"{line}\n" for line in lines)
    done = subprocess.run(words, input=text, capture_output=True, text=True, check=False)
    if done.returncode:
        raise CableError(f"ip: {done.stderr.strip()}")
