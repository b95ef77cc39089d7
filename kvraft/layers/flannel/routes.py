"""The entries that the kernel needs for all leases, and the changes that lead there.

Pure. A start, an event, a gap in the history and a repair all do the same: compute the whole wanted
state, compare it with the present one, apply the difference. The conventions are flanneld's, so
that hosts of both kinds reach each other. `kernel_sync` makes the changes.

    host-gw   10.5.13.0/24 via 192.168.77.3 dev eth0
    udp       10.5.0.0/16 dev flannel0
    vxlan     10.5.13.0/24 via 10.5.13.0 dev flannel.1 onlink
              10.5.13.0 dev flannel.1 lladdr fe:8e:d3:05:b4:86 PERMANENT
              fe:8e:d3:05:b4:86 dev flannel.1 dst 192.168.77.3 self permanent
"""

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from ipaddress import IPv4Address, IPv4Interface, IPv4Network
from typing import Final, NamedTuple

from kvraft.layers.flannel.leases import Lease
from kvraft.layers.flannel.network_config import ALLOC, HOST_GW, UDP, VXLAN, Backend, NetworkConfig


@dataclass(frozen=True, slots=True)
class Route:
    """A route to a subnet, through a gateway or only a device.

    `onlink`: the gateway counts as reachable, although no address of the device is in its network.
    `has_source`: the route has a preferred source address, which only an operator sets.
    """

    subnet: IPv4Network
    gateway: IPv4Address | None
    device: str
    onlink: bool = False
    has_source: bool = field(default=False, compare=False)

    def __str__(self) -> str:
        via = f" via {self.gateway}" if self.gateway else ""
        return f"{self.subnet}{via} dev {self.device}{' onlink' if self.onlink else ''}"


@dataclass(frozen=True, slots=True)
class Neighbour:
    """An ARP entry: the MAC of a gateway on the tunnel's device."""

    address: IPv4Address
    mac: str
    device: str

    def __str__(self) -> str:
        return f"{self.address} dev {self.device} lladdr {self.mac} PERMANENT"


@dataclass(frozen=True, slots=True)
class FdbEntry:
    """A forwarding database (FDB) entry: the host that has a MAC on the tunnel's device."""

    mac: str
    host: IPv4Address
    device: str

    def __str__(self) -> str:
        return f"{self.mac} dev {self.device} dst {self.host} self permanent"


type Entry = Route | Neighbour | FdbEntry
# A route is installed after the entries that it needs, so that its first packet is delivered.
_INSTALL_ORDER: Final = {
    Neighbour: 0,
    FdbEntry: 1,
    Route: 2,
}


@dataclass(frozen=True, slots=True)
class Tunnel:
    """A vxlan device. An empty MAC matches any, and port 0 is the kernel's default."""

    name: str
    vni: int
    port: int
    gbp: bool
    parent: str
    local: IPv4Address
    mac: str = ""

    def conflict(self, present: Tunnel) -> str:
        """Describe how an existing device differs from this one; empty if it can be used."""
        pairs = (
            ("vni", self.vni, present.vni),
            ("parent", self.parent, present.parent),
            ("local", self.local, present.local),
            ("port", self.port or present.port, present.port),
            ("gbp", self.gbp, present.gbp),
            ("mac", self.mac or present.mac, present.mac),
        )
        return ", ".join(f"{name}: {want} vs {have}" for name, want, have in pairs if want != have)


@dataclass(frozen=True, slots=True)
class Attachment:
    """How this host is connected: by `device` to other hosts, by `tunnel` to their containers."""

    device: str
    address: IPv4Interface
    public_ip: IPv4Address
    network: IPv4Network
    subnet: IPv4Network
    tunnel: str = ""


class DesiredState(NamedTuple):
    """The kernel entries that the leases call for, and the unreachable leases with the reason.

    `peers` is the table of the udp backend, for which the kernel has one route for all subnets.
    """

    entries: frozenset[Entry]
    peers: Mapping[IPv4Network, IPv4Address]
    skipped: Mapping[Lease, str]


class EntryChanges(NamedTuple):
    """Entries to remove first, and entries to add afterwards, which may replace others."""

    remove: tuple[Entry, ...]
    put: tuple[Entry, ...]


