"""Subnet leases: flanneld's wire format, and acquisition without conflicts."""

import asyncio
import random
from ipaddress import IPv4Address, IPv4Network

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvraft.client.errors import KeyExists
from kvraft.client.model import KeyNode
from kvraft.layers.flannel.leases import (
    Attributes,
    CreateLease,
    DeleteLease,
    Lease,
    LeaseError,
    Leases,
    LostLeases,
    ReuseLease,
    attributes_of,
    free_subnets,
    key_name,
    next_step,
    read_listing,
    subnet_of,
)
from kvraft.layers.flannel.network_config import parse

CONFIG = parse('{"Network": "10.5.0.0/16", "SubnetMax": "10.5.3.0"}')
WIDE = parse('{"Network": "10.5.0.0/20", "SubnetLen": 24}')
ME = IPv4Address("192.168.77.1")
MAC = "3e:5c:a0:7a:c5:fc"


def node(name, value, ttl=60):
    return KeyNode(f"/coreos.com/network/subnets/{name}", value, ttl=ttl, modified_index=7)


def lease_node(third, last=1, ttl=60):
    return node(f"10.5.{third}.0-24", f'{{"PublicIP":"192.168.77.{last}"}}', ttl)


def subnet(third):
    return IPv4Network(f"10.5.{third}.0/24")


@pytest.mark.parametrize(
    ("kind", "mac", "text"),
    [
        ("udp", "", '{"PublicIP":"192.168.77.1"}'),
        ("alloc", "", '{"PublicIP":"192.168.77.1"}'),
        ("host-gw", "", '{"PublicIP":"192.168.77.1","BackendType":"host-gw"}'),
        (
            "vxlan",
            MAC,
            (
                '{"PublicIP":"192.168.77.1","BackendType":"vxlan",'
                '"BackendData":{"VtepMAC":"3e:5c:a0:7a:c5:fc"}}'
            ),
        ),
    ],
)
def test_lease_attributes_use_the_json_format_of_flanneld(kind, mac, text):
    attributes = attributes_of(ME, kind, mac)
    assert attributes.to_json() == text
    (lease,) = read_listing([node("10.5.1.0-24", text)]).leases
    assert lease == Lease(subnet(1), attributes, ttl=60, index=7)


def test_invalid_lease_is_reported_and_still_occupies_its_subnet():
    listing = read_listing(
        [
            node("notes", "hello"),
            node("10.5.1.0-24", "{"),
            node("10.5.2.0-24", '{"PublicIP":"fd00::1"}'),
            node(
                "10.5.3.0-24", '{"PublicIP":"192.168.77.3","Extra":1,"BackendData":{"VtepMAC":5}}'
            ),
            node("10.5.4.0-24", '["PublicIP"]'),
        ]
    )
    assert listing.leases == (Lease(subnet(3), Attributes(IPv4Address("192.168.77.3")), 60, 7),)
    assert listing.taken == (subnet(1), subnet(2), subnet(3), subnet(4))
    assert {key.rpartition("/")[2]: reason for key, reason in listing.invalid.items()} == {
        "notes": "its name is not a subnet such as 10.5.34.0-24",
        "10.5.1.0-24": "its value is not a JSON object",
        "10.5.2.0-24": "its PublicIP is not an IPv4 address",
        "10.5.4.0-24": "its value is not a JSON object",
    }


@pytest.mark.parametrize(
    ("nodes", "previous", "kind", "subnets"),
    [
        ([], None, CreateLease, [1, 2, 3]),
        ([lease_node(2, last=2)], None, CreateLease, [1, 3]),
        ([lease_node(2)], None, ReuseLease, [2]),
        (
            [lease_node(1), lease_node(2)],
            2,
            ReuseLease,
            [2],
        ),  # of several, the one that was used before
        ([lease_node(9)], None, DeleteLease, [9]),
        ([lease_node(2)], 3, ReuseLease, [2]),
        ([], 3, CreateLease, [3]),
        ([], 9, CreateLease, [1, 2, 3]),  # no longer allowed
        (
            [lease_node(3, last=2)],
            3,
            CreateLease,
            [1, 2],
        ),  # another host's: the subnet file was copied
        ([lease_node(3, last=2, ttl=None)], 3, CreateLease, [1, 2]),
        ([node("10.5.2.0-23", "{}")], 3, CreateLease, [1]),
    ],
)
def test_next_step_creates_reuses_or_deletes_lease(nodes, previous, kind, subnets):
    before = None if previous is None else subnet(previous)
    step = next_step(CONFIG, read_listing(nodes), ME, before)
    assert isinstance(step, kind)
    found = step.subnets if isinstance(step, CreateLease) else [step.lease.subnet]
    assert found == [subnet(third) for third in subnets]


def test_full_network_raises_out_of_subnets():
    listing = read_listing([lease_node(third, last=9) for third in (1, 2, 3)])
    with pytest.raises(LeaseError, match=r"^out of subnets: 10\.5\.1\.0 to 10\.5\.3\.0 are taken"):
        next_step(CONFIG, listing, ME, None)


@pytest.mark.asyncio
async def test_hosts_that_start_together_get_different_subnets(store):
    """There are as many subnets as hosts, so a further host gets none."""
    config = parse('{"Network": "10.5.0.0/16", "SubnetMax": "10.5.20.0"}')
    leases = Leases(store, "/net")
    got = await asyncio.gather(
        *(
            leases.acquire(config, attributes_of(ME + number, "alloc"), None, random.Random(number))
            for number in range(20)
        )
    )
    assert {lease.subnet for lease, _ in got} == {subnet(third) for third in range(1, 21)}
    with pytest.raises(LeaseError, match="out of subnets"):
        await leases.acquire(config, attributes_of(ME + 99, "alloc"), None, random.Random(99))


