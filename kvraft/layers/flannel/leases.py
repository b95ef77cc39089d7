"""Leases: which host has which subnet, and how a host acquires one.

A lease is a key under `PREFIX/subnets`, named after its subnet, with the host's attributes as JSON.
The format is flanneld's, so that both can share a network. A key without a TTL is a reservation,
and remains one. `next_step` decides from a listing alone; `acquire` executes the step only if the
key is unchanged, so that no host overwrites another host's new lease.
"""

import json
import random
import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from ipaddress import AddressValueError, IPv4Address, IPv4Network
from typing import Final, NamedTuple

from kvraft.client.errors import CompareFailed, KeyExists, KeyNotFound
from kvraft.client.model import KeyNode
from kvraft.client.operations import KeyOperations
from kvraft.errors import CallerError
from kvraft.layers.flannel.network_config import ALLOC, UDP, NetworkConfig, lower_names

# A lease that is not renewed expires after a day, as with flanneld. Reservations have no TTL.
LEASE_TTL_S: Final = 86_400
# A host picks at random among up to this many free subnets, so that two hosts rarely pick the same.
MAX_CANDIDATES: Final = 100
# Acquiring a lease fails after this many attempts, as in flanneld. An attempt is repeated if, for
# example, another host took the subnet first.
MAX_ATTEMPTS: Final = 10

_KEY_NAME: Final = re.compile(r"([0-9]{1,3}(?:\.[0-9]{1,3}){3})-([0-9]{1,2})")
_MAC: Final = re.compile(r"[0-9a-fA-F]{2}(?::[0-9a-fA-F]{2}){5}")
_UNTYPED_BACKENDS: Final = (UDP, ALLOC)  # leases of these backends have no type


class LeaseError(CallerError):
    """There is no free subnet."""


@dataclass(frozen=True, slots=True)
class Attributes:
    """The value of a lease. `kind` is empty for udp and alloc, `mac` for all but vxlan."""

    public_ip: IPv4Address
    kind: str = ""
    mac: str = ""

    def to_json(self) -> str:
        """Encode the attributes as JSON, in flanneld's field order."""
        fields: dict[str, object] = {"PublicIP": str(self.public_ip)}
        if self.kind:
            fields["BackendType"] = self.kind
        if self.mac:
            fields["BackendData"] = {"VtepMAC": self.mac}
        return json.dumps(fields, separators=(",", ":"))


@dataclass(frozen=True, slots=True)
class Lease:
    """A host's lease of a subnet. `ttl` is the seconds left when read; None if it is permanent."""

    subnet: IPv4Network
    attributes: Attributes
    ttl: int | None = None
    index: int = 0


class Listing(NamedTuple):
    """All leases; `invalid` maps each key that is not a valid lease to the reason.

    `taken` includes the subnets of unreadable leases.
    """

    leases: tuple[Lease, ...]
    taken: tuple[IPv4Network, ...]
    invalid: Mapping[str, str]

    def hosts(self, first: IPv4Network | None) -> list[IPv4Address]:
        """List the public IPs of all leases, beginning with that of the subnet `first`."""
        ordered = sorted(self.leases, key=lambda lease: lease.subnet != first)
        return [lease.attributes.public_ip for lease in ordered]


def attributes_of(public_ip: IPv4Address, kind: str, mac: str = "") -> Attributes:
    return Attributes(public_ip, "" if kind in _UNTYPED_BACKENDS else kind, mac)


def key_name(subnet: IPv4Network) -> str:
    """Format the last component of a lease's key: `10.5.34.0-24`."""
    return f"{subnet.network_address}-{subnet.prefixlen}"


def subnet_of(key: str) -> IPv4Network | None:
    """Parse the subnet in a key's name; None if it is invalid."""
    found = _KEY_NAME.fullmatch(key.rpartition("/")[2])
    if found is None:
        return None
    try:
        return IPv4Network(f"{found[1]}/{found[2]}")
    except ValueError:
        return None


