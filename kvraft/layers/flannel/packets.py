"""Packets of the udp backend: where they go, and how they change on the way.

Pure. A datagram between two hosts is the bare IPv4 packet, and each of the two hosts counts as a
hop. Only packets from a host with a lease, for the subnet of this host, are let in. flanneld would
forward anything that arrives at its port.
"""

from __future__ import annotations

import struct
from collections.abc import Mapping
from ipaddress import IPv4Address, IPv4Network
from typing import Final

_HEADER_BYTES: Final = 20
_VERSION: Final = 4
_TTL, _PROTOCOL, _CHECKSUM, _SOURCE, _DESTINATION = 8, 9, 10, 12, 16
_ICMP: Final = 1
_UNREACHABLE: Final = 3  # of these, code 0: the network
_REPLY_TTL: Final = 8
_QUOTED_BYTES: Final = 8  # after the header: the ports, for the sender
_FIRST_MULTICAST: Final = 224


class Switch:
    """Knows which host has which subnet."""

    def __init__(self, own: IPv4Network) -> None:
        self._own = int(own.network_address)
        self._own_mask = int(own.netmask)
        self._tables: list[tuple[int, dict[int, str]]] = []  # longest mask first
        self._hosts: frozenset[str] = frozenset()

    def learn(self, peers: Mapping[IPv4Network, IPv4Address]) -> None:
        tables: dict[int, dict[int, str]] = {}
        for subnet, host in peers.items():
            tables.setdefault(int(subnet.netmask), {})[int(subnet.network_address)] = str(host)
        self._tables = sorted(tables.items(), reverse=True)
        self._hosts = frozenset(map(str, peers.values()))

    def host_for(self, packet: bytes) -> str:
        """The host for a packet from a container here; empty if there is none."""
        destination = int.from_bytes(packet[_DESTINATION : _DESTINATION + 4], "big")
        for mask, table in self._tables:
            host = table.get(destination & mask)
            if host is not None:
                return host
        return ""

    def admits(self, packet: bytes, sender: str) -> bool:
        """Whether a packet from another host is for this one, and its sender has a lease."""
        destination = int.from_bytes(packet[_DESTINATION : _DESTINATION + 4], "big")
        return sender in self._hosts and destination & self._own_mask == self._own


def hop(packet: bytes) -> bytes:
    """The packet with its TTL reduced by one; empty at the end of its TTL, or for no IPv4 packet.

    The checksum is adjusted, not computed anew. (RFC 1624)
    """
    if len(packet) < _HEADER_BYTES or packet[0] >> 4 != _VERSION or packet[_TTL] <= 1:
        return b""
    changed = bytearray(packet)
    changed[_TTL] -= 1
    checksum = (changed[_CHECKSUM] << 8 | changed[_CHECKSUM + 1]) + 0x100
    checksum = (checksum & 0xFFFF) + (checksum >> 16)
    changed[_CHECKSUM], changed[_CHECKSUM + 1] = checksum >> 8, checksum & 0xFF
    return bytes(changed)


def unreachable(packet: bytes, address: IPv4Address) -> bytes:
    """The answer of `address` to a packet for a subnet without a lease; empty if there is none."""
    if len(packet) < _HEADER_BYTES or packet[0] >> 4 != _VERSION:
        return b""
    later_fragment = (packet[6] & 0x1F) << 8 | packet[7]
    if packet[_PROTOCOL] == _ICMP or later_fragment or packet[_DESTINATION] >= _FIRST_MULTICAST:
        return b""
    quoted = packet[: (packet[0] & 0xF) * 4 + _QUOTED_BYTES]
    body = struct.pack("!BBHI", _UNREACHABLE, 0, 0, 0) + quoted
    body = body[:2] + _checksum(body) + body[4:]
    source = packet[_SOURCE : _SOURCE + 4]
    header = struct.pack(
        "!BBHHHBBH4s4s",
        _VERSION << 4 | _HEADER_BYTES // 4,
        0,
        _HEADER_BYTES + len(body),
        0,
        0,
        _REPLY_TTL,
        _ICMP,
        0,
        address.packed,
        source,
    )
    return b"".join((header[:_CHECKSUM], _checksum(header), header[_CHECKSUM + 2 :], body))


def _checksum(data: bytes) -> bytes:
    """The internet checksum of data whose checksum field is zero."""
    total: int = sum(struct.unpack(f"!{len(data) // 2}H", data[: len(data) // 2 * 2]))
    total += data[-1] << 8 if len(data) % 2 else 0
    while total >> 16:
        total = (total & 0xFFFF) + (total >> 16)
    return (~total & 0xFFFF).to_bytes(2, "big")
