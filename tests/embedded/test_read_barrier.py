"""Reads of a state machine after `read_barrier` are linearizable; without it they are not."""

import asyncio
import itertools
import random

import pytest

import kvraft
from jepsen_like.check.linearizability import KEEP, Call, Precondition, search
from jepsen_like.check.result import Verdict
from kvraft.embedded.errors import BarrierTimeout, NodeStopped
from tests.core.replica.machines import Adder

pytestmark = pytest.mark.asyncio(loop_factories=["virtual"])


class Register:
    """A state machine that holds the last command."""

    value = None

    def apply(self, command, index):
        self.value = command

    def snapshot(self):
        return [self.value or b""]

    def restore(self, parts):
        self.value = b"".join(parts) or None


class History:
    """Writes and reads a register, and records the calls in the order of their events."""

    def __init__(self, barrier):
        self.barrier = barrier
        self.calls = []
        self.reads = self.failed_reads = 0
        self._clock = itertools.count()

    async def write(self, node):
        """Return whether the write was acknowledged."""
        began, ended = next(self._clock), None
        value = b"%d" % began
        try:
            async with asyncio.timeout(1):
                await node.submit(value)
            ended = next(self._clock)
        except kvraft.DidNotHappen:
            return False
        except kvraft.OutcomeUnknown, TimeoutError:
            pass
        text = f"{node.name} writes {value}"
        self.calls.append(Call(text, began, ended, Precondition.ANYTHING, None, value))
        return ended is not None

    async def read(self, node):
        began = next(self._clock)
        try:
            if self.barrier:
                await node.read_barrier(0.3)
        except BarrierTimeout:
            self.failed_reads += 1
            return
        value = node.state_machine.value
        text = f"{node.name} reads {value}"
        self.calls.append(Call(text, began, next(self._clock), Precondition.EQUAL, value, KEEP))
        self.reads += 1


async def record_under_partitions(barrier, rounds):
    """Cut off a random minority in each round, with the leader in every other one."""
    rng, history = random.Random(1), History(barrier)

    async def client(node):
        for _ in range(3):
            await asyncio.sleep(rng.random() / 20)
            await (history.write if rng.random() < 0.3 else history.read)(node)

    async with kvraft.Cluster(5, sockets=False, state_machine=Register, tick_ms=20) as cluster:
        for number in range(rounds):
            leader = await cluster.wait_leader()
            nodes = [node for node in rng.sample(cluster.nodes, 5) if node is not leader]
            nodes.insert(0 if number % 2 else 4, leader)
            minority, majority = nodes[:2], nodes[2:]
            clients = asyncio.gather(*map(client, nodes))
            await asyncio.sleep(rng.random() / 20)
            cluster.links.partition(minority, majority)
            while not await history.write(majority[0]):
                pass
            await asyncio.gather(clients, *map(history.read, nodes))
            cluster.links.heal()
            await asyncio.gather(*map(history.read, nodes))  # while the minority catches up
    return history


@pytest.mark.ci
async def test_reads_after_the_barrier_are_linearizable_under_partitions():
    history = await record_under_partitions(barrier=True, rounds=6)
    result = search(history.calls)
    assert result.verdict is Verdict.PASSED, result.explanation
    assert history.reads >= 18  # the three members of each majority
    assert history.failed_reads >= 12  # the two members of each minority


@pytest.mark.ci
async def test_reads_without_the_barrier_are_rejected_by_the_checker():
    history = await record_under_partitions(barrier=False, rounds=6)
    assert search(history.calls).verdict is Verdict.FAILED


async def test_barrier_waits_for_a_lagging_member_and_writes_nothing():
    async with kvraft.Cluster(3, sockets=False, state_machine=Adder) as cluster:
        leader, lagging, _ = cluster.nodes
        cluster.links.isolate(lagging)
        await leader.submit(b"42")
        index = leader.raft_index
        barrier = asyncio.ensure_future(lagging.read_barrier())
        await asyncio.sleep(0.05)
        assert (barrier.done(), lagging.state_machine.added) == (False, [])
        cluster.links.heal()
        await barrier
        assert (lagging.state_machine.added, lagging.raft_index) == ([42], index)


async def test_barrier_of_an_isolated_leader_times_out():
    async with kvraft.Cluster(3, sockets=False) as cluster:
        leader = cluster.leader()
        cluster.links.isolate(leader)
        with pytest.raises(TimeoutError, match=r"within 0\.02 s .* cannot reach a quorum"):
            await leader.read_barrier(0.02)
        with pytest.raises(kvraft.ReadFailed, match="knows no leader"):
            await leader.read_barrier(timeout_s=0.5)


async def test_barrier_raises_node_stopped_before_during_and_after_a_stop():
    with pytest.raises(NodeStopped):
        await kvraft.Node().read_barrier()
    async with kvraft.Cluster(3, sockets=False) as cluster:
        node = cluster["m2"]
        cluster.links.isolate(node)
        barrier = asyncio.ensure_future(node.read_barrier())
        await asyncio.sleep(0.01)
        await node.stop()
        for call in (barrier, node.read_barrier()):
            with pytest.raises(NodeStopped, match="'m2' is not running"):
                await call
