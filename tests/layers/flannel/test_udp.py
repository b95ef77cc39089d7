"""Packet forwarding in the UDP backend: routing and TTL."""

import random
import struct
from ipaddress import IPv4Address, IPv4Network

import pytest

from kvraft.layers.flannel.udp import ForwardingTable, decrement_ttl

SOURCE, DESTINATION = IPv4Address("10.5.1.2"), IPv4Address("10.5.2.9")


def checksum_sum(data):
    """The internet sum of a part of a packet: 0xffff if its checksum is right."""
    whole = sum(struct.unpack(f"!{len(data) // 2}H", data))
    while whole >> 16:
        whole = (whole & 0xFFFF) + (whole >> 16)
    return whole


def packet(ttl=64, destination=DESTINATION, identity=7):
    body = b"\x1b\x58\x1b\x58" + b"0123456789ab"
    fields = (0x45, 0, 20 + len(body), identity, 0, ttl, 17)
    addresses = SOURCE.packed + destination.packed
    header = struct.pack("!BBHHHBBH", *fields, 0) + addresses
    return struct.pack("!BBHHHBBH", *fields, 0xFFFF - checksum_sum(header)) + addresses + body


def test_decrement_ttl_keeps_checksum_valid():
    rng = random.Random(5)
    for _ in range(2000):  # sums near 0xffff are rare and easily got wrong
        sent = packet(ttl=rng.randrange(2, 256), identity=rng.randrange(1 << 16))
        passed = decrement_ttl(sent)
        assert passed[8] == sent[8] - 1
        assert checksum_sum(passed[:20]) == 0xFFFF
        assert (passed[:8], passed[12:]) == (sent[:8], sent[12:])


@pytest.mark.parametrize(
    "data", [b"", b"E", packet(ttl=1), packet(ttl=0), b"\x60" + bytes(60), packet()[:19]]
)
def test_decrement_ttl_drops_expired_or_malformed_packets(data):
    assert decrement_ttl(data) == b""


def test_forwarding_table_uses_longest_prefix_match():
    table = ForwardingTable(IPv4Network("10.5.1.0/24"))
    assert table.host_for(packet()) == ""
    near, far = IPv4Address("192.168.77.2"), IPv4Address("192.168.77.3")
    table.set_peers({IPv4Network("10.5.0.0/20"): far, IPv4Network("10.5.2.0/24"): near})
    assert table.host_for(packet()) == str(near)
    assert table.host_for(packet(destination=IPv4Address("10.5.3.1"))) == str(far)
    assert table.host_for(packet(destination=IPv4Address("10.6.0.1"))) == ""
    assert table.host_for(b"short") == ""


def test_only_packets_from_peers_to_local_subnet_are_admitted():
    table = ForwardingTable(IPv4Network("10.5.2.0/24"))
    table.set_peers({IPv4Network("10.5.1.0/24"): IPv4Address("192.168.77.1")})
    assert table.admits(packet(), "192.168.77.1")
    assert not table.admits(packet(), "192.168.77.66")
    assert not table.admits(packet(destination=IPv4Address("10.5.3.1")), "192.168.77.1")
