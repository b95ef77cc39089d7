"""The senders that `KernelSync` derives from the leases."""

import json
import random
from ipaddress import IPv4Address, IPv4Network

import pytest

from jepsen_like.sim.layers.fakes import FakeKernel
from kvraft.layers.flannel import network_config
from kvraft.layers.flannel.kernel_sync import KernelSync
from kvraft.layers.flannel.leases import Attributes, Lease
from tests.layers.flannel.hosts import interface

NETWORK = "10.5.0.0/16"


def lease(number, host, kind):
    attributes = Attributes(IPv4Address(host), kind, f"02:00:00:00:00:0{number}")
    return Lease(IPv4Network(f"10.5.{number}.0/24"), attributes, 86_000)


@pytest.mark.asyncio
@pytest.mark.parametrize(
    ("backend", "expected"),
    [
        ({"Type": "vxlan"}, [NETWORK]),
        ({"Type": "vxlan", "DirectRouting": True}, [NETWORK, "192.168.77.2/32"]),
        ({"Type": "host-gw"}, [NETWORK, "192.168.77.2/32", "192.168.78.3/32"]),
        ({"Type": "alloc"}, []),
    ],
)
async def test_senders_are_the_network_and_the_hosts_that_use_no_tunnel(backend, expected):
    config = network_config.parse(json.dumps({"Network": NETWORK, "Backend": backend}))
    eth0 = interface("eth0", "192.168.77.1/24")
    [address] = eth0.addresses
    hosts = enumerate(("192.168.77.1", "192.168.77.2", "192.168.78.3"), 1)
    own, *others = (lease(number, host, backend["Type"]) for number, host in hosts)
    sync = KernelSync(FakeKernel(), config, eth0, address, address.ip, None)
    await sync.prepare(random.Random(1))
    await sync.start(own.subnet)
    assert sync.senders == []
    await sync.apply([own, *others])
    assert sorted(map(str, sync.senders)) == expected
    assert sync.hosts_changed.is_set() == (len(expected) > 1)
    sync.hosts_changed.clear()
    await sync.apply([*reversed(others), own])
    assert not sync.hosts_changed.is_set()
    await sync.apply([own])
    assert list(map(str, sync.senders)) == expected[:1]
