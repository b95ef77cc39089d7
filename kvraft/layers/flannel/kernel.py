"""Reads and changes the kernel's network state through netlink; no other module does.

pyroute2 is imported when a handle is opened, since that is slow and `-help` does not need it. It
requires the standard event loop, because uvloop has no netlink sockets. See `routes` for the
entries.
"""

import errno
import os
import socket
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from importlib import import_module
from ipaddress import IPv4Address, IPv4Interface, IPv4Network
from typing import Any, Final, Self

from kvraft.errors import KvraftError
from kvraft.layers.flannel.interface import Interface
from kvraft.layers.flannel.routes import Attachment, Entry, FdbEntry, Neighbour, Route, Tunnel
from kvraft.lib.program.optional_deps import missing_library_text

# Reading a kernel table is retried if the table changes meanwhile, as when a container starts. The
# limit can be high, because an attempt usually takes a few milliseconds.
MAX_DUMP_ATTEMPTS: Final = 100

# Linux constants, named as in the kernel's headers.
_RT_TABLE_MAIN: Final = 254
_RTN_UNICAST: Final = 1
# The daemon manages only routes with this protocol. flanneld and `ip route add` use it too.
_RTPROT_BOOT: Final = 3
_RTNH_F_ONLINK: Final = 4
# This flag puts a forwarding entry on the device itself, not on a bridge that it belongs to.
_NTF_SELF: Final = 2
_NUD_PERMANENT: Final = 0x80
_IFF_UP: Final = 1
_CAP_NET_ADMIN: Final = 12

_NOT_FOUND_ERRNOS: Final = frozenset((errno.ENOENT, errno.ESRCH, errno.ENODEV, errno.EADDRNOTAVAIL))
_NO_ROUTE_ERRNOS: Final = frozenset((errno.ENETUNREACH, errno.EHOSTUNREACH))
_ADVICE: Final = {
    errno.EPERM: "run as root or with CAP_NET_ADMIN; only the alloc backend works unprivileged",
    errno.EOPNOTSUPP: "run `modprobe vxlan`, or use the host-gw or udp backend",
}


class KernelError(KvraftError):
    """The kernel has rejected a request; the message has a remedy, if one is known."""


