"""No request fails because it waits for a state machine's snapshot; all in virtual time."""

import asyncio

import pytest

import kvraft
from kvraft import Cluster, Node
from kvraft.server import running_member
from tests.core.replica.machines import Adder
from tests.support.loops import LoopClock, until

pytestmark = [pytest.mark.ci, pytest.mark.asyncio(loop_factories=["virtual"])]
SETTINGS = {"sockets": False, "tick_ms": 100, "election_ticks": 10}


class Slow(Adder):
    parts = 100  # 20 s; and eight in a row would outlast an election timeout

    def snapshot(self):
        copy = super().snapshot()
        for _ in range(self.parts):
            asyncio.get_running_loop().now_s += 0.2
            yield b""
        yield from copy


class Declared(Slow):
    kvraft_snapshot_is_copy = True


def now_s():
    return asyncio.get_running_loop().time()


@pytest.fixture(autouse=True)
def _virtual_timeouts(monkeypatch):
    monkeypatch.setattr(running_member, "SystemClock", LoopClock)


@pytest.mark.parametrize("at_leader", [True, False])
async def test_requests_outlast_the_wait_and_the_leader_stays(at_leader, caplog):
    async with Cluster(3, state_machine=Slow, **SETTINGS) as cluster:
        leader = cluster.leader()
        node, other, _ = sorted(cluster.nodes, key=lambda each: each.is_leader != at_leader)
        term, began_s = leader.raft_term, now_s()
        backup = node.running_member.member.begin_backup()
        assert await other.submit(b"1") == 1
        async with node.client(timeout_s=60) as client:
            results = await asyncio.gather(
                node.submit(b"2"),
                node.set("/direct", "1"),
                client.set("/http", "1"),
                node.read_barrier(),
                node.get("/", quorum=True),
            )
        assert results[0] == 3
        assert now_s() - began_s >= 20
        assert {(each.leader_id, each.raft_term) for each in cluster.nodes} == {(leader.id, term)}
        assert caplog.text.count("set kvraft_snapshot_is_copy = True") == 1
        backup.close()


async def test_commands_do_not_wait_for_a_declared_copy(caplog):
    async with Node(state_machine=Declared) as node:
        backup, began_s = node.running_member.member.begin_backup(), now_s()
        assert await node.submit(b"1") == 1
        assert now_s() - began_s < 1
        assert "snapshot()" not in caplog.text
        backup.close()


async def test_requests_time_out_without_a_quorum_even_during_the_wait():
    async with Cluster(3, state_machine=Slow, **SETTINGS) as cluster:
        node = cluster.leader()
        backup, wait = node.running_member.member.begin_backup(), node.running_member.replica
        await next(each for each in cluster.nodes if each is not node).submit(b"1")
        await until(wait.is_waiting_for_machine)
        cluster.links.isolate(node)
        errors = await asyncio.gather(
            node.submit(b"2"), node.read_barrier(), return_exceptions=True
        )
        assert isinstance(errors[0], kvraft.OutcomeUnknown)
        assert isinstance(errors[1], TimeoutError)
        assert wait.is_waiting_for_machine()
        backup.close()


async def test_write_outlasts_a_wait_while_the_member_catches_up_after_its_start():
    async with Cluster(3, state_machine=Slow, **SETTINGS) as cluster:
        node = next(each for each in cluster.nodes if not each.is_leader)
        await node.stop()
        await cluster.leader().submit(b"1")
        await node.start()
        backup, began_s = node.running_member.member.begin_backup(), now_s()
        assert (await node.set("/key", "1")).value == "1"
        assert now_s() - began_s >= 20
        backup.close()