def read_listing(nodes: Iterable[KeyNode]) -> Listing:
    leases, taken, invalid = [], [], {}
    for node in nodes:
        subnet = subnet_of(node.key)
        if subnet is None:
            invalid[node.key] = "its name is not a subnet such as 10.5.34.0-24"
            continue
        taken.append(subnet)
        try:
            leases.append(read_lease(node, subnet))
        except ValueError as error:
            invalid[node.key] = str(error)
    leases.sort(key=lambda lease: lease.subnet)
    return Listing(tuple(leases), tuple(taken), invalid)


def read_lease(node: KeyNode, subnet: IPv4Network) -> Lease:
    """Read one lease. Raises ValueError."""
    try:
        fields = json.loads(node.value or "")
    except ValueError, RecursionError:
        fields = None
    if not isinstance(fields, dict):
        raise ValueError("its value is not a JSON object")
    fields = lower_names(fields)
    try:
        public_ip = IPv4Address(str(fields.get("publicip")))
    except AddressValueError:
        raise ValueError("its PublicIP is not an IPv4 address") from None
    kind, data = fields.get("backendtype"), fields.get("backenddata")
    mac = lower_names(data).get("vtepmac") if isinstance(data, dict) else None
    attributes = Attributes(
        public_ip,
        kind if isinstance(kind, str) else "",
        mac.lower() if isinstance(mac, str) and _MAC.fullmatch(mac) else "",
    )
    return Lease(subnet, attributes, node.ttl, node.modified_index)


# --- which subnet to take -----------------------------------------------------------------------


class ReuseLease(NamedTuple):
    """Overwrite this host's lease with its attributes."""

    lease: Lease
    reason: str


class DeleteLease(NamedTuple):
    """Delete this host's lease, and list the leases again."""

    lease: Lease
    reason: str


class CreateLease(NamedTuple):
    """Take one of these free subnets."""

    subnets: Sequence[IPv4Network]
    reason: str


def next_step(
    config: NetworkConfig,
    listing: Listing,
    public_ip: IPv4Address,
    previous: IPv4Network | None,
    former: Attributes | None = None,
) -> ReuseLease | DeleteLease | CreateLease:
    """Decide this host's next step towards a lease. Raises LeaseError if no subnet is free.

    `previous` is the subnet in this host's subnet file. The host takes it again if it is free, but
    never from another host: the file may have come with a copied disk. `former` is what this
    daemon wrote to that lease before the host's address changed.
    """
    mine = [
        lease
        for lease in listing.leases
        if lease.attributes.public_ip == public_ip
        or (lease.subnet, lease.attributes) == (previous, former)
    ]
    mine.sort(key=lambda lease: lease.subnet != previous)
    if mine:
        lease = mine[0]
        found = f"Found lease ({lease.subnet}) for current IP ({public_ip})"
        if config.allows(lease.subnet):
            return ReuseLease(lease, f"{found}, reusing")
        return DeleteLease(lease, f"{found} but not compatible with current config, deleting")
    if previous is not None and config.allows(previous):
        if not any(previous.overlaps(subnet) for subnet in listing.taken):
            return CreateLease([previous], f"Found previously leased subnet ({previous}), reusing")
    free = free_subnets(config, listing.taken)
    if not free:
        raise LeaseError(
            f"out of subnets: {config.subnet_min} to {config.subnet_max} are taken; "
            "delete the leases of retired hosts, or widen the Network"
        )
    picking = f"Picking subnet in range {config.subnet_min} ... {config.subnet_max}"
    return CreateLease(free, picking)


