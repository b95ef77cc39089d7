"""A node joins a running cluster with `join=`, and leaves it with `leave`."""

import asyncio
from contextlib import asynccontextmanager

import pytest

import kvraft
from jepsen_like.cluster.members import call, free_ports, wait_until
from kvraft import Cluster, Node
from kvraft.embedded.errors import NodeRemoved, NodeStopped, StartFailed
from kvraft.lib.limits import REVISION_BUMP
from kvraft.server.bootstrap import admission, initial_state, limits, replica_builder
from kvraft.server.running_member import RunningMember
from kvraft.tools.admin.force_command import force_new_cluster
from tests.core.replica.machines import Adder
from tests.server.transport.authority import Authority, mutual_tls
from tests.support.loops import TIMEOUT_S, until
from tests.support.sockets import ANY, descriptors

virtual = pytest.mark.asyncio(loop_factories=["virtual"])
# Short heartbeats for fast tests, and a long election timeout for busy machines.
TIMING = {"heartbeat_interval": 20, "election_timeout": "20s"}


@asynccontextmanager
async def founder(**options):
    node = Node(**{"name": "a", "client_url": ANY, "peer_url": ANY, **TIMING, **options})
    await node.start()
    try:
        yield node
    finally:
        await node.kill()  # `stop` would offer the leadership to members that have stopped


def wait_patiently_for_withdrawal(monkeypatch):
    monkeypatch.setattr(admission, "WITHDRAWAL_TIMEOUT_S", TIMEOUT_S)
    monkeypatch.setattr(limits, "BOOTSTRAP_PROBE_S", TIMEOUT_S)


async def names(node):
    await node.read_barrier()
    return sorted(member.name for member in await node.members())


async def wait_for_vote(node):
    await until(lambda: not node.running_member.member.is_learner)


@pytest.mark.ci
@pytest.mark.asyncio
async def test_node_joins_with_tls_and_auth_and_receives_the_snapshot(tmp_path, monkeypatch):
    monkeypatch.setattr(replica_builder, "SNAPSHOT_KEEP_ENTRIES", 0)
    restored = []

    class Recording(Adder):
        def restore(self, parts):
            super().restore(parts)
            restored.append(len(self.added))

    authority, secure = Authority(tmp_path), "https://127.0.0.1:0"
    options = {**mutual_tls(authority), "state_machine": Recording, "snapshot_count": 10}
    (tmp_path / "password").write_text("secret\n")
    async with founder(client_url=secure, peer_url=secure, **options) as first:
        async with first.client(timeout_s=TIMEOUT_S) as client:
            await client.auth.add_user("root", "secret")
            await client.auth.enable()
        while first.running_member.replica.core.log.first <= 20:
            total = await first.submit(b"1")
        options |= {"name": "b", "join": first.client_url, **TIMING}
        options["peer_url"] = f"https://127.0.0.1:{free_ports(1)[0]}"
        with pytest.raises(StartFailed, match="root password with join_password_file"):
            await Node(tmp_path / "b", **options).start()
        assert not (tmp_path / "b").exists()
        ids = set()
        for _ in range(2):  # the second start is a restart with the same arguments
            node = Node(tmp_path / "b", join_password_file=tmp_path / "password", **options)
            async with node:
                await node.read_barrier()
                assert sum(node.state_machine.added) == total
                await wait_for_vote(node)
                ids.add(node.id)
                assert await names(first) == ["a", "b"]
        assert len(ids) == 1
        assert restored[0] > 0


@pytest.mark.ci
@pytest.mark.asyncio
async def test_joined_node_is_ready_only_once_it_votes():
    # The leader promotes at a heartbeat, so this leaves time to observe the learner.
    async with founder(heartbeat_interval=300) as first:
        options = {"name": "b", "peer_url": ANY, "join": first.client_url, **TIMING}
        async with Node(**options) as second:
            await second.wait_ready(TIMEOUT_S)
            assert not second.running_member.member.is_learner


@pytest.mark.ci
@pytest.mark.asyncio
async def test_new_member_succeeds_on_no_route_before_it_votes():
    # The leader promotes at a heartbeat, so this leaves time to observe the learner.
    async with founder(heartbeat_interval=300, enable_v3=True) as first:
        options = {"name": "b", "client_url": ANY, "peer_url": ANY, "enable_v3": True, **TIMING}
        async with Node(join=first.client_url, **options) as second:

            def votes_at_first_success(route):
                method, path = route.split()
                wait_until(route, lambda: call(second.client_url, method, path).status == 200)
                return not second.running_member.member.is_learner

            routes = ["GET /health", "GET /readyz", "GET /v2/keys/", "POST /v3/maintenance/status"]
            probes = [asyncio.to_thread(votes_at_first_success, route) for route in routes]
            assert await asyncio.gather(*probes) == [True] * len(routes)


