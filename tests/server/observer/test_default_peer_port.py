"""With auth, a peer port that the operator has not configured gives nothing to a local user."""

from contextlib import asynccontextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from types import SimpleNamespace
from unittest import TestCase

import pytest

import kvraft
from jepsen_like.cluster.members import free_ports
from kvraft.core.auth import model
from kvraft.core.raft.message import Heartbeat
from kvraft.core.store.request import Op, Request
from kvraft.server.lifecycle import start_member
from kvraft.server.observer.server import ObserverServer
from kvraft.server.transport.handshake import STREAM_PATH, Hello, upgrade_request
from tests.server.api.protected import protect_v3
from tests.server.bootstrap.helpers import parsed
from tests.server.proxy.fakes import no_fatal, settings
from tests.server.transport.members import calling, encode
from tests.support.loops import until

PACKAGED = {
    "ETCD_LISTEN_PEER_URLS": "http://127.0.0.1:2380",
    "ETCD_INITIAL_ADVERTISE_PEER_URLS": "http://127.0.0.1:2380",
    "ETCD_INITIAL_CLUSTER": "default=http://127.0.0.1:2380",
}


@pytest.mark.parametrize(
    ("words", "environ", "is_default"),
    [
        ("", {}, True),
        ("--max-observers=1 --initial-advertise-peer-urls=http://localhost:2380", {}, True),
        ("", {"ETCD_LISTEN_PEER_URLS": ""}, True),
        ("", PACKAGED, True),
        ("--name=a", PACKAGED | {"ETCD_INITIAL_CLUSTER": "a=http://127.0.0.1:2380"}, True),
        ("--listen-peer-urls=http://localhost:2380", {}, False),
        ("--peer-addr=10.0.0.1:2380", {}, False),
        ("", {"ETCD_LISTEN_PEER_URLS": "http://127.0.0.1:2380"}, False),
        ("--listen-peer-urls=http://127.0.0.1:2380", PACKAGED, False),
        ("", PACKAGED | {"ETCD_LISTEN_PEER_URLS": "http://localhost:2380"}, False),
        ("", PACKAGED | {"ETCD_INITIAL_CLUSTER": "a=http://127.0.0.1:2380,b=http://b:1"}, False),
    ],
)
def test_only_the_operators_own_url_configures_the_port(words, environ, is_default):
    assert parsed(*words.split(), environ=environ).has_default_peer_port == is_default


@pytest.mark.asyncio
async def test_an_embedded_node_has_no_default_peer_port():
    async with kvraft.Node() as node:
        assert not node.running_member.member.has_default_peer_port


class Site:
    """A single member, whose free peer port stands in for the default."""

    def __init__(self, directory, config, port):
        self.directory, self._config = directory, config
        self.port, self.url = SimpleNamespace(number=port), f"http://127.0.0.1:{port}"

    async def start(self):
        self.server = await start_member(
            self._config, no_fatal, on_removed=list, owns_process=False
        )
        self.member = self.server.member

    async def restart(self):
        await self.server.stop()
        await self.start()
        await until(self.server.ready)

    async def write(self, *requests):
        done = []
        for request in requests:
            self.member.propose(request, done.append)
        await until(lambda: len(done) == len(requests))

    async def switch_auth(self, text, *more):
        await self.write(Request(Op.PUT_RECORD, model.SWITCH, text), *more)

    @asynccontextmanager
    async def observer(self):
        config = settings(self.directory / "observer", "--proxy=observe")
        observer = ObserverServer(config, [self.url], no_fatal)
        await observer.start()
        try:
            yield observer
        finally:
            await observer.stop()


