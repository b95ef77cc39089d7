"""A snapshot that does not fit beside the store replaces it, and no client sees the gap."""

import asyncio
import os
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest
from msgpack import packb, unpackb

from jepsen_like.cluster.members import call
from kvraft.core.mvcc.snapshot import RECORDS
from kvraft.core.raft.entry import SnapshotMeta
from kvraft.core.raft.message import InstallSnapshot
from kvraft.core.replica import limits
from kvraft.core.store.store import Store
from kvraft.lib.program import memory
from kvraft.server.runtime import snapshot_loader
from tests.server.inprocess import running, snapshot_files
from tests.support.loops import until

pytestmark = [pytest.mark.asyncio, pytest.mark.ci, pytest.mark.timeout(60)]

KEY = {"key": "YQ=="}
MB = 10**6
MUST_FREE_STORE = snapshot_loader.SnapshotLoader.must_free_store


@pytest.fixture(autouse=True)
def gap(monkeypatch):
    """No snapshot fits. A loader stops once it has freed the keys, until the test lets it go on."""
    reached, proceed, free = asyncio.Event(), asyncio.Event(), snapshot_loader.free_replaced

    async def free_and_wait(store):
        await free(store)
        reached.set()
        await proceed.wait()

    monkeypatch.setattr(snapshot_loader.SnapshotLoader, "must_free_store", lambda _: True)
    monkeypatch.setattr(snapshot_loader, "free_replaced", free_and_wait)
    return reached, proceed


def request(member, method, path, document=None):
    send = partial(call, member.url, method, path, timeout_s=30, document=document)
    return asyncio.get_running_loop().run_in_executor(None, send)


def message_for(member, index):
    core = member.replica.core
    sender = core.leader or min({*core.membership.voters} - {core.member_id})
    term = core.log.term_at(index) if index <= core.commit else core.term
    meta = SnapshotMeta(index, term, core.membership)
    return InstallSnapshot(core.member_id, sender, core.term, meta)


async def offer(member, chunks, index):
    async def parts():
        yield message_for(member, index)
        for chunk in chunks:
            yield chunk

    return await member.member.receive_snapshot_parts(parts())


async def follower_with_keys(cluster):
    leader = await cluster.leader()
    await leader.put("d/a", b"old")
    for _ in range(2):
        assert (await request(leader, "POST", "/v3/kv/put", KEY)).status == 200
    await cluster.settled()
    return cluster.others(await cluster.leader())[0]


async def stop_others(cluster, member):
    for other in cluster.others(member):
        other.running.pause()  # otherwise the last one to stop may elect this member
    await asyncio.gather(*(other.stop() for other in cluster.others(member)))


async def test_clients_wait_or_are_rejected_while_the_keys_are_replaced(tmp_path, gap):
    reached, proceed = gap
    small_log = {"snapshot_count": 10, "snapshot_keep_entries": 2}
    async with running(3, tmp_path, enable_v3=True, **small_log) as cluster:
        await follower_with_keys(cluster)
        _, member = await cluster.leave_behind()
        await member.start()
        await reached.wait()
        assert member.replica.store.keys_bytes == 0
        assert member.replica.store.v3.keyspace.size_bytes == 0
        read = request(member, "GET", "/v2/keys/d/a")
        backup = request(member, "GET", "/v2/admin/backup")
        stale = await request(member, "POST", "/v3/kv/range", {**KEY, "serializable": True})
        assert (stale.status, stale.body["code"]) == (503, 14)
        assert (await request(member, "GET", "/livez")).status == 200
        assert (await request(member, "GET", "/health")).status == 503
        assert [read.done(), backup.done()] == [False, False]
        proceed.set()
        assert (await backup).status == 200
        assert (await read).body["node"]["value"] == "old"
        await cluster.settled()
        assert (await request(member, "POST", "/v3/kv/range", KEY)).body["count"] == "1"
        assert not member.fatal


async def test_serving_member_keeps_its_v2_watchers_and_ends_its_v3_calls(tmp_path, gap):
    reached, proceed = gap
    async with running(3, tmp_path, enable_v3=True) as cluster:
        member = await follower_with_keys(cluster)
        leader, replica = await cluster.leader(), member.replica
        watch = request(member, "GET", "/v2/keys/d/a?wait=true")
        stream = request(member, "POST", "/v3/watch", {"create_request": KEY})
        await until(lambda: replica.store.hub.count == replica.snapshots.count_v3_calls() == 1)
        member.member.pause()
        await leader.put("d/a", b"new")
        chunks = list(leader.replica.store.snapshot().chunks(1))
        assert await offer(member, chunks, leader.replica.applied_index + 100)
        await stop_others(cluster, member)
        member.member.resume()
        await reached.wait()
        assert b"loading a snapshot" in (await stream).body
        assert not member.member.accepting()
        proceed.set()
        assert (await watch).body["node"]["value"] == "new"
        assert member.member.accepting()


async def test_member_that_stops_while_loading_starts_from_its_old_state(tmp_path, gap):
    async with running(3, tmp_path, enable_v3=True) as cluster:
        member = await follower_with_keys(cluster)
        assert await offer(member, list(member.replica.store.snapshot().chunks(1)), 1000)
        await gap[0].wait()
        await member.stop()
        await member.start()
        await cluster.settled()
        assert member.value("d/a") == b"old"


