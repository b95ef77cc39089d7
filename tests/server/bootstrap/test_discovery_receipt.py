"""A member resumes an interrupted discovery, but no ID is ever used by two members."""

import asyncio
import itertools
from contextlib import suppress

import pytest
import pytest_asyncio

import kvraft
from jepsen_like.cluster.members import free_ports
from jepsen_like.sim.disk import PowerCut
from kvraft.core import ids
from kvraft.lib.program.process import StartRefused
from kvraft.server.bootstrap.discovery_client import DiscoveryClient
from kvraft.server.bootstrap.discovery_errors import ClusterFull
from kvraft.server.bootstrap.initial_state import open_member
from tests.core.storage.fakedisk import FakeDisk
from tests.server.bootstrap.helpers import no_context, parsed, shown
from tests.server.discovery.world import World
from tests.support.loops import until
from tests.support.scripted import Scripted, by_path, http_response, responds, sends

pytestmark = pytest.mark.asyncio

OWN_URL = "http://127.0.0.1:1"
RECEIPT = "/data/discovery-receipt"


class Bootstrap:
    """One member of two. The power can fail at each disk call, and around each request."""

    def __init__(self, world, peer):
        self.world, self.peer = world, peer

    async def reset(self):
        self.token = await self.world.new(2)
        self.url = self.world.url + self.token
        self.own_id = ids.member_id([OWN_URL], self.url)
        self.key = f"{self.token}/{self.own_id:x}"
        self.disk, self.requests = FakeDisk(), []

    def register_peer(self):
        self.world.put(f"{self.token}/b", f"b={self.peer.url}")

    async def send(self, exchange, client, method, url, *more):
        self.disk.device.call()
        if "recursive=true&wait=true" in url:
            self.on_wait()
        response = await exchange(client, method, url, *more)
        self.requests.append(method)
        self.disk.device.call()
        return response

    async def start(self, *flags, on_wait=None):
        self.on_wait = on_wait or self.register_peer
        own = ("--name=a", "--data-dir=/data", f"--initial-advertise-peer-urls={OWN_URL}")
        settings = parsed(*own, "--discovery", self.url, *flags)
        return (await open_member(settings, no_context, self.disk)).recovered.identity

    def reboot(self, mode="nothing"):
        self.disk.device.power_cut(mode)
        self.disk = FakeDisk(self.disk.device)

    async def interrupt_the_wait(self):
        def cut():
            raise PowerCut

        with pytest.raises(PowerCut):
            await self.start(on_wait=cut)
        self.reboot()

    async def assert_refused(self, *flags, reason="has previously registered"):
        with pytest.raises(StartRefused) as caught:
            await self.start(*flags)
        assert reason in shown(caught.value)[0]


@pytest_asyncio.fixture
async def boot(monkeypatch):
    async with World() as world, Scripted(responds(503)) as peer:
        made, exchange = Bootstrap(world, peer), DiscoveryClient._exchange
        monkeypatch.setattr(DiscoveryClient, "_exchange", lambda *args: made.send(exchange, *args))
        await made.reset()
        yield made


@pytest.mark.ci
@pytest.mark.parametrize("mode", ["nothing", "everything", "torn"])
async def test_bootstrap_is_interrupted_at_every_step(boot, mode):
    refused = []
    for step in itertools.count(1):
        await boot.reset()
        boot.disk.device.cut_after_calls = step
        with suppress(PowerCut):
            await boot.start()
            break
        boot.reboot(mode)
        # The receipt is written between the registration and the next request.
        if boot.requests[-1:] == ["PUT"] and not boot.disk.exists(RECEIPT):
            refused.append(step)
            await boot.assert_refused()
            boot.world.delete(boot.key)
        members = [boot.own_id, ids.member_id([boot.peer.url], boot.url)]
        assert await boot.start() == (boot.own_id, ids.cluster_id(members)), step

        # The member has run, so it must not start without its data, although no peer objects.
        boot.disk.device.lose_directory("/data/member")
        boot.reboot()
        for _ in range(2):
            await boot.assert_refused()
    # These steps are the response, and the receipt's creation, write, sync, rename and second sync.
    assert 0 < refused[-1] - refused[0] < 6
    assert boot.requests == ["GET", "GET", "PUT", "GET", "GET", "GET", "GET"]


async def test_uninterrupted_bootstrap_queries_no_peer_and_leaves_no_receipt(boot):
    await boot.start()
    assert (boot.peer.connections, boot.disk.names("/data")) == (0, [])


async def test_member_resumes_repeatedly_and_after_the_token_has_filled(boot):
    for _ in range(2):
        await boot.interrupt_the_wait()
    assert boot.disk.contents(RECEIPT) == b"version=1 member=%x index=5\n" % boot.own_id
    boot.register_peer()
    await boot.start()
    assert boot.requests.count("PUT") == 1


async def test_receipt_covers_only_the_same_registration(boot):
    await boot.interrupt_the_wait()
    await boot.assert_refused("--name=renamed")
    boot.world.delete(boot.key)
    boot.world.put(boot.key, f"a={OWN_URL}")
    await boot.assert_refused()
    boot.world.delete(boot.key)
    await boot.start()


async def test_copy_of_a_receipt_is_void_once_a_peer_has_seen_the_member(boot):
    await boot.interrupt_the_wait()
    members = [{"id": boot.own_id, "peerURLs": [OWN_URL], "clientURLs": [OWN_URL]}]
    documents = {
        "/members": http_response(200, members, X_Etcd_Cluster_Id="c1"),
        "/version": http_response(200, {}),
    }
    boot.peer.act = sends(by_path(documents))
    await boot.assert_refused(reason="has already been bootstrapped")
    boot.peer.act = responds(503)
    await boot.assert_refused()


async def test_surplus_member_keeps_no_receipt(boot):
    await boot.interrupt_the_wait()
    boot.world.delete(boot.key)
    for name in "bc":
        boot.world.put(f"{boot.token}/{name}", f"{name}={boot.peer.url}")
    with pytest.raises(ClusterFull):
        await boot.start()
    assert boot.disk.names("/data") == []


async def test_disk_that_is_full_during_the_registration_does_not_spoil_the_token(boot):
    def free_space():
        boot.disk.capacity = None
        boot.register_peer()

    boot.disk.capacity = 0
    assert (await boot.start(on_wait=free_space)).member_id == boot.own_id


@pytest.mark.ci
async def test_embedded_node_resumes_and_never_runs_beside_its_receipt(tmp_path):
    async with World() as world:
        url = world.url + await world.new(2)
        a, b = (
            kvraft.Node(
                tmp_path / name, name=name, peer_url=f"http://127.0.0.1:{port}", discovery=url
            )
            for name, port in zip("ab", free_ports(2), strict=True)
        )
        receipt = tmp_path / "a" / "discovery-receipt"
        waiting = asyncio.create_task(a.start())
        await until(receipt.exists)
        waiting.cancel()
        await asyncio.wait([waiting])
        content = receipt.read_bytes()
        try:
            await asyncio.gather(a.start(), b.start())
            await a.wait_ready()
        finally:
            await asyncio.gather(a.stop(), b.stop())

        # A crash just after the creation of the log leaves this state.
        receipt.write_bytes(content)
        async with a:
            assert not receipt.exists()
