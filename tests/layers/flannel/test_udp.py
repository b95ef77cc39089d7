"""Packets between hosts: where they go, and how they change."""

from __future__ import annotations

import random
import struct
from ipaddress import IPv4Address, IPv4Network

import pytest

from kvraft.layers.flannel.udp import ForwardingTable, decrement_ttl, icmp_unreachable

SOURCE, DESTINATION = IPv4Address("10.5.1.2"), IPv4Address("10.5.2.9")
TUN = IPv4Address("10.5.1.0")


def total(data):
    """The internet sum of a part of a packet: 0xffff if its checksum is right."""
    whole = sum(struct.unpack(f"!{len(data) // 2}H", data))
    while whole >> 16:
        whole = (whole & 0xFFFF) + (whole >> 16)
    return whole


def packet(ttl=64, protocol=17, offset=0, destination=DESTINATION, identity=7):
    body = b"\x1b\x58\x1b\x58" + b"0123456789ab"
    fields = (0x45, 0, 20 + len(body), identity, offset, ttl, protocol)
    ends = SOURCE.packed + destination.packed
    header = struct.pack("!BBHHHBBH", *fields, 0) + ends
    return struct.pack("!BBHHHBBH", *fields, 0xFFFF - total(header)) + ends + body


def test_each_hop_costs_one():
    rng = random.Random(5)
    for _ in range(2000):  # sums near 0xffff are rare and easily got wrong
        sent = packet(ttl=rng.randrange(2, 256), identity=rng.randrange(1 << 16))
        passed = decrement_ttl(sent)
        assert passed[8] == sent[8] - 1
        assert total(passed[:20]) == 0xFFFF
        assert (passed[:8], passed[12:]) == (sent[:8], sent[12:])


@pytest.mark.parametrize(
    "data", [b"", b"E", packet(ttl=1), packet(ttl=0), b"\x60" + bytes(60), packet()[:19]]
)
def test_a_packet_without_ttl_or_header_is_dropped(data):
    assert decrement_ttl(data) == b""


def test_a_switch_knows_the_subnets_of_others():
    switch = ForwardingTable(IPv4Network("10.5.1.0/24"))
    assert switch.host_for(packet()) == ""
    near, far = IPv4Address("192.168.77.2"), IPv4Address("192.168.77.3")
    switch.set_peers({IPv4Network("10.5.0.0/20"): far, IPv4Network("10.5.2.0/24"): near})
    assert switch.host_for(packet()) == str(near)
    assert switch.host_for(packet(destination=IPv4Address("10.5.3.1"))) == str(far)
    assert switch.host_for(packet(destination=IPv4Address("10.6.0.1"))) == ""
    assert switch.host_for(b"short") == ""


def test_only_hosts_of_the_network_are_let_in():
    switch = ForwardingTable(IPv4Network("10.5.2.0/24"))
    switch.set_peers({IPv4Network("10.5.1.0/24"): IPv4Address("192.168.77.1")})
    assert switch.admits(packet(), "192.168.77.1")
    assert not switch.admits(packet(), "192.168.77.66")
    assert not switch.admits(packet(destination=IPv4Address("10.5.3.1")), "192.168.77.1")


def test_an_unroutable_packet_gets_an_icmp_reply():
    sent = packet()
    reply = icmp_unreachable(sent, TUN)
    assert reply[8:10] == bytes((8, 1))  # TTL and ICMP
    assert reply[12:20] == TUN.packed + SOURCE.packed
    assert reply[20:22] == bytes((3, 0))  # the network is unreachable
    assert reply[28:] == sent[:28]
    assert len(reply) == int.from_bytes(reply[2:4], "big")
    assert total(reply[:20]) == total(reply[20:]) == 0xFFFF


@pytest.mark.parametrize(
    "data",
    [
        packet(protocol=1),
        packet(offset=5),
        packet(offset=0x2100),
        packet(destination=IPv4Address("224.0.0.1")),
        b"",
    ],
)
def test_some_packets_get_no_reply(data):
    assert icmp_unreachable(data, TUN) == b""