@pytest.mark.ci
@pytest.mark.asyncio
async def test_running_node_without_client_url_is_not_replaced_by_its_namesake():
    async with founder() as first:
        options = {"name": "b", "peer_url": ANY, "join": [first.client_url], **TIMING}
        async with Node(**options) as second:
            await wait_for_vote(second)
            async with second.watch("/_kvraft-joining-62", after_index=0) as reservation:
                assert (await anext(reservation)).action == "create"
                assert (await anext(reservation)).action == "compareAndDelete"
            with pytest.raises(StartFailed, match="still running; stop it, or choose another name"):
                await Node(**options).start()
            assert second.id in {member.id for member in await first.members()}


@pytest.mark.ci
@pytest.mark.asyncio
@pytest.mark.parametrize("on_disk", [False, True])
@pytest.mark.parametrize(
    ("owner", "step"),
    [(admission, "_reserve_name"), (admission, "admit"), (RunningMember, "start")],
)
async def test_cancelled_join_leaves_nothing_behind(tmp_path, monkeypatch, on_disk, owner, step):
    wait_patiently_for_withdrawal(monkeypatch)
    original = getattr(owner, step)

    async def cancelled_after(*arguments):
        if owner is not RunningMember:  # once that runs, the leader may promote the member
            await original(*arguments)
        raise asyncio.CancelledError

    async with founder() as first:
        await first.wait_ready(TIMEOUT_S)
        before = descriptors(), asyncio.all_tasks()
        data_dir = tmp_path / "b" if on_disk else None
        node = Node(data_dir, name="b", peer_url=ANY, join=first.client_url, **TIMING)
        with monkeypatch.context() as patch:
            patch.setattr(owner, step, cancelled_after)
            with pytest.raises(asyncio.CancelledError):
                await node.start()
        assert await names(first) == ["a"]
        assert not list(tmp_path.iterdir())
        with pytest.raises(kvraft.KeyNotFound):
            await first.get("/_kvraft-joining-62")
        await until(lambda: descriptors() <= before[0] and asyncio.all_tasks() <= before[1])
        async with node:
            await wait_for_vote(node)
            await until(lambda: all(m.name for m in first.running_member.member.members()))
            assert await names(first) == ["a", "b"]


@pytest.mark.ci
@pytest.mark.asyncio
async def test_cancelled_join_does_not_wait_for_an_unreachable_cluster(tmp_path, monkeypatch):
    connections = []

    @asynccontextmanager
    async def connect(*arguments):
        connections.append(arguments)
        raise asyncio.CancelledError
        yield

    monkeypatch.setattr(admission, "_connect", connect)
    node = Node(tmp_path / "b", peer_url=ANY, join=f"http://127.0.0.1:{free_ports(1)[0]}")
    with pytest.raises(asyncio.CancelledError):
        await node.start()
    assert len(connections) == 1
    assert not list(tmp_path.iterdir())


@pytest.mark.ci
@pytest.mark.asyncio
async def test_node_that_cannot_create_its_log_is_removed_again(tmp_path, monkeypatch):
    def fail(*_):
        raise kvraft.errors.DiskFull("no space left")

    async with founder() as first:
        wait_patiently_for_withdrawal(monkeypatch)
        monkeypatch.setattr(initial_state, "_create_storage", fail)
        with pytest.raises(kvraft.errors.DiskFull):
            await Node(tmp_path, name="b", peer_url=ANY, join=first.client_url).start()
        assert await names(first) == ["a"]


@pytest.mark.ci
@pytest.mark.asyncio
@pytest.mark.parametrize("by_command", [False, True])
async def test_force_new_cluster_recovers_the_state_machine_of_the_survivor(tmp_path, by_command):
    options = {"data_dir": tmp_path, "state_machine": Adder}
    async with founder(**options) as first:
        joining = {"name": "b", "join": first.client_url, "state_machine": Adder}
        async with Node(peer_url=ANY, **joining, **TIMING) as second:
            await wait_for_vote(second)
            await first.submit(b"42")
    if by_command:
        assert await asyncio.to_thread(force_new_cluster, [f"--data-dir={tmp_path}"]) == 0
    options |= {"peer_url": first.peer_url, "force_new_cluster": not by_command}
    for _ in range(2):
        async with founder(**options) as survivor:
            assert await survivor.submit(b"0") == 42
            assert await names(survivor) == ["a"]
            assert survivor.etcd_index // REVISION_BUMP == 1


@virtual
@pytest.mark.parametrize("leading", [False, True])
async def test_node_leaves_and_the_others_continue(leading):
    async with Cluster(3, sockets=False) as cluster:
        node = next(node for node in cluster.nodes if node.is_leader == leading)
        await node.leave()
        await node.leave()
        assert not node.running
        assert isinstance(node.failed, NodeRemoved)
        leader = await cluster.wait_leader()
        await leader.set("/a", "1")
        assert await names(leader) == sorted({"m1", "m2", "m3"} - {node.name})
        with pytest.raises(StartFailed, match="removed"):
            await node.start()


