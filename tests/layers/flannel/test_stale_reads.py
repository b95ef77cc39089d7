"""flannel acts on the current configuration and leases, even if local reads lag."""

import asyncio

import pytest

from jepsen_like.sim.layers.fakes import FakeKernel
from kvraft.layers.flannel import iptables
from tests.client.lagging import LaggingKeys
from tests.layers.flannel.hosts import SUBNETS, make_settings, running

pytestmark = pytest.mark.asyncio(loop_factories=["virtual"])

CONFIG = "/coreos.com/network/config"
HOST_GW = '{"Network": "10.5.0.0/16", "Backend": {"Type": "host-gw"}}'


@pytest.fixture(autouse=True)
def _no_iptables(monkeypatch):
    monkeypatch.setattr(iptables, "_PROGRAM", "no-iptables")


@pytest.fixture
def store():
    keys = LaggingKeys()
    keys.put("set", CONFIG, HOST_GW, None)
    keys.catch_up()
    return keys


async def test_host_joins_the_current_network(store, tmp_path):
    await store.set(CONFIG, HOST_GW.replace("10.5.", "10.6."))
    async with running(store, FakeKernel(), make_settings(tmp_path)):
        assert "FLANNEL_NETWORK=10.6.0.0/16" in (tmp_path / "1.env").read_text()


async def test_host_uses_its_new_reservation(store, tmp_path):
    reservation = f"{SUBNETS}/10.5.7.0-24"
    await store.set(reservation, '{"PublicIP":"192.168.77.1"}')
    async with running(store, FakeKernel(), make_settings(tmp_path)):
        assert store.keys(SUBNETS) == [reservation]


async def test_daemon_stops_when_its_lease_is_revoked(store, tmp_path, caplog):
    async with running(store, FakeKernel(), make_settings(tmp_path)) as daemon:
        store.catch_up()
        await store.delete(*store.keys(SUBNETS))
        await asyncio.wait_for(daemon, 60)
    assert "Lease has been revoked" in caplog.text
