"""A member that starts empty before its peers loses no write, and its peers say why they wait."""

import json
import shutil
from contextlib import AsyncExitStack, suppress

import aiohttp
import pytest
import pytest_asyncio

import kvraft
from jepsen_like.cluster.members import free_ports, release_ports
from kvraft.core import ids
from kvraft.core.replica.outcomes import ChangeKind, MemberChange, MemberInfo
from kvraft.server.bootstrap.rendezvous import Proposal, _chosen_ids
from kvraft.server.bootstrap.running_cluster import RemoteCluster
from tests.support.loops import TIMEOUT_S, until

WARNING = "(b) has returned without its data"


class Trio:
    def __init__(self, directory, running):
        self.directory, self.running = directory, running
        self.ports = free_ports(6)
        urls = [f"http://127.0.0.1:{port}" for port in self.ports]
        self.peer_urls = dict(zip("abc", urls[:3], strict=True))
        self.client_urls = dict(zip("abc", urls[3:], strict=True))

    async def start(self, name, **options):
        node = kvraft.Node(
            self.directory / name,
            name=name,
            peer_url=self.peer_urls[name],
            client_url=self.client_urls[name],
            initial_cluster=self.peer_urls,
            heartbeat_interval=20,
            election_timeout=500,
            **options,
        )
        self.running.push_async_callback(node.kill)
        await node.start()
        return node

    async def health(self, name, query=""):
        url = f"{self.client_urls[name]}/health{query}"
        async with aiohttp.ClientSession() as session, session.get(url) as response:
            return json.loads(await response.read())

    async def lose_a_disk(self):
        """Only `a` keeps a write that `b` has acknowledged. Returns `b` and `c`, which wait."""
        a, b, c = [await self.start(name) for name in "abc"]
        await until(lambda: len(c.running_member.replica.core.started) == 3)
        # A write saves the commit index of the entries before it.
        await write(c, "/before")
        await c.kill()
        await write(a, "/order")
        await self.running.aclose()
        shutil.rmtree(self.directory / "b")
        b, c = await self.start("b"), await self.start("c")
        await until(c.running_member.replica.core.emptied_voters)
        assert b.running_member.replica.core.leader == c.running_member.replica.core.leader == 0
        return b, c


async def write(node, key):
    while True:
        with suppress(kvraft.DidNotHappen, kvraft.OutcomeUnknown):
            return await node.set(key, "value")


@pytest_asyncio.fixture
async def trio(tmp_path):
    async with AsyncExitStack() as running:
        made = Trio(tmp_path, running)
        yield made
    release_ports(made.ports)


@pytest.mark.asyncio
@pytest.mark.ci
async def test_intact_member_names_the_cause_and_waits_for_the_third(trio, caplog):
    _, c = await trio.lose_a_disk()
    await until(lambda: WARNING in caplog.text)
    health = await trio.health("c")
    assert health["health"] == "false"
    for text in health["reason"], caplog.text:
        assert WARNING in text
        assert text.index("its own disk") < text.index("start the missing members")
        assert "kvraft force-new-cluster" in text
    assert caplog.text.count(WARNING) == 1
    # A restart would not help, so a liveness probe must pass.
    assert await trio.health("c", "?serializable=true") == {"health": "true"}

    await trio.start("a")
    await write(c, "/after")
    assert (await c.get("/order")).value == "value"
    assert "reason" not in await trio.health("c")


@pytest.mark.asyncio
@pytest.mark.ci
async def test_emptied_member_serves_no_keys_while_it_waits(trio):
    b, _ = await trio.lose_a_disk()
    await until(lambda: b.running_member.member.rejection_reason)
    assert "this member has no data" in (await trio.health("b"))["reason"]
    assert await trio.health("b", "?serializable=true") == {"health": "true"}
    async with aiohttp.ClientSession() as session:
        for path in "keys/before", "members":
            with pytest.raises(aiohttp.ClientConnectionError):
                await session.get(f"{trio.client_urls['b']}/v2/{path}")

    await trio.start("a")
    await write(b, "/after")
    async with kvraft.Client(trio.client_urls["b"]) as client:
        assert (await client.get("/order")).value == "value"