async def test_snapshot_that_fails_to_load_loses_nothing_and_advises_a_restart(tmp_path, gap):
    reached, proceed = gap
    async with running(3, tmp_path, enable_v3=True) as cluster:
        member = await follower_with_keys(cluster)
        assert await offer(member, list(member.replica.store.snapshot().chunks(1)), 1000)
        await reached.wait()
        path = Path(member.data_dir, "member/snap", snapshot_files(member)[-1])
        os.truncate(path, os.stat(path).st_size - 20)
        proceed.set()
        await until(lambda: member.fatal)
        assert str(member.fatal[0]).endswith("check the disk, and restart the member")
        await member.stop()
        await member.start()
        await cluster.settled()
        assert member.value("d/a") == b"old"


async def test_keys_are_freed_only_after_their_last_reader(tmp_path, gap):
    async with running(3, tmp_path, enable_v3=True) as cluster:
        member = await follower_with_keys(cluster)
        store, evicted = member.replica.store, asyncio.Event()
        view = store.snapshot()
        view.on_evict = evicted.set
        assert await offer(member, list(store.snapshot().chunks(1)), 1000)
        await evicted.wait()
        member.replica.tick()
        assert member.replica.store is store
        view.close()
        await gap[0].wait()
        assert member.replica.store.keys_bytes == 0


@pytest.mark.parametrize(
    ("before_mb", "during_mb", "frees"),
    [(500, 790, False), (500, 810, True), (850, 860, False), (850, 870, True), (990, 992, True)],
)
async def test_keys_stay_while_the_snapshot_fits_into_memory_that_was_freed_earlier(
    monkeypatch, before_mb, during_mb, frees
):
    usages = iter(memory.Usage("", used * MB, 1000 * MB) for used in (before_mb, during_mb))
    monkeypatch.setattr(memory, "nearest_limit", partial(next, usages))
    replica = SimpleNamespace(
        settings=SimpleNamespace(memory_limit_bytes=1000 * MB),
        store=SimpleNamespace(size_bytes=100 * MB),
    )
    loader = snapshot_loader.SnapshotLoader(replica, None, None)
    loader.begin_transfer()
    assert MUST_FREE_STORE(loader) is frees


async def test_keys_are_freed_if_the_snapshot_does_not_fit_into_the_machine(monkeypatch):
    monkeypatch.setattr(memory, "nearest_limit", lambda: memory.Usage("", 0, 0))
    monkeypatch.setattr(memory, "machine_ratio", lambda: 0.9)
    replica = SimpleNamespace(
        settings=SimpleNamespace(memory_limit_bytes=1000 * MB),
        store=SimpleNamespace(size_bytes=400 * MB),
    )
    assert MUST_FREE_STORE(snapshot_loader.SnapshotLoader(replica, None, None))


async def test_second_snapshot_is_rejected_until_the_first_is_installed(tmp_path, gap, monkeypatch):
    reached, proceed = gap
    monkeypatch.setattr(limits, "SNAPSHOT_RETRY_S", 0)
    async with running(3, tmp_path, enable_v3=True) as cluster:
        member = await follower_with_keys(cluster)
        await stop_others(cluster, member)
        chunks = list(member.replica.store.snapshot().chunks(1))
        assert await offer(member, chunks, 1000)
        await reached.wait()
        assert not await offer(member, chunks, 2000)
        proceed.set()
        await until(lambda: member.replica.applied_index == 1000)
        assert await offer(member, chunks, 2000)
        await until(lambda: member.replica.applied_index == 2000)
        assert member.value("d/a") == b"old"


async def test_snapshot_in_memory_does_not_overtake_the_one_that_is_loading(tmp_path, gap):
    reached, proceed = gap
    async with running(3, tmp_path, enable_v3=True) as cluster:
        member = await follower_with_keys(cluster)
        await stop_others(cluster, member)
        chunks = list(member.replica.store.snapshot().chunks(1))
        assert await offer(member, chunks, 1000)
        member.replica.receive_snapshot(message_for(member, 2000), Store.restore(chunks))
        await reached.wait()
        assert member.replica.applied_index < 1000
        proceed.set()
        await until(member.member.accepting)
        assert (member.replica.applied_index, member.value("d/a")) == (1000, b"old")


@pytest.mark.parametrize("damage", ["truncated", "v2 row", "v3 row", "outdated"])
async def test_useless_snapshot_leaves_the_store_alone(tmp_path, damage):
    async with running(3, tmp_path, enable_v3=True) as cluster:
        member = await follower_with_keys(cluster)
        store = member.replica.store
        documents = [unpackb(chunk) for chunk in store.snapshot().chunks(1)]
        if damage == "truncated":
            documents.pop()
        elif damage == "v2 row":
            next(one for one in documents if one[0] == 3)[1][0][0] = 7
        elif damage == "v3 row":
            sections = [one[1] for one in documents if one[0] == 6 and one[1]]
            next(rows for kind, rows in sections[1:] if kind == RECORDS)[0][0] = 7
        is_valid = damage == "outdated"
        assert await offer(member, map(packb, documents), 1 if is_valid else 1000) is is_valid
        assert is_valid or not any("03e8" in name for name in snapshot_files(member))
        assert member.replica.store is store
        assert (await request(member, "GET", "/v2/keys/d/a")).status == 200
        assert not member.fatal


@pytest.mark.parametrize(
    ("used_mb", "keys_mb", "warns"),
    [(520, 450, False), (530, 450, True), (530, 250, True), (900, 10, False)],
)
async def test_observer_warns_if_a_second_copy_would_not_fit(
    monkeypatch, caplog, used_mb, keys_mb, warns
):
    monkeypatch.setattr(memory, "nearest_limit", lambda: memory.Usage("", used_mb * MB, 1000 * MB))
    store = SimpleNamespace(size_bytes=keys_mb * MB)
    task = asyncio.create_task(snapshot_loader.warn_without_room(SimpleNamespace(store=store)))
    await asyncio.sleep(0)
    task.cancel()
    assert ("raise the limit" in caplog.text) is warns