@virtual
async def test_last_member_cannot_leave():
    async with Cluster(2, sockets=False) as cluster:
        first, last = cluster.nodes
        await first.leave()
        with pytest.raises(kvraft.MembershipError, match="'m2' cannot leave: it is the last"):
            await last.leave()
        await last.set("/a", "1")
    with pytest.raises(NodeStopped):
        await last.leave()


@pytest.mark.ci
@virtual
async def test_node_cannot_leave_if_the_cluster_has_or_would_have_no_quorum():
    async with Cluster(3, sockets=False, tick_ms=1000) as cluster:
        await cluster.kill("m3")
        await asyncio.sleep(60)  # virtual seconds, for the leader to notice
        with pytest.raises(kvraft.MembershipError, match="quorum"):
            await cluster["m2"].leave()
        await cluster.kill("m1")
        with pytest.raises(kvraft.DidNotHappen, match="cannot leave the cluster: .*quorum"):
            await cluster["m2"].leave()
        assert cluster["m2"].running


@pytest.mark.ci
def test_blocking_node_joins_reads_and_leaves():
    options = {"state_machine": Adder, **TIMING}
    with kvraft.SyncCluster(1, peer_sockets=True, **options) as cluster:
        first = cluster.leader()
        first.submit(b"42")
        with kvraft.SyncNode(name="b", peer_url=ANY, join=cluster.client_urls, **options) as node:
            node.read_barrier(TIMEOUT_S)
            assert node.state_machine.added == [42]
            node.leave()
            assert not node.running
        first.read_barrier()
        assert [member.name for member in first.members()] == ["m1"]


@pytest.mark.ci
@pytest.mark.asyncio
async def test_node_that_joined_without_the_state_machine_recovers_with_it(tmp_path):
    async with founder(state_machine=Adder) as first:
        options = {"name": "b", "join": first.client_url, **TIMING}
        options["peer_url"] = f"http://127.0.0.1:{free_ports(1)[0]}"
        second = Node(tmp_path, **options)
        await second.start()
        await second.wait_ready(TIMEOUT_S)
        command = asyncio.create_task(first.submit(b"1"))
        await until(lambda: not second.running)
        await second.kill()
        async with Node(tmp_path, state_machine=Adder, **options) as second:
            assert await command == 1
            assert await second.submit(b"2") == 3


class Unrestorable(Adder):
    def restore(self, parts):
        raise ValueError("unknown format")


async def compact(node):
    while node.running_member.replica.core.log.first <= 20:
        await node.submit(b"1")


@pytest.mark.ci
@pytest.mark.asyncio
@pytest.mark.parametrize("on_disk", [False, True])
async def test_joiner_that_cannot_restore_is_removed(tmp_path, monkeypatch, on_disk):
    monkeypatch.setattr(replica_builder, "SNAPSHOT_KEEP_ENTRIES", 0)
    wait_patiently_for_withdrawal(monkeypatch)
    versions = iter([Unrestorable(), Adder()])
    async with founder(state_machine=Adder, snapshot_count=10) as first:
        await compact(first)
        options = {"name": "b", "peer_url": ANY, "join": first.client_url, **TIMING}
        node = Node(tmp_path if on_disk else None, state_machine=versions.__next__, **options)
        async with node:
            with pytest.raises(kvraft.NodeFailed, match="unknown format"):
                await node.wait_ready(TIMEOUT_S)
        assert await names(first) == ["a"]
        async with node:
            await node.wait_ready(TIMEOUT_S)
            assert node.state_machine.added == first.state_machine.added


@virtual
async def test_member_that_cannot_restore_is_not_added_to_a_cluster(monkeypatch):
    monkeypatch.setattr(replica_builder, "SNAPSHOT_KEEP_ENTRIES", 0)
    make = iter([Adder(), Unrestorable(), Adder()]).__next__
    async with Cluster(1, sockets=False, state_machine=make, snapshot_count=10) as cluster:
        await compact(cluster.leader())
        with pytest.raises(kvraft.NodeFailed, match="unknown format"):
            await cluster.add()
        await cluster.add()
        assert len(await cluster.leader().members()) == 2


@pytest.mark.ci
@pytest.mark.asyncio
async def test_node_that_first_ran_without_a_peer_url_can_be_joined(tmp_path, caplog):
    async with Node(tmp_path, name="a") as alone:
        await alone.set("/a", "1")
    async with founder(data_dir=tmp_path) as first:
        assert [member.peer_urls for member in await first.members()] == [(first.peer_url,)]
        assert ".invalid" not in caplog.text
        async with Node(name="b", peer_url=ANY, join=first.client_url, **TIMING) as second:
            await second.wait_ready(TIMEOUT_S)
            assert (await second.get("/a")).value == "1"


@pytest.mark.ci
@pytest.mark.asyncio
async def test_node_without_client_url_is_told_how_to_record_its_new_peer_url(tmp_path, caplog):
    for port in free_ports(2):
        async with Node(tmp_path, peer_url=f"http://127.0.0.1:{port}", **TIMING) as node:
            await node.set("/a", "1")
    assert "member update" in caplog.text