@pytest.mark.asyncio
@pytest.mark.ci
async def test_forcing_a_member_without_data_warns(trio, caplog):
    await (await trio.start("b")).stop()
    await trio.start("b", force_new_cluster=True)
    assert "this member has no data" in caplog.text


@pytest.mark.asyncio
@pytest.mark.ci
async def test_intact_member_can_be_forced_beside_the_emptied_one(trio, caplog):
    _, c = await trio.lose_a_disk()
    await c.stop()
    c = await trio.start("c", force_new_cluster=True)
    await c.wait_ready(TIMEOUT_S)
    await write(c, "/after")
    assert (await c.get("/before")).value == "value"
    assert "force that one" not in caplog.text


@pytest.mark.asyncio
@pytest.mark.ci
async def test_new_cluster_reports_no_emptied_member(trio, caplog):
    a, _ = await trio.start("a"), await trio.start("c")
    await write(a, "/before")
    await write(await trio.start("b"), "/after")
    assert "without its data" not in caplog.text


@pytest.mark.asyncio
@pytest.mark.ci
async def test_in_memory_node_that_returns_empty_completes_no_quorum(trio):
    async def start(name):
        node = kvraft.Node(name=name, peer_url=trio.peer_urls[name], initial_cluster=trio.peer_urls)
        trio.running.push_async_callback(node.kill)
        await node.start()
        return node

    a, b, c = [await start(name) for name in "abc"]
    await until(lambda: len(c.running_member.replica.core.started) == 3)
    await write(c, "/before")
    for node in a, b, c:
        await node.kill()
    # Only the same object keeps its data.
    b = await start("b")
    await c.start()
    core = c.running_member.replica.core
    await until(lambda: core.leader or core.emptied_voters())
    assert (core.leader, core.emptied_voters()) == (0, {b.running_member.member.member_id})
    await a.start()
    await write(b, "/after")
    assert (await b.get("/before")).value == "value"


def test_proposed_id_is_not_used_once_a_peer_has_removed_it():
    members = [MemberInfo(number, name, (), ()) for number, name in enumerate("abc", 1)]
    cluster_id = ids.cluster_id(member.id for member in members)
    own = Proposal("c", 0, 3, [])
    lagging = RemoteCluster(cluster_id, tuple(members), "2.3.0")
    current = lagging._replace(members=tuple(members[:2]))
    assert _chosen_ids({"a": lagging, "b": lagging, "c": own}, own) == {"a": 1, "b": 2, "c": 3}
    assert _chosen_ids({"a": lagging, "b": current, "c": own}, own) == {}


@pytest.mark.asyncio
@pytest.mark.ci
async def test_emptied_founder_serves_no_keys_once_a_peer_of_its_grown_cluster_calls(trio):
    peer_urls = trio.peer_urls
    trio.peer_urls = {"a": peer_urls["a"]}
    a = await trio.start("a")
    await write(a, "/order")
    for name in "bc":
        await a.change_members(MemberChange(ChangeKind.ADD, 0, (peer_urls[name],)))
        trio.peer_urls = trio.peer_urls | {name: peer_urls[name]}
        await (await trio.start(name, initial_cluster_state="existing")).wait_ready()
    await write(a, "/grown")
    await trio.running.aclose()

    shutil.rmtree(trio.directory / "a")
    trio.peer_urls = {"a": peer_urls["a"]}
    a = await trio.start("a")
    await write(a, "/second-history")
    trio.peer_urls = peer_urls
    b, _ = await trio.start("b"), await trio.start("c")
    await until(lambda: "history mismatch" in a.running_member.member.rejection_reason)
    assert not a.running_member.member.accepting()
    await write(b, "/after")
    assert (await b.get("/order", quorum=True)).value == "value"
    assert a.running_member.replica.store.root.children.keys() == {b"second-history"}
