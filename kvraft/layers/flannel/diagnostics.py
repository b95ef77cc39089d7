"""`-status`, `-check` and `-cleanup`, which work without the daemon of the host.

They find the daemon's device, routes and rules by the subnet file that it wrote. So they touch
nothing of another network, and `-cleanup` works while the store is away.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable
from ipaddress import IPv4Interface

from kvraft.client.operations import KeyOperations
from kvraft.errors import CallerError
from kvraft.layers.flannel import iptables, networkstatus
from kvraft.layers.flannel import network_config as networkconfig
from kvraft.layers.flannel import subnet_file as subnetfile
from kvraft.layers.flannel.interface import Interface, choose, public_address
from kvraft.layers.flannel.iptables import RuleError
from kvraft.layers.flannel.kernel import Kernel
from kvraft.layers.flannel.leases import Leases
from kvraft.layers.flannel.networkstatus import NetworkState
from kvraft.layers.flannel.routes import Attachment
from kvraft.layers.flannel.settings import FlannelSettings
from kvraft.layers.flannel.subnet_file import SubnetFile

Write = Callable[[str], object]


async def show(given: FlannelSettings, store: KeyOperations, kernel: Kernel, write: Write) -> int:
    """Print the network as this host sees it; returns 0."""
    found = networkstatus.rows(await _facts(given, store, kernel))
    if given.json:
        write(json.dumps([row._asdict() for row in found], indent=2) + "\n")
    else:
        write(networkstatus.table(found))
    return 0


async def check(given: FlannelSettings, store: KeyOperations, kernel: Kernel, write: Write) -> int:
    """Print each fault with its remedy; returns 1 if there is any."""
    found = list(networkstatus.faults(await _facts(given, store, kernel)))
    for fault in found:
        write(f"{fault.text}\n    {fault.remedy}\n")
    if not found:
        write("nothing is wrong on this host\n")
    return 1 if found else 0


async def clean_up(given: FlannelSettings, kernel: Kernel, write: Write) -> int:
    """Remove what a daemon has left in the kernel, and its file; returns 0."""
    file = _subnet_file(given)
    own, tunnel = file.subnet, _tunnel(file, await kernel.interfaces())
    if tunnel:
        kernel.claim(tunnel)  # raises while a daemon runs, which would put everything back
    here = Attachment("", IPv4Interface(own), own.network_address, file.network, own, tunnel)
    for entry in sorted(await kernel.entries(here), key=str):
        await kernel.remove(entry)
        write(f"removed {entry}\n")
    if tunnel:
        await kernel.remove_device(tunnel)
        write(f"removed {tunnel}\n")
    for rules in iptables.rule_sets(file.network, file.subnet, True):
        try:
            if count := await iptables.remove(rules):
                write(f"removed {count} rules from {rules.table} {rules.chain}\n")
        except RuleError as error:
            write(f"{error}\n")
    subnetfile.remove_subnet_file(given.subnet_file)
    write(f"removed {given.subnet_file}\n")
    return 0


async def _facts(given: FlannelSettings, store: KeyOperations, kernel: Kernel) -> NetworkState:
    file = _subnet_file(given)
    network = networkconfig.parse((await store.get(f"{given.etcd_prefix}/config")).node.value or "")
    interfaces = await kernel.interfaces()
    default = await kernel.default_device()
    interface, address = choose(
        interfaces, default, given.iface, given.iface_regex, given.public_ip
    )
    name = _tunnel(file, interfaces) or f"flannel.{network.backend.vni}"
    tunnel = await kernel.tunnel(name)
    here = Attachment(
        tunnel.parent if tunnel and tunnel.parent else interface.name,
        address,
        public_address(given.public_ip, address),
        file.network,
        file.subnet,
        name,
    )
    listing = await Leases(store, given.etcd_prefix).listing()
    hosts = sorted({lease.attributes.public_ip for lease in listing.leases} - {here.public_ip})
    return NetworkState(
        network,
        listing,
        here,
        file.mtu,
        interfaces,
        await kernel.entries(here),
        kernel.forwards_packets(),
        await iptables.listed("FORWARD"),
        {host: await kernel.device_to(host) for host in hosts},
    )


def _tunnel(file: SubnetFile, interfaces: Iterable[Interface]) -> str:
    """The name of the daemon's device, found by its address; empty if there is none."""
    own = file.subnet.network_address
    for interface in interfaces:
        if any(address.ip == own for address in interface.addresses):
            return interface.name
    return ""


def _subnet_file(given: FlannelSettings) -> SubnetFile:
    """Read the daemon's subnet file. Raises CallerError."""
    try:
        file = subnetfile.read_subnet_file(given.subnet_file)
    except (OSError, ValueError) as error:
        raise CallerError(f"{given.subnet_file} cannot be read: {error}") from None
    if file is None:
        raise CallerError(
            f"there is no {given.subnet_file}: kvraft-flanneld has not joined a network on this "
            "host, or was given another -subnet-file"
        )
    return file
