"""Mistakes in the use of a node or cluster are reported, with their fix."""

import asyncio

import pytest

import kvraft

pytestmark = pytest.mark.asyncio


class Counter:
    total = 0

    def apply(self, command, index):
        self.total += 1
        return self.total


async def on_another_loop(coroutine):
    return await asyncio.to_thread(asyncio.run, asyncio.wait_for(coroutine, 20))


CALLS = {
    "submit": lambda node: node.submit(b"x"),
    "set": lambda node: node.set("/a", "new"),
    "quorum read": lambda node: node.get("/a", quorum=True),
    "read_barrier": lambda node: node.read_barrier(),
    "wait": lambda node: node.wait("/a"),
    "lock": lambda node: node.lock("a").acquire(),
}


@pytest.mark.parametrize("call", CALLS)
async def test_call_from_another_event_loop_is_rejected_before_it_writes(call):
    async with kvraft.Node(state_machine=Counter) as node:
        await node.set("/a", "old")
        with pytest.raises(RuntimeError, match="belongs to the event loop .* SyncNode"):
            await on_another_loop(CALLS[call](node))
        assert await node.submit(b"x") == 1
        # A local read does not wait for the member, so any loop may make it.
        assert (await on_another_loop(node.get("/a"))).value == "old"


async def test_leave_from_another_event_loop_is_rejected():
    async with kvraft.Cluster(2) as cluster:
        with pytest.raises(RuntimeError, match="belongs to the event loop"):
            await on_another_loop(cluster.nodes[0].leave())


async def test_health_can_be_checked_from_another_event_loop(monkeypatch):
    async with kvraft.Cluster(2) as cluster:
        node, other = cluster.nodes
        # A check fails if a busy machine delays it by a second.
        while not await on_another_loop(node.health()):
            pass
        await other.kill()
        monkeypatch.setattr("kvraft.embedded.node.HEALTH_TIMEOUT_MS", 10)
        assert await on_another_loop(node.health()) is False


async def test_stopped_node_can_start_on_another_event_loop():
    node = kvraft.Node(state_machine=Counter)

    async def count():
        async with node:
            return await node.submit(b"x")

    assert [await count(), await on_another_loop(count())] == [1, 2]


async def test_cluster_warns_if_members_share_a_state_machine():
    with pytest.warns(UserWarning, match="state_machine=Counter$") as caught:
        kvraft.Cluster(3, state_machine=Counter())
    assert caught[0].filename == __file__

    async with kvraft.Cluster(1, state_machine=Counter()) as cluster:
        with pytest.warns(UserWarning, match="share this instance"):
            await cluster.add()