class Kernel:
    """The kernel of this host. All methods may raise KernelError."""

    _ip: Any  # pyroute2 has no types
    _netlink_error: type[Exception]
    _dump_interrupted: type[Exception]

    def __init__(self) -> None:
        self._claims: dict[str, socket.socket] = {}

    async def __aenter__(self) -> Self:
        await self._open()
        return self

    async def _open(self) -> None:
        try:
            pyroute2 = import_module("pyroute2")
        except ImportError:
            raise KernelError(missing_library_text("pyroute2", "kvraft-flanneld")) from None
        self._netlink_error = pyroute2.NetlinkError
        self._dump_interrupted = pyroute2.NetlinkDumpInterrupted
        self._ip = pyroute2.AsyncIPRoute()
        await self._ip.__aenter__()

    async def __aexit__(self, *error: object) -> None:
        await self._ip.__aexit__(*error)
        for claim in self._claims.values():
            claim.close()

    def claim(self, device: str) -> None:
        """Keep other daemons on this host from using a device or subnet while the handle is open.

        Two daemons would keep undoing each other's work. The claim is an abstract socket name: it
        is local to this network namespace, and ends with the process.
        """
        if device in self._claims:
            return
        claim = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        try:
            claim.bind(f"\0kvraft-flanneld {device}")
        except OSError:
            claim.close()
            advice = "stop it" if "/" in device else "stop it, or give each network its own VNI"
            raise KernelError(f"another kvraft-flanneld is using {device}; {advice}") from None
        self._claims[device] = claim

    def has_net_admin(self) -> bool:
        with open("/proc/self/status", encoding="ascii", errors="replace") as status:
            effective = next(line for line in status if line.startswith("CapEff:"))
        return bool(int(effective.split()[1], 16) >> _CAP_NET_ADMIN & 1)

    def forwards_packets(self) -> bool:
        with open("/proc/sys/net/ipv4/ip_forward", encoding="ascii") as setting:
            return setting.read().strip() == "1"

    async def interfaces(self) -> list[Interface]:
        addresses: dict[int, list[IPv4Interface]] = {}
        with self._translating_errors("Error reading the interfaces"):
            for found in await self._dump("get_addr", family=socket.AF_INET):
                addresses.setdefault(found["index"], []).append(_parse_address(found))
            links = await self._dump("get_links")
        return [
            Interface(
                link.get("ifname"), link.get("mtu") or 0, tuple(addresses.get(link["index"], ()))
            )
            for link in links
        ]

    async def interface(self, name: str) -> Interface | None:
        """Read one interface, which is much faster than all on a host with many containers."""
        if index := _device_index(name):
            with self._translating_errors(f"Error reading {name}", ignored=_NOT_FOUND_ERRNOS):
                link = (await self._dump("get_links", index))[0]
                listed = await self._dump("get_addr", family=socket.AF_INET, index=index)
                return Interface(name, link.get("mtu") or 0, tuple(map(_parse_address, listed)))
        return None

    async def default_devices(self) -> list[str]:
        """List the interfaces of the main table's default route, and of the first in any table."""
        with self._translating_errors("Error reading the default route"):
            # `get_default_routes` abandons a long dump, which then blocks the next one.
            found = await self._dump("get_routes", family=socket.AF_INET, match=_is_default_route)
        routes = [route for route in found if route.get("oif")]
        main = [route for route in routes if route.get("table") == _RT_TABLE_MAIN]
        return list(dict.fromkeys(_device_name(each.get("oif")) for each in main[:1] + routes[:1]))

    async def device_to(self, host: IPv4Address) -> str:
        """Return the interface that sends packets to a host; empty if there is no route."""
        device = 0
        with self._translating_errors(
            f"Error reading the route to {host}", ignored=_NO_ROUTE_ERRNOS
        ):
            (found,) = await self._ip.route("get", dst=str(host))
            device = found.get("oif") or 0
        return _device_name(device)

    # --- devices --------------------------------------------------------------------------------

    async def tunnel(self, name: str) -> Tunnel | None:
        """Read the vxlan device of this name; None if there is no device.

        A device of another kind gets a VNI of -1, so that it never matches.
        """
        index = _device_index(name)
        if not index:
            return None
        with self._translating_errors(f"Error reading {name}"):
            link = (await self._dump("get_links", index))[0]
        if link.get(("linkinfo", "kind")) != "vxlan":
            return Tunnel(name, -1, 0, False, "", IPv4Address(0))

        def data(field: str) -> Any:
            return link.get(("linkinfo", "data", f"vxlan_{field}"))

        return Tunnel(
            name,
            vni=data("id"),
            port=data("port"),
            gbp=data("gbp") is not None,
            parent=_device_name(data("link") or 0),
            local=IPv4Address(data("local") or 0),
            mac=link.get("address"),
        )

    async def make_tunnel(self, tunnel: Tunnel) -> None:
        options: dict[str, object] = {"vxlan_gbp": True} if tunnel.gbp else {}
        if tunnel.port:
            options["vxlan_port"] = tunnel.port
        if tunnel.mac:
            options["address"] = tunnel.mac
        with self._translating_errors(f"Error creating the vxlan device {tunnel.name}"):
            await self._ip.link(
                "add",
                ifname=tunnel.name,
                kind="vxlan",
                vxlan_id=tunnel.vni,
                vxlan_link=_device_index(tunnel.parent),
                vxlan_local=str(tunnel.local),
                vxlan_learning=False,
                **options,
            )

    async def remove_device(self, name: str) -> None:
        """Remove a device with all its entries."""
        if index := _device_index(name):
            with self._translating_errors(f"Error removing {name}"):
                await self._ip.link("del", index=index)

    async def set_up(
        self, device: str, address: IPv4Interface, mtu: int, keep: Collection[IPv4Interface] = ()
    ) -> None:
        """Replace a device's addresses, except those to `keep`; set its MTU, and bring it up."""
        index = _device_index(device)
        with self._translating_errors(f"Error setting up {device}"):
            link = (await self._dump("get_links", index))[0]
            listed = await self._dump("get_addr", family=socket.AF_INET, index=index)
            present = [each for each in map(_parse_address, listed) if each not in keep]
            if present != [address]:
                ours = {
                    "index": index,
                    "address": str(address.ip),
                    "prefixlen": _prefix_length(address),
                }
                # Add it before removing the others, since a device loses its routes with its last
                # address; and again afterwards, since removing an address may remove others in its
                # network.
                await self._ip.addr("replace", **ours)
                for old in present:
                    if old != address:
                        await self._ip.addr(
                            "del", index=index, address=str(old.ip), mask=_prefix_length(old)
                        )
                await self._ip.addr("replace", **ours)
            if link.get("mtu") != mtu or not link["flags"] & _IFF_UP:
                await self._ip.link("set", index=index, state="up", mtu=mtu)

    # --- entries --------------------------------------------------------------------------------

    async def entries(self, here: Attachment) -> set[Entry]:
        """Read the network's routes, neighbours and forwarding entries.

        These are the entries on the tunnel's device, and the routes into the network through a
        gateway. They include the operator's, but no routes of routing daemons or with a metric.
        """
        tunnel = _device_index(here.tunnel)
        found: set[Entry] = set()
        with self._translating_errors("Error reading the routes"):
            inet = socket.AF_INET
            for message in await self._dump("get_routes", family=inet, table=_RT_TABLE_MAIN):
                route = _parse_route(message, tunnel, here)
                if route is not None:
                    found.add(route)
            if not tunnel:
                return found
            for message in await self._dump("get_neighbours", family=inet, ifindex=tunnel):
                mac, address = message.get("lladdr"), message.get("dst")
                if message["state"] == _NUD_PERMANENT and mac:
                    found.add(Neighbour(IPv4Address(address), mac, here.tunnel))
            for message in await self._dump("fdb", "dump", ifindex=tunnel):
                if message.get("dst"):
                    host = IPv4Address(message.get("dst"))
                    found.add(FdbEntry(message.get("lladdr"), host, here.tunnel))
        return found

    async def put(self, entry: Entry) -> None:
        """Add an entry; it replaces another one in the same slot."""
        await self._change("replace", entry, "adding")

    async def remove(self, entry: Entry) -> None:
        """Remove exactly this entry, if it exists."""
        await self._change("del", entry, "removing", ignored=_NOT_FOUND_ERRNOS)

    async def _change(
        self, command: str, entry: Entry, doing: str, ignored: Collection[int] = ()
    ) -> None:
        with self._translating_errors(f"Error {doing} {entry}", ignored):
            if isinstance(entry, Route):
                gateway = {} if entry.gateway is None else {"gateway": str(entry.gateway)}
                await self._ip.route(
                    command,
                    dst=str(entry.subnet),
                    oif=_device_index(entry.device),
                    proto=_RTPROT_BOOT,
                    flags=["onlink"] if entry.onlink else [],
                    **gateway,
                )
            elif isinstance(entry, Neighbour):
                await self._ip.neigh(
                    command,
                    dst=str(entry.address),
                    lladdr=entry.mac,
                    ifindex=_device_index(entry.device),
                    state="permanent",
                )
            else:
                await self._ip.fdb(
                    command,
                    lladdr=entry.mac,
                    dst=str(entry.host),
                    ifindex=_device_index(entry.device),
                    flags=_NTF_SELF,
                    state=_NUD_PERMANENT,
                )

    async def _dump(self, what: str, *which: object, **filters: object) -> list[Any]:
        """Dump a kernel table; retries if it changed during the dump."""
        for _ in range(MAX_DUMP_ATTEMPTS):
            try:
                return [found async for found in await getattr(self._ip, what)(*which, **filters)]
            except self._dump_interrupted:
                # The rest of the dump would be mistaken for the next response.
                await self._ip.__aexit__(None, None, None)
                await self._open()
        raise KernelError("cannot read this host's network state: it keeps changing")

    @contextmanager
    def _translating_errors(self, doing: str, ignored: Collection[int] = ()) -> Iterator[None]:
        """Turn the errors of pyroute2 into KernelErrors that name the attempt."""
        try:
            yield
        except self._netlink_error as error:
            code = getattr(error, "code", 0)
            if code in ignored:
                return
            advice = f"; {_ADVICE[code]}" if code in _ADVICE else ""
            raise KernelError(f"{doing}: {os.strerror(code).lower()}{advice}") from error


