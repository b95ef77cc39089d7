"""Another cluster runs at the addresses of a dead member."""

import asyncio
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
import pytest_asyncio

import kvraft
from jepsen_like.cluster.members import free_ports
from kvraft.server.bootstrap import proxy_state
from kvraft.server.observer.server import ObserverServer
from tests.server.proxy.fakes import no_fatal, settings
from tests.support.loops import TIMEOUT_S, until

pytestmark = [pytest.mark.asyncio, pytest.mark.ci, pytest.mark.unix]


def free_urls(count):
    return [f"http://127.0.0.1:{port}" for port in free_ports(count)]


class SortedObserver(ObserverServer):
    """Tries its sources in sorted order, so that a test can put a foreign one first."""

    def _sources(self):
        return sorted(super()._sources())


class Site:
    def __init__(self, directory, running):
        self.directory, self.running = directory, running

    async def start(self, *nodes):
        for node in nodes:
            self.running.push_async_callback(node.kill)
            await node.start()
        for node in nodes:
            await node.wait_ready(TIMEOUT_S)
        return nodes

    async def cluster(self):
        peers = dict(zip("abc", sorted(free_urls(3)), strict=True))
        nodes = [
            kvraft.Node(
                name=name,
                peer_url=peers[name],
                client_url=url,
                initial_cluster=peers,
                max_observers=8,
            )
            for name, url in zip(peers, free_urls(3), strict=True)
        ]
        return await self.start(*nodes)

    async def take_addresses(self, node):
        await node.stop()
        foreign = kvraft.Node(peer_url=node.peer_url, client_url=node.client_url, max_observers=8)
        await self.start(foreign)
        return foreign

    async def observe(self, *nodes, refresh_ms=100):
        observer = await self.start_observer(*nodes, refresh_ms=refresh_ms)
        await until(observer.state.is_healthy)
        return observer

    async def start_observer(self, *nodes, refresh_ms=100):
        config = settings(
            self.directory, "--proxy=observe", f"--proxy-refresh-interval={refresh_ms}"
        )
        observer = SortedObserver(config, [node.peer_url for node in nodes], no_fatal)
        await observer.start()
        self.running.push_async_callback(observer.stop)
        return observer


@pytest_asyncio.fixture
async def site(tmp_path, monkeypatch):
    # A busy machine must neither time out a probe, nor make the observer unhealthy.
    for name in (
        "proxy.main.PROBE_TIMEOUT_S",
        "proxy.main.FIRST_REFRESH_S",
        "observer.server.PROBE_TIMEOUT_S",
        "observer.replica.SOURCE_SILENCE_S",
    ):
        monkeypatch.setattr(f"kvraft.server.{name}", TIMEOUT_S)
    async with AsyncExitStack() as running:
        yield Site(tmp_path, running)


async def forwards_to(observer, *nodes):
    await until(lambda: {*observer._director.available()} == {node.client_url for node in nodes})


@pytest.mark.parametrize("listed", [2, 3])
async def test_empty_observer_follows_the_cluster_of_most_peers(site, listed):
    a, b, c = nodes = await site.cluster()
    await site.take_addresses(a)
    observer = await site.observe(*nodes[:listed])
    assert observer.follower.cluster_id == b.running_member.member.cluster_id
    await forwards_to(observer, b, c)


async def test_empty_observer_follows_a_restored_member_beside_a_leftover_one(site):
    a, b, c = await site.cluster()
    restored = await site.take_addresses(a)
    await b.kill()
    observer = await site.observe(a, b, c)
    assert observer.follower.cluster_id == restored.running_member.member.cluster_id
    await forwards_to(observer, restored)
    await until(lambda: proxy_state.load(str(site.directory)) == ((a.peer_url,), id_of(restored)))


def id_of(node):
    return node.running_member.member.cluster_id_hex.decode()


async def test_restarted_observer_ignores_another_cluster_during_an_outage():
    async with AsyncExitStack() as running:
        site = Site(Path(running.enter_context(TemporaryDirectory())), running)
        a, b, c = await site.cluster()
        own = ((a.peer_url, b.peer_url, c.peer_url), id_of(a))
        first = await site.observe(a, b, c)
        await until(first._known_members)
        await first._refresh(first._upstream)
        await first.stop()
        await b.kill()
        await c.kill()
        await site.take_addresses(a)
        observer = await site.start_observer(a, b, c)
        await until(lambda: observer.follower._last_warning or observer.ready())
        assert not observer.follower.cluster_id
        assert proxy_state.load(str(site.directory)) == own


async def test_restarted_observer_follows_a_restore_of_most_members(site):
    nodes = await site.cluster()
    proxy_state.prepare(str(site.directory))
    urls = (nodes[0].peer_url, nodes[1].peer_url, *free_urls(1))
    proxy_state.save(str(site.directory), proxy_state.SavedCluster(urls, "1"))
    observer = await site.observe(*nodes[:2])
    await forwards_to(observer, *nodes)
    await until(lambda: proxy_state.load(str(site.directory)).cluster_id == id_of(nodes[0]))


async def test_healthy_observer_skips_an_endpoint_while_another_cluster_has_it(site):
    a, b, c = await site.cluster()
    observer = await site.observe(a, b, c)
    await forwards_to(observer, a, b, c)
    foreign = await site.take_addresses(c)
    await forwards_to(observer, a, b)
    await foreign.stop()
    await observer._refresh(observer._upstream)
    assert c.client_url not in observer._director.available()
    await c.start()
    await forwards_to(observer, a, b, c)


async def test_refresh_of_a_healthy_observer_opens_no_connection_to_a_peer_port(site):
    (port,) = free_ports(1)
    connections = []

    async def copy(reader, writer):
        with suppress(ConnectionError):
            while data := await reader.read(1 << 16):
                writer.write(data)
        writer.close()

    async def relay(reader, writer):
        connections.append(asyncio.current_task())
        from_member, to_member = await asyncio.open_connection("127.0.0.1", port)
        await asyncio.gather(copy(reader, to_member), copy(from_member, writer))

    counter = await asyncio.start_server(relay, "127.0.0.1")
    site.running.callback(counter.close)
    site.running.push_async_callback(lambda: asyncio.gather(*connections))
    node = kvraft.Node(
        peer_url=f"http://127.0.0.1:{counter.sockets[0].getsockname()[1]}",
        listen_peer_urls=f"http://127.0.0.1:{port}",
        client_url="http://127.0.0.1:0",
        max_observers=1,
    )
    await site.start(node)
    await until(lambda: node.running_member.member.members()[0].client_urls)
    observer = await site.observe(node, refresh_ms=3_600_000)
    # On a busy machine, the feed could reconnect.
    await observer._stop_following()
    before = len(connections)
    # A new pool has no idle connection that could hide a request.
    await observer._refresh(observer._create_pool())
    assert len(connections) == before > 0
    await forwards_to(observer, node)