@pytest.mark.asyncio
async def test_reservation_keeps_no_ttl_and_changed_lease_is_not_renewed(store):
    leases, rng = Leases(store, "/net"), random.Random(1)
    key = leases.key(subnet(2))
    await store.set(key, '{"PublicIP":"192.168.77.1"}')
    attributes = attributes_of(ME, "vxlan", MAC)
    lease, messages = await leases.acquire(CONFIG, attributes, None, rng)
    assert messages == ["Found lease (10.5.2.0/24) for current IP (192.168.77.1), reusing"]
    kept = (await store.get(key)).node
    assert (lease.ttl, kept.ttl, kept.value) == (None, None, attributes.to_json())
    await store.delete(key)
    await store.create(key, '{"PublicIP":"192.168.77.2"}', ttl=60)
    with pytest.raises(Exception, match="Compare failed"):
        await leases.write(lease, attributes)
    again, _ = await leases.acquire(CONFIG, attributes, subnet(2), rng)
    assert again.subnet != subnet(2)
    assert (await store.get(leases.key(again.subnet))).node.ttl == 86_400


@pytest.mark.asyncio
async def test_acquire_gives_up_after_ten_conflicts(store, monkeypatch):
    tried = []

    async def taken(_leases, subnet, _attributes):
        tried.append(subnet)
        raise KeyExists(105, "Key already exists")

    monkeypatch.setattr(Leases, "create", taken)
    acquiring = Leases(store, "/net").acquire(
        CONFIG, attributes_of(ME, "alloc"), None, random.Random(1)
    )
    with pytest.raises(LeaseError, match="^Max retries reached trying to acquire"):
        await acquiring
    assert len(tried) == 10


@pytest.mark.parametrize(
    ("key", "subnet"),
    [
        ("/coreos.com/network/subnets/10.5.34.0-24", "10.5.34.0/24"),
        ("10.5.34.4-30", "10.5.34.4/30"),
        ("/x/10.5.34.7-24", None),
        ("/x/10.5.34.0-33", None),
        ("/x/10.5.340.0-24", None),
        ("/x/10.5.34.0-24-old", None),
        ("/x/10.5.34.0-24/y", None),
        ("/x/notes", None),
    ],
)
def test_subnet_is_parsed_from_key_name(key, subnet):
    found = subnet_of(key)
    assert found == (IPv4Network(subnet) if subnet else None)
    if found is not None:
        assert key.endswith(key_name(found))


def test_lease_of_any_prefix_length_occupies_overlapping_subnets():
    taken = [IPv4Network(text) for text in ("10.5.2.0/23", "10.5.5.128/30", "10.5.8.0/21")]
    free = [str(subnet) for subnet in free_subnets(WIDE, taken)]
    assert free == [f"10.5.{number}.0/24" for number in (1, 4, 6, 7)]


def test_free_subnet_search_stops_after_100_results():
    config = parse('{"Network": "10.0.0.0/8", "SubnetLen": 30}')
    free = free_subnets(config, [IPv4Network("10.0.0.0/9")])
    assert len(free) == 100
    assert free[0] == IPv4Network("10.128.0.0/30")


@pytest.mark.ci
@settings(max_examples=60)
@given(
    st.lists(
        st.tuples(st.integers(0, (1 << 13) - 1), st.integers(18, 32)).map(
            lambda pair: IPv4Network(((10 << 24) + (5 << 16) + pair[0], pair[1]), strict=False)
        ),
        max_size=12,
    )
)
def test_free_subnets_are_exactly_those_without_overlap(taken):
    every = [IPv4Network(f"10.5.{number}.0/24") for number in range(1, 16)]
    expected = [one for one in every if not any(one.overlaps(other) for other in taken)]
    assert free_subnets(WIDE, taken) == expected


def lease(subnet, last):
    return Lease(IPv4Network(subnet), Attributes(IPv4Address(f"192.168.77.{last}")))


ONE, TWO, THREE = (lease(f"10.5.{number}.0/24", number) for number in (1, 2, 3))


def test_lost_lease_is_kept_for_the_hold_period():
    lost = LostLeases(10.0)
    assert lost.with_held([ONE, TWO, THREE], 0.0) == [ONE, TWO, THREE]
    assert lost.with_held([ONE, THREE], 100.0) == [ONE, THREE, TWO]
    assert lost.with_held([ONE], 105.0) == [ONE, TWO, THREE]
    assert lost.with_held([ONE], 110.0) == [ONE, THREE]
    assert lost.with_held([ONE, THREE], 114.0) == [ONE, THREE]
    assert lost.with_held([ONE], 116.0) == [ONE, THREE], "the timer restarts"


def test_lost_lease_is_dropped_when_its_host_or_subnet_has_a_new_lease():
    for instead in (lease("10.5.9.0/24", 2), lease("10.5.2.128/25", 9)):
        lost = LostLeases(10.0)
        lost.with_held([ONE, TWO], 0.0)
        assert lost.with_held([ONE], 1.0) == [ONE, TWO]
        assert lost.with_held([ONE, instead], 2.0) == [ONE, instead]


def test_lost_lease_is_dropped_immediately_without_hold_period():
    lost = LostLeases(0.0)
    lost.with_held([ONE, TWO], 0.0)
    assert lost.with_held([ONE], 0.0) == [ONE]
