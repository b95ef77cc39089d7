"""Leadership transfer, hashes, the quota and automatic compaction."""

import pytest

from kvraft.core.mvcc import errors
from kvraft.core.mvcc.errors import Code
from kvraft.core.mvcc.messages import ALARM_ACTIVATE, ALARM_DEACTIVATE, NOSPACE, AlarmRequest
from kvraft.server.v3.maintenance import Upkeep
from kvraft.server.v3.messages import HashKvRequest, MemberListRequest, MoveLeaderRequest
from tests.server.v3.services import failure, serving
from tests.support.loops import until

pytestmark = [pytest.mark.ci, pytest.mark.asyncio]


async def test_only_the_leader_moves_leadership_and_only_to_a_member(tmp_path):
    def move(client, target_id):
        return client.call("Maintenance/MoveLeader", MoveLeaderRequest(target_id))

    async with serving(tmp_path, 3) as clients:
        leader, _, target = clients
        listed = await target.call("Cluster/MemberList", MemberListRequest(linearizable=True))
        assert {member.id for member in listed.members} == {client.id for client in clients}
        assert await failure(move(target, target.id)) == errors.NOT_LEADER
        assert await failure(move(leader, 1)) == errors.BAD_TRANSFEREE
        for successor in (leader, target):
            await move(leader, successor.id)
            assert (await leader.call("Maintenance/Status")).leader == successor.id


async def test_hashes_agree_between_members_and_depend_on_the_revision(tmp_path):
    async def hash_at(client, revision):
        await client.get(b"k")  # HashKV itself is served from the local state
        return (await client.call("Maintenance/HashKV", HashKvRequest(revision)))[1:]

    async with serving(tmp_path, 3) as clients:
        for client in clients:
            await client.put(b"k", b"%d" % client.id)
        await clients[0].compact(3)
        (current,) = {await hash_at(client, revision) for client in clients for revision in (0, 4)}
        assert (await clients[2].call("Maintenance/Hash")).checksum == current[0]
        await clients[0].delete(b"k")
        assert await hash_at(clients[1], 4) == current != await hash_at(clients[1], 5)
        assert current[1] == 3
        assert await failure(hash_at(clients[1], 2)) == errors.COMPACTED
        assert await failure(hash_at(clients[1], 6)) == errors.FUTURE_REVISION


async def test_an_empty_store_has_the_hash_of_etcds(tmp_path):
    async with serving(tmp_path) as [client]:
        assert (await client.call("Maintenance/Hash")).checksum == 1084519789


async def test_a_history_that_nothing_compacts_causes_one_warning(tmp_path, caplog, monkeypatch):
    monkeypatch.setattr("kvraft.server.v3.maintenance.UNCOMPACTED_REVISIONS", 2)
    async with serving(tmp_path) as [client]:
        for keys, warnings in ((b"abcd", 0), (b"aaaa", 1)):
            for key in keys:
                await client.put(bytes([key]), b"v")
                await client.member.running.v3._upkeep.run_once()
            assert caplog.text.count("never been compacted") == warnings


async def test_the_quota_warns_then_rejects_puts_until_the_operator_recovers(tmp_path, caplog):
    async with serving(tmp_path, quota_bytes=100_000) as [client]:
        for _ in range(2):
            await client.put(b"k", bytes(40_000))
        await until(lambda: "over 80% of the quota" in caplog.text)
        assert "--quota-backend-bytes" in caplog.text
        assert await failure(client.put(b"k", bytes(40_000))) == errors.NO_SPACE
        await until(lambda: "etcdctl alarm disarm" in caplog.text)
        client.member.member.health((health := []).append)
        assert health == [False]
        full = await client.call("Maintenance/Status")
        assert full.errors == [f"memberID:{client.id} alarm:NOSPACE "]
        await client.compact((await client.delete(b"k")).header.revision, physical=True)
        await client.call("Maintenance/Defragment")
        assert (await client.call("Maintenance/Status")).db_size < 10_000 < full.db_size
        assert await failure(client.put(b"k")) == errors.NO_SPACE
        await client.call("Maintenance/Alarm", AlarmRequest(ALARM_DEACTIVATE, client.id, NOSPACE))
        assert (await client.put(b"k", bytes(40_000))).header.revision == 5
        corrupt = client.call("Maintenance/Alarm", AlarmRequest(ALARM_ACTIVATE, 1, NOSPACE + 1))
        assert (await failure(corrupt))[0] == Code.UNIMPLEMENTED


@pytest.mark.parametrize(
    ("config", "expected"),
    [
        ({}, [0, 0, 0, 0]),
        ({"keep_history_s": 1500}, [0, 0, 4, 7]),
        ({"keep_revisions": 5}, [0, 0, 2, 5]),
    ],
)
async def test_automatic_compaction_keeps_the_configured_history(tmp_path, config, expected):
    async with serving(tmp_path, **config) as [client]:
        api = client.member.running.v3
        await api.stop()  # this test decides when the upkeep runs
        upkeep, compacted = Upkeep(api.backend), []
        for _ in expected:
            for _ in range(3):
                await client.put(b"k")
            await upkeep.run_once()
            compacted.append(api.backend.store.keyspace.compacted)
            await client.advance(1000)
        assert compacted == expected


async def test_a_follower_compacts_one_sample_later_if_the_leader_does_not(tmp_path):
    async with serving(tmp_path, 3, keep_history_s=500) as clients:
        for client in clients:
            await client.member.running.v3.stop()
        leader, follower, _ = clients
        backend, compacted = follower.member.running.v3.backend, []
        upkeep = Upkeep(backend)
        for _ in range(4):
            await follower.put(b"k")
            await upkeep.run_once()
            compacted.append(backend.store.keyspace.compacted)
            await leader.advance(1000)
        assert compacted == [0, 0, 2, 3]