@asynccontextmanager
async def single_member(*, is_configured=False):
    client, peer = free_ports(2)
    with TemporaryDirectory() as directory:
        config = parsed(
            f"--data-dir={directory}/member",
            f"--listen-client-urls=http://127.0.0.1:{client}",
            f"--advertise-client-urls=http://127.0.0.1:{client}",
            f"--listen-peer-urls=http://127.0.0.1:{peer}",
            f"--initial-advertise-peer-urls=http://127.0.0.1:{peer}",
        )
        if not is_configured:
            config = config._replace(given=config.given - {"listen-peer-urls"})
        site = Site(Path(directory), config, peer)
        await site.start()
        try:
            await until(site.server.ready)
            yield site
        finally:
            await site.server.stop()


SECRET = Request(Op.SET, b"/secret", b"hunter2")


def has_secret(observer):
    return b"secret" in observer.state.replica.store.root.children


@pytest.mark.ci
@pytest.mark.asyncio
@pytest.mark.parametrize("api", ["v2", "v3"])
async def test_a_new_observer_is_denied_with_the_reason(api):
    async with single_member() as site:
        await site.write(SECRET)
        if api == "v2":
            await site.switch_auth(b"true")
        else:
            protect_v3(site.member)
        # A mutant runs this test without pytest's fixtures, so it cannot use caplog.
        with TestCase().assertLogs("kvraft", "WARNING") as logged:
            async with site.observer() as observer:
                await until(lambda: observer.follower._last_warning or has_secret(observer))
                assert not has_secret(observer)
                assert "set the member's --listen-peer-urls" in observer.follower._last_warning
        assert any(one.getMessage().startswith("cannot feed an") for one in logged.records)


@pytest.mark.ci
@pytest.mark.asyncio
async def test_an_open_feed_ends_with_auth_and_resumes_without_it():
    async with single_member() as site, site.observer() as observer:
        await until(observer.ready)
        await site.switch_auth(b"true", SECRET)
        await until(lambda: observer.follower._last_warning or has_secret(observer))
        assert not has_secret(observer)
        assert not observer.ready(), "its copy does not require a password"
        await site.switch_auth(b"false")
        await until(lambda: observer.ready() and has_secret(observer))


@pytest.mark.ci
@pytest.mark.asyncio
async def test_a_configured_port_feeds_an_observer_with_auth():
    async with single_member(is_configured=True) as site:
        await site.switch_auth(b"true", SECRET)
        async with site.observer() as observer:
            await until(lambda: has_secret(observer))
            assert observer.state.replica.store.is_auth_enabled()


@pytest.mark.ci
@pytest.mark.asyncio
async def test_a_member_that_has_lost_its_peers_accepts_no_stranger():
    async with single_member() as site, calling(site.port) as early, calling(site.port) as late:
        member = site.member
        member._replica.readiness.has_been_alone = False
        hello = Hello(member.cluster_id, 7, member.member_id)
        await early.upgrade(hello=hello)
        await site.switch_auth(b"true")
        late.send(upgrade_request(STREAM_PATH, "127.0.0.1", hello))
        assert (await late.head()).startswith("HTTP/1.1 401 ")
        early.send(encode(Heartbeat(member.member_id, 7, 1000, 0, 0, 0)))
        assert await early.rest() == b""
        assert member._replica.core.term < 1000


@pytest.mark.ci
@pytest.mark.asyncio
async def test_a_member_with_auth_and_the_default_port_grows_restarts_and_shrinks(tmp_path):
    async with single_member() as site:
        (url,) = site.member.members()[0].client_urls
        async with kvraft.Client(url) as client:
            await client.auth.add_user("root", "secret")
            await client.auth.enable()
        join = url.replace("//", "//root:secret@")
        peer_url = f"http://127.0.0.1:{free_ports(1)[0]}"
        async with kvraft.Node(tmp_path, name="b", peer_url=peer_url, join=join) as node:
            await until(lambda: not node.running_member.member.is_learner)
            await site.restart()
            await site.write(SECRET)
            joiner = node.running_member.member
            await until(lambda: b"secret" in joiner.store.root.children)
            async with kvraft.Client(url, username="root", password="secret") as client:
                await client.remove_member(f"{joiner.member_id:x}")
            await until(lambda: not node.running)
        await site.restart()
        assert site.member.denies_peers()