def _parse_route(message: Any, tunnel: int, here: Attachment) -> Route | None:
    """Parse the route in a netlink message; None if it does not belong to the network."""
    if message.get("table") != _RT_TABLE_MAIN or message["type"] != _RTN_UNICAST:
        return None
    length, device = message["dst_len"], message.get("oif")
    if not device or not length or message["proto"] != _RTPROT_BOOT or message.get("priority"):
        return None
    subnet, gateway = IPv4Network((message.get("dst"), length)), message.get("gateway")
    if device != tunnel and not (gateway and subnet.subnet_of(here.network)):
        return None
    onlink = bool(message["flags"] & _RTNH_F_ONLINK)
    via = IPv4Address(gateway) if gateway else None
    return Route(subnet, via, _device_name(device), onlink, bool(message.get("prefsrc")))


def _is_default_route(message: Any) -> bool:
    return not message["dst_len"]


def _parse_address(message: Any) -> IPv4Interface:
    return IPv4Interface((message.get("local") or message.get("address"), message["prefixlen"]))


def _device_index(device: str) -> int:
    """Look up the interface index of a device; 0 if it does not exist."""
    try:
        return socket.if_nametoindex(device) if device else 0
    except OSError:
        return 0


def _device_name(index: int) -> str:
    try:
        return socket.if_indextoname(index)
    except OSError:
        return ""


def _prefix_length(address: IPv4Interface) -> int:
    return address.network.prefixlen