def free_subnets(
    config: NetworkConfig, taken: Iterable[IPv4Network], most: int = MAX_CANDIDATES
) -> list[IPv4Network]:
    """List the first free subnets, in order. None overlaps a taken one of any length."""
    size = 1 << (32 - config.subnet_len)
    ranges = sorted((int(one.network_address), int(one.broadcast_address)) for one in taken)
    ranges.append((1 << 32, 1 << 32))  # a sentinel beyond all addresses
    free: list[IPv4Network] = []
    at, last = int(config.subnet_min), int(config.subnet_max)
    for begin, end in ranges:
        while at + size <= begin and at <= last and len(free) < most:
            free.append(IPv4Network((IPv4Address(at), config.subnet_len)))
            at += size
        if end >= at:
            at = (end // size + 1) * size
    return free


class Leases:
    """The leases of one network in the store."""

    def __init__(self, store: KeyOperations, prefix: str) -> None:
        self.directory = f"{prefix}/subnets"
        self._store = store

    async def acquire(
        self,
        config: NetworkConfig,
        attributes: Attributes,
        previous: IPv4Network | None,
        rng: random.Random,
        former: Attributes | None = None,
    ) -> tuple[Lease, list[str]]:
        """Get a lease for this host; also returns log lines. Raises LeaseError, ClientError."""
        log_messages = []
        for _ in range(MAX_ATTEMPTS):
            listing = await self.listing()
            step = next_step(config, listing, attributes.public_ip, previous, former)
            log_messages.append(step.reason)
            try:
                if isinstance(step, CreateLease):
                    subnet = rng.choice(step.subnets)
                    return await self.create(subnet, attributes), log_messages
                if isinstance(step, ReuseLease):
                    return await self.write(step.lease, attributes), log_messages
                await self._store.compare_and_delete(
                    self.key(step.lease.subnet), prev_index=step.lease.index
                )
            except KeyExists, KeyNotFound, CompareFailed:
                continue  # another host was faster: look again
        raise LeaseError("Max retries reached trying to acquire a subnet")

    def key(self, subnet: IPv4Network) -> str:
        return f"{self.directory}/{key_name(subnet)}"

    async def listing(self) -> Listing:
        try:
            result = await self._store.get(self.directory, recursive=True, quorum=True)
        except KeyNotFound:
            return read_listing(())
        return read_listing(result.node.nodes)

    async def create(self, subnet: IPv4Network, attributes: Attributes) -> Lease:
        """Take a free subnet. Raises KeyExists."""
        created = await self._store.create(self.key(subnet), attributes.to_json(), ttl=LEASE_TTL_S)
        return Lease(subnet, attributes, LEASE_TTL_S, created.node.modified_index)

    async def write(self, lease: Lease, attributes: Attributes) -> Lease:
        """Renew a lease if it has not changed. Raises KeyNotFound, CompareFailed."""
        ttl = None if lease.ttl is None else LEASE_TTL_S
        written = await self._store.compare_and_swap(
            self.key(lease.subnet), attributes.to_json(), prev_index=lease.index, ttl=ttl
        )
        return Lease(lease.subnet, attributes, ttl, written.node.modified_index)

    async def read(self, subnet: IPv4Network) -> Lease | None:
        """Read the current lease of a subnet; None if there is none. Raises ValueError."""
        try:
            node = (await self._store.get(self.key(subnet), quorum=True)).node
        except KeyNotFound:
            return None
        return read_lease(node, subnet)


class LostLeases:
    """Keeps each lease for `hold_s` after it ends, unless its host or its subnet has a new one.

    After an outage longer than the TTL, all leases expire at once, but the events arrive one by
    one. A host must not lose its routes while it recreates its lease.
    """

    def __init__(self, hold_s: float) -> None:
        self._hold_s = hold_s
        self._present: dict[IPv4Network, Lease] = {}
        # Each lost lease is stored with the time until which it is held.
        self._lost: dict[IPv4Network, tuple[Lease, float]] = {}

    def with_held(self, leases: Sequence[Lease], now_s: float) -> list[Lease]:
        """Record the current leases; return them plus the ended ones that are still held."""
        present = {lease.subnet: lease for lease in leases}
        for subnet, lease in self._present.items():
            if subnet not in present:
                self._lost[subnet] = lease, now_s + self._hold_s
        self._present = present
        hosts = {lease.attributes.public_ip for lease in leases}
        self._lost = {
            subnet: (lease, end_s)
            for subnet, (lease, end_s) in self._lost.items()
            if now_s < end_s
            and lease.attributes.public_ip not in hosts
            and not any(subnet.overlaps(taken) for taken in present)
        }
        return [*leases, *(lease for lease, _ in self._lost.values())]
