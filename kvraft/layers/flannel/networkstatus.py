"""The status of a network as one of its hosts sees it, and the faults of this host.

Pure: `diagnostics.py` reads the `NetworkState`. Each fault has a remedy.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Mapping
from ipaddress import IPv4Address
from typing import Final, NamedTuple

from kvraft.layers.flannel.interface import Interface
from kvraft.layers.flannel.iptables import rule_sets
from kvraft.layers.flannel.leases import Lease, Listing
from kvraft.layers.flannel.network_config import ALLOC, NetworkConfig
from kvraft.layers.flannel.routes import Attachment, Entry, Wanted, difference, wanted

_DOCKER: Final = "docker0"
_OURS: Final = "flannel"
_LOOPBACK: Final = "lo"


class NetworkState(NamedTuple):
    """The present state of the network and of this host."""

    config: NetworkConfig
    listing: Listing
    here: Attachment
    mtu: int
    interfaces: Collection[Interface]
    entries: Collection[Entry]
    forwards_packets: bool
    forward_rules: str
    """The output of `iptables -S FORWARD`; empty if it fails."""
    devices: Mapping[IPv4Address, str]
    """The interface that sends packets to each other host; empty if there is no route."""


class Row(NamedTuple):
    """One host of the network; `path` is `ok`, `this host`, or why packets cannot reach it."""

    subnet: str
    host: str
    backend: str
    expires_s: int | None
    path: str


class Fault(NamedTuple):
    """Something that stops packets, and the command that mends it."""

    text: str
    remedy: str


def rows(facts: NetworkState) -> list[Row]:
    want = wanted(facts.config.backend, facts.here, facts.listing.leases)
    return [
        Row(
            str(lease.subnet),
            str(lease.attributes.public_ip),
            lease.attributes.kind or facts.config.backend.kind,
            lease.ttl,
            _path(facts, want, lease),
        )
        for lease in facts.listing.leases
    ]


def _path(facts: NetworkState, want: Wanted, lease: Lease) -> str:
    if lease.subnet == facts.here.subnet:
        return "this host"
    if lease in want.skipped:
        return want.skipped[lease]
    alone = wanted(facts.config.backend, facts.here, [lease]).entries
    missing = difference(alone, facts.entries).put
    return f"missing: {missing[0]}" if missing else "ok"


def table(found: Collection[Row]) -> str:
    lines = [("SUBNET", "HOST", "BACKEND", "EXPIRES", "PATH")]
    for row in found:
        expires = "never" if row.expires_s is None else f"{row.expires_s // 60} min"
        lines.append((row.subnet, row.host, row.backend, expires, row.path))
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    return "".join(
        "  ".join(word.ljust(width) for word, width in zip(line, widths, strict=True)).rstrip()
        + "\n"
        for line in lines
    )


def faults(facts: NetworkState) -> Iterator[Fault]:
    """All faults of this host, the most basic first."""
    here = facts.here
    restart = "systemctl restart kvraft-flanneld"
    if here.subnet not in facts.listing.taken:
        yield Fault(f"this host has no lease: {here.subnet} is not in the store", restart)
    if here.network != facts.config.network:
        text = f"the network is {facts.config.network} now, and this host is still in"
        yield Fault(f"{text} {here.network}", restart)
    if not facts.forwards_packets:
        yield Fault("this host forwards no packets", "sysctl -w net.ipv4.ip_forward=1")
    (forward, *_) = rule_sets(here.network, here.subnet, False)
    if "-P FORWARD DROP" in facts.forward_rules:
        for rule in forward.rules:
            if f"-A FORWARD {rule}" not in facts.forward_rules:
                command = f"iptables -I FORWARD {rule}"
                yield Fault("iptables drops forwarded packets of the network", command)
    hosts = Counter(lease.attributes.public_ip for lease in facts.listing.leases)
    for host, count in hosts.items():
        if count > 1:
            text = f"{count} leases have the public IP {host}"
            yield Fault(text, "kvraft-flanneld -iface INTERFACE on these hosts")
    yield from _route_faults(facts)
    for interface in facts.interfaces:
        yield from _interface_faults(facts, interface)
    want = wanted(facts.config.backend, here, facts.listing.leases)
    for lease, reason in want.skipped.items():
        host = lease.attributes.public_ip
        yield Fault(f"{lease.subnet} on {host} is not reachable: {reason}", f"see to {host}")
    for entry in difference(want.entries, facts.entries).put:
        yield Fault(f"the kernel does not have {entry}", restart)


def _route_faults(facts: NetworkState) -> Iterator[Fault]:
    """Other hosts that this one cannot reach through the network's interface."""
    if facts.config.backend.kind == ALLOC:
        return
    hosts = defaultdict(list)
    for host, device in facts.devices.items():
        hosts[device].append(str(host))
    for device, some in hosts.items():
        if not device:
            yield Fault(f"there is no route to {', '.join(some)}", "ip route add ...")
        elif device not in (facts.here.device, _LOOPBACK):
            text = f"the network sends by {facts.here.device}, but {device} leads to"
            yield Fault(f"{text} {', '.join(some)}", f"kvraft-flanneld -iface {device}")


def _interface_faults(facts: NetworkState, interface: Interface) -> Iterator[Fault]:
    name, here = interface.name, facts.here
    if name.startswith(_OURS):
        return
    networks = [address.network for address in interface.addresses]
    if here.subnet in networks and interface.mtu > facts.mtu:
        text = f"{name} has an MTU of {interface.mtu}, the network one of {facts.mtu}"
        yield Fault(text, f"ip link set {name} mtu {facts.mtu}")
    if name == _DOCKER and networks and here.subnet not in networks:
        bridge = f"{here.subnet.network_address + 1}/{here.subnet.prefixlen}"
        text = f"{name} has {networks[0]}, not this host's subnet {here.subnet}"
        yield Fault(text, f"dockerd --bip={bridge} --mtu={facts.mtu}")
    for network in networks:
        if network.overlaps(here.network) and not network.subnet_of(here.subnet):
            text = f"the network {here.network} overlaps {network} of {name}"
            yield Fault(text, "choose another Network in PREFIX/config, then restart all daemons")
