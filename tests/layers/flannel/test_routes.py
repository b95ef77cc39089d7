"""The kernel's entries for leases, and the changes from one state to another."""

import asyncio
from ipaddress import IPv4Address, IPv4Interface, IPv4Network

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from jepsen_like.sim.layers.fakes import FakeKernel, kernel_key
from kvraft.layers.flannel.leases import Attributes, Lease
from kvraft.layers.flannel.network_config import Backend
from kvraft.layers.flannel.routes import (
    Attachment,
    EntryChanges,
    FdbEntry,
    Neighbour,
    Route,
    Tunnel,
    desired_state,
    diff_entries,
)

HERE = Attachment(
    "eth0",
    IPv4Interface("192.168.77.1/24"),
    IPv4Address("192.168.77.1"),
    IPv4Network("10.5.0.0/16"),
    IPv4Network("10.5.1.0/24"),
    "flannel.1",
)
MAC = "fe:8e:d3:05:b4:86"
VXLAN = Backend("vxlan")


def lease(third, host, kind="vxlan", mac=MAC):
    return Lease(IPv4Network(f"10.5.{third}.0/24"), Attributes(IPv4Address(host), kind, mac))


OWN = lease(1, "192.168.77.1")
NEAR = lease(13, "192.168.77.3")
FAR = lease(14, "172.31.0.9")
VIA_TUNNEL = [
    "10.5.13.0 dev flannel.1 lladdr fe:8e:d3:05:b4:86 PERMANENT",
    "10.5.13.0/24 via 10.5.13.0 dev flannel.1 onlink",
    "fe:8e:d3:05:b4:86 dev flannel.1 dst 192.168.77.3 self permanent",
]


@pytest.mark.parametrize(
    ("backend", "leases", "expected"),
    [
        (VXLAN, [OWN, NEAR], VIA_TUNNEL),
        (VXLAN, [OWN], []),
        (VXLAN, [OWN, lease(9, "192.168.77.1")], []),  # an old one of this host
        (
            Backend("vxlan", direct_routing=True),
            [NEAR, FAR],
            [
                "10.5.13.0/24 via 192.168.77.3 dev eth0",
                "10.5.14.0 dev flannel.1 lladdr fe:8e:d3:05:b4:86 PERMANENT",
                "10.5.14.0/24 via 10.5.14.0 dev flannel.1 onlink",
                "fe:8e:d3:05:b4:86 dev flannel.1 dst 172.31.0.9 self permanent",
            ],
        ),
        (
            Backend("host-gw"),
            [OWN, lease(13, "192.168.77.3", "host-gw", "")],
            ["10.5.13.0/24 via 192.168.77.3 dev eth0"],
        ),
        (Backend("udp"), [OWN, lease(13, "192.168.77.3", "", "")], ["10.5.0.0/16 dev flannel.1"]),
        (Backend("alloc"), [OWN, NEAR], []),
    ],
)
def test_desired_state_has_entries_for_each_remote_subnet(backend, leases, expected):
    found = desired_state(backend, HERE, leases)
    assert sorted(map(str, found.entries)) == expected
    assert not found.skipped


def test_unusable_leases_are_skipped_with_a_reason():
    leases = [
        NEAR,
        lease(14, "192.168.77.4", "host-gw"),
        lease(15, "192.168.77.5", ""),
        lease(16, "192.168.77.6", mac=""),
        lease(17, "192.168.77.7"),
        Lease(IPv4Network("0.0.0.0/1"), NEAR.attributes),
        Lease(IPv4Network("10.5.0.0/17"), NEAR.attributes),
    ]
    found = desired_state(VXLAN, HERE, leases)
    assert sorted(map(str, found.entries)) == VIA_TUNNEL
    assert list(found.skipped.values()) == [
        "its backend is host-gw, not vxlan",
        "its backend is udp, not vxlan",
        "error decoding subnet lease JSON: VtepMAC is missing or invalid",
        f"another host has the same VtepMAC {MAC}",
        "it is outside 10.5.0.0/16",
        "it overlaps this host's subnet 10.5.1.0/24",
    ]


