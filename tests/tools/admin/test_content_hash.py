"""The row `content` of `kvraft verify` changes with the permanent keys, and with nothing else."""

import random
from contextlib import closing

import pytest

from kvraft.core.mvcc import messages as m
from kvraft.core.mvcc.store import MvccStore
from kvraft.core.store.request import Op, Request
from kvraft.core.store.store import Store
from kvraft.tools.admin.content_hash import content_hash
from tests.core.mvcc.drive import command, with_empty_tree
from tests.server.directories import START_NS
from tests.support.admin import row
from tests.tools.admin.recorded import RecordedCluster


def store_with(v2=(), v3=()):
    store = with_empty_tree(MvccStore())
    for key, value in v2:
        store.apply(Request(Op.SET, key, value))
    for key, value in v3:
        command(store.v3, put=m.PutRequest(key, value))
    return store


def test_each_key_value_and_api_counts():
    variants = [
        [(b"/a", b"")],
        [(b"/a", b"b")],
        [(b"/a", b"/b")],
        [(b"/ab", b"")],
        [(b"/a/b", b"")],
        [(b"/c/b", b"")],
        [(b"/_hidden/a", b"")],
        [(b"/a", b"1"), (b"/b", b"2")],
        [(b"/a", b"2"), (b"/b", b"1")],
    ]
    stores = [Store(), *(store_with(**{api: keys}) for api in ("v2", "v3") for keys in variants)]
    assert len(set(map(content_hash, stores))) == len(stores)


def test_order_and_history_do_not_count():
    keys = [(b"/d/a", b"1"), (b"/d/b", b"2"), (b"/c", b"3")]
    detour = [(b"/c", b"old"), (b"/gone/key", b""), *reversed(keys)]
    store = store_with(detour, detour)
    store.apply(Request(Op.DELETE, b"/gone/key"))
    command(store.v3, delete_range=m.DeleteRangeRequest(b"/gone/key"))
    assert content_hash(store) == content_hash(store_with(keys, keys))


def test_expiring_keys_and_server_records_do_not_count():
    store = store_with()
    store.apply(Request(Op.SYNC, b"", time_ns=START_NS))
    store.apply(Request(Op.SET, b"/locks/a", b"v", ttl_seconds=5))
    store.apply(Request(Op.SET, b"/session", directory=True, ttl_seconds=5))
    store.apply(Request(Op.SET, b"/session/below/key", b"v"))
    store.apply(Request.put_record(b"/0/version", b"2.3.0", new=True))
    command(store.v3, grant=m.LeaseGrantRequest(5, 1))
    command(store.v3, put=m.PutRequest(b"leased", lease=1))
    assert store.v3.keyspace.index.live_count() == 1
    assert content_hash(store) == content_hash(Store())


def test_hash_follows_any_history_of_writes_compactions_and_snapshots(seed):
    rng, store, permanent = random.Random(seed), store_with(), {}
    store.apply(Request(Op.SYNC, b"", time_ns=START_NS))
    command(store.v3, grant=m.LeaseGrantRequest(5, 1))
    for step in range(100):
        key, value = b"/d/%d" % rng.randrange(5), b"%d" % step
        kind = rng.choice(["permanent", "permanent", "expiring", "deleted"])
        expires = kind == "expiring"
        store.apply(Request(Op.SET, key, value, ttl_seconds=5 if expires else None))
        command(store.v3, put=m.PutRequest(key, value, lease=int(expires)))
        permanent.pop(key, None)
        if kind == "permanent":
            permanent[key] = value
        elif kind == "deleted":
            store.apply(Request(Op.DELETE, key))
            command(store.v3, delete_range=m.DeleteRangeRequest(key))
        if step % 7 == 6:
            store.v3.keyspace.compact(store.v3.keyspace.revision - rng.randrange(3))
        store.v3.keyspace.reclaim()
        if step % 10 == 9:
            store = Store.restore(store.snapshot().chunks(100))
        assert content_hash(store) == content_hash(store_with(permanent.items(), permanent.items()))


def test_keys_of_every_group_count(monkeypatch):
    keys = [(b"%d" % number, b"") for number in range(5)]
    expected = content_hash(store_with(v3=keys))
    monkeypatch.setattr("kvraft.tools.admin.content_hash._GROUP_KEYS", 2)
    assert content_hash(store_with(v3=keys)) == expected


def test_encoding_is_the_same_in_every_release():
    store = store_with([(b"/d/a", b"1"), (b"/b", b"2")], [(b"c", b"3")])
    assert content_hash(store) == "d8ac152e5c33bea1fb81379e391bf23e0ad2c4eb1e1cbbd7f99a94c732f46d16"


@pytest.mark.ci
def test_directory_backups_and_restores_agree(run, tmp_path):
    with closing(RecordedCluster(tmp_path / "data", 3, enable_v3=True)) as cluster:
        cluster.v2(Op.SET, b"/_key", b"old")
        index = cluster.v3(put=m.PutRequest(b"key", b"old"))
        cluster.v3(compaction=m.CompactionRequest(2))
        assert cluster[1].store.v3.keyspace.compacted == 2
        cluster.isolate(1)
        cluster.v2(Op.SET, b"/_key", b"new")
        cluster.v3(put=m.PutRequest(b"key", b"new"))
    backup = ("backup", "--data-dir", cluster.path, "--out")
    run(*backup, tmp_path / "outdated", "--until", index)
    run(*backup, tmp_path / "backup")
    run(*backup, tmp_path / "db", "--format", "etcd")
    run("restore", tmp_path / "db", "--data-dir", tmp_path / "restored", "--bump-revision", 1000)
    for value, names in ((b"new", ["data", "backup", "db", "restored"]), (b"old", ["outdated"])):
        expected = content_hash(store_with([(b"/_key", value)], [(b"key", value)]))
        assert {row(run("verify", tmp_path / name).out, "content") for name in names} == {expected}