def desired_state(backend: Backend, here: Attachment, leases: Iterable[Lease]) -> DesiredState:
    """Compute the entries that make every other host's subnet reachable."""
    entries: set[Entry] = set()
    peers: dict[IPv4Network, IPv4Address] = {}
    skipped: dict[Lease, str] = {}
    if backend.kind == UDP:
        entries.add(Route(here.network, None, here.tunnel))
    macs: set[str] = set()
    for lease in leases:
        host, mac = lease.attributes.public_ip, lease.attributes.mac
        if backend.kind == ALLOC or lease.subnet == here.subnet or host == here.public_ip:
            continue
        if problem := _unreachable_reason(backend, here, lease):
            skipped[lease] = problem
        elif backend.kind == UDP:
            peers[lease.subnet] = host
        elif backend.kind == HOST_GW or (backend.direct_routing and host in here.address.network):
            entries.add(Route(lease.subnet, host, here.device))
        elif mac in macs:
            skipped[lease] = f"another host has the same VtepMAC {mac}"
        else:
            macs.add(mac)
            gateway = lease.subnet.network_address
            entries |= {
                Neighbour(gateway, mac, here.tunnel),
                FdbEntry(mac, host, here.tunnel),
                Route(lease.subnet, gateway, here.tunnel, onlink=True),
            }
    return DesiredState(frozenset(entries), peers, skipped)


def nat_problem(backend: Backend, address: IPv4Interface, public_ip: IPv4Address) -> str:
    """Explain why the backend cannot work with this public IP; empty if it can."""
    if backend.kind != HOST_GW or public_ip == address.ip:
        return ""
    return (
        "your PublicIP differs from interface IP, meaning that probably you're on a NAT, "
        "which is not supported by host-gw backend"
    )


def _unreachable_reason(backend: Backend, here: Attachment, lease: Lease) -> str:
    """Explain why the subnet of another host cannot be reached; empty if it can.

    A lease must not be able to attract packets that do not belong to the network.
    """
    if not lease.subnet.subnet_of(here.network):
        return f"it is outside {here.network}"
    if lease.subnet.overlaps(here.subnet):
        return f"it overlaps this host's subnet {here.subnet}"
    kind = lease.attributes.kind or UDP
    if backend.kind != UDP and kind != backend.kind:
        return f"its backend is {kind}, not {backend.kind}"
    if backend.kind == VXLAN and not lease.attributes.mac:
        return "error decoding subnet lease JSON: VtepMAC is missing or invalid"
    return ""


def lease_entries(
    config: NetworkConfig, here: Attachment, present: Collection[Entry]
) -> set[Entry]:
    """Select the entries that a daemon could have created for a lease of this network.

    The kernel does not record who created an entry. Anything of another form is the operator's.
    """
    backend = config.backend
    found: set[Entry] = set()
    macs = set()
    for entry in present:
        if isinstance(entry, Neighbour):
            subnet = IPv4Network((entry.address, config.subnet_len), strict=False)
            if entry.address == subnet.network_address and config.allows(subnet):
                found.add(entry)
                macs.add(entry.mac)
        elif isinstance(entry, Route) and config.allows(entry.subnet) and not entry.has_source:
            if entry.device == here.tunnel:
                is_own = entry.onlink and entry.gateway == entry.subnet.network_address
            else:
                is_direct = backend.kind == HOST_GW or backend.direct_routing
                is_own = is_direct and entry.device == here.device and not entry.onlink
            if is_own:
                found.add(entry)
    return found | {each for each in present if isinstance(each, FdbEntry) and each.mac in macs}


def diff_entries(want: Collection[Entry], have: Collection[Entry]) -> EntryChanges:
    """Compute the changes that turn `have` into `want`, leaving correct entries alone."""
    put = sorted(set(want) - set(have), key=_install_order)
    replaced = {_slot(entry) for entry in put}
    extra = (entry for entry in set(have) - set(want) if _slot(entry) not in replaced)
    return EntryChanges(tuple(sorted(extra, key=_install_order, reverse=True)), tuple(put))


def _slot(entry: Entry) -> IPv4Network | IPv4Address | str:
    """Return the kernel's key for an entry; adding an entry replaces one with the same key."""
    if isinstance(entry, Route):
        return entry.subnet
    return entry.address if isinstance(entry, Neighbour) else entry.mac


def _install_order(entry: Entry) -> tuple[int, str]:
    return _INSTALL_ORDER[type(entry)], str(entry)