def test_udp_backend_maps_subnets_to_peers():
    assert desired_state(Backend("udp"), HERE, [OWN, NEAR, FAR]).peers == {
        NEAR.subnet: IPv4Address("192.168.77.3"),
        FAR.subnet: IPv4Address("172.31.0.9"),
    }


def test_route_is_added_last_and_removed_first():
    want = desired_state(VXLAN, HERE, [NEAR]).entries
    route, neighbour, forwarding = (
        next(entry for entry in want if isinstance(entry, kind))
        for kind in (Route, Neighbour, FdbEntry)
    )
    assert diff_entries(want, ()) == EntryChanges((), (neighbour, forwarding, route))
    assert diff_entries((), want) == EntryChanges((route, forwarding, neighbour), ())
    assert diff_entries(want, want) == EntryChanges((), ())


def test_diff_replaces_changed_entries_without_removing_them_first():
    """Only the forwarding entry of the old MAC is removed, since nothing replaces it."""
    other = "0a:00:00:00:00:01"
    have = desired_state(VXLAN, HERE, [NEAR]).entries
    want = desired_state(VXLAN, HERE, [lease(13, "192.168.77.3", mac=other)]).entries
    gateway, host = IPv4Address("10.5.13.0"), IPv4Address("192.168.77.3")
    assert diff_entries(want, have) == EntryChanges(
        (FdbEntry(MAC, host, "flannel.1"),),
        (Neighbour(gateway, other, "flannel.1"), FdbEntry(other, host, "flannel.1")),
    )


def test_a_second_route_to_the_same_subnet_is_removed():
    subnet = IPv4Network("10.5.13.0/24")
    right = Route(subnet, IPv4Address("192.168.77.3"), "eth0")
    wrong = Route(subnet, IPv4Address("192.168.77.4"), "eth0")
    assert diff_entries([right], [wrong]) == EntryChanges((), (right,))
    assert diff_entries([right], [right, wrong]) == EntryChanges((wrong,), ())


def entries():
    """Few of each kind, so that they often have the same slot."""
    addresses = st.integers(0, 2).map(lambda number: IPv4Address(f"10.5.{number}.0"))
    macs = st.sampled_from([MAC, "0a:00:00:00:00:01"])
    subnets = addresses.map(lambda address: IPv4Network((address, 24)))
    return st.lists(
        st.one_of(
            st.builds(Route, subnets, addresses, st.just("eth0"), st.booleans()),
            st.builds(Neighbour, addresses, macs, st.just("flannel.1")),
            st.builds(FdbEntry, macs, addresses, st.just("flannel.1")),
        ),
        max_size=8,
    )


@pytest.mark.ci
@settings(max_examples=40)
@given(entries(), entries())
def test_kernel_entries_converge_to_desired_state_in_two_passes(want, have):
    """From any state: the first pass replaces entries, the second one removes the rest."""
    unique = {kernel_key(entry): entry for entry in want}

    async def main():
        kernel = FakeKernel()
        kernel.installed = set(have)
        for _ in range(2):
            todo = diff_entries(unique.values(), kernel.installed)
            for entry in todo.remove:
                await kernel.remove(entry)
            for entry in todo.put:
                await kernel.put(entry)
        assert kernel.installed == set(unique.values())

    asyncio.run(main())


def test_tunnel_conflict_lists_differing_settings():
    local = IPv4Address("192.168.77.1")
    existing = Tunnel("flannel.7", 7, 4790, False, "eth0", local, MAC)
    assert not Tunnel("flannel.7", 7, 0, False, "eth0", local).conflict(existing)
    assert not Tunnel("flannel.7", 7, 4790, False, "eth0", local, MAC).conflict(existing)
    assert Tunnel("flannel.7", 7, 4789, True, "eth0", local).conflict(existing) == (
        "port: 4789 vs 4790, gbp: True vs False"
    )
