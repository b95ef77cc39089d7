"""Backups in etcd's format: `backup --format etcd` writes them, and `restore` reads them."""

import asyncio
import hashlib
import io
import random
import sys

import pytest

from kvraft.core.mvcc import messages as m
from kvraft.core.mvcc.slices import finish
from kvraft.core.mvcc.store import MvccStore
from kvraft.core.raft.entry import Membership, SnapshotMeta
from kvraft.core.storage import etcd_buckets as etcd
from kvraft.core.storage.backups import BackupInfo
from kvraft.core.storage.etcd_snapshot import EXTRA_BUCKET, EtcdSnapshot
from kvraft.core.store.request import Op, Request
from kvraft.core.store.store import Store
from kvraft.lib.go import bbolt
from kvraft.lib.go.bbolt_writer import Writer
from kvraft.tools.admin import etcd_import
from tests.core.mvcc.drive import command, with_empty_tree
from tests.server.v3.services import http, protect, serving
from tests.support.admin import ROOT, back_up, store_of

pytestmark = pytest.mark.usefixtures("quick_hashes")

META = SnapshotMeta(9, 2, Membership((1,), ()))
ETCD = ("--format", "etcd")


class OneShotMachine:
    """Its snapshot can be read only once."""

    def snapshot(self):
        return iter([b"application", b"state"])


def write_randomly(store, rng, count):
    v3 = store.v3
    for _ in range(count):
        key, lease = b"%d" % rng.randrange(count), rng.choice([0, *v3.leases.by_id])
        store.apply(Request(Op.SET, b"/d/" + key, key, ttl_seconds=rng.choice([None, 600])))
        puts = [m.PutRequest(key + bytes([n]), rng.randbytes(40), lease) for n in (2, 0, 1)]
        command(v3, txn=m.TxnRequest(success=[m.RequestOp(request_put=put) for put in puts]))
        if rng.random() < 0.2:
            command(v3, delete_range=m.DeleteRangeRequest(key, key + b"\2"))


def filled_store(rng, count=10):
    store = with_empty_tree(MvccStore())
    v3 = store.v3
    for lease_id in (5, -5, 1):
        v3.leases.advance(rng.randrange(1, 10**9))
        command(v3, grant=m.LeaseGrantRequest(rng.randrange(1, 900), lease_id))
    for name in ("z", "é", "a"):
        command(v3, auth=m.AuthChange(m.ROLE_ADD, role=name))
        permission = m.Permission(m.WRITE, b"permitted", b"\0")
        command(v3, auth=m.AuthChange(m.ROLE_GRANT_PERMISSION, role=name, permission=permission))
        command(v3, auth=m.AuthChange(m.USER_ADD, name, password_hash=f"hash of {name}"))
        command(v3, auth=m.AuthChange(m.USER_GRANT_ROLE, name, role=name))
    write_randomly(store, rng, count)
    command(v3, compaction=m.CompactionRequest(rng.randrange(2, v3.keyspace.revision + 1)))
    return store


def snapshot_of(store):
    return EtcdSnapshot(BackupInfo(7, 1, META, store.index, 1, "kvraft"), store.snapshot())


def content_of(store):
    snapshot = snapshot_of(store)
    finish(snapshot.prepare())
    return b"".join(snapshot.blobs())


def buckets_of(content):
    reader = bbolt.Reader(io.BytesIO(content))
    return {name: {key: value for _, key, value in reader.items(name)} for name in reader.buckets}


def save_buckets(file, buckets):
    writer = Writer({name: sorted(items.items()).copy for name, items in buckets.items()})
    finish(writer.measure())
    content = b"".join(writer.pieces())
    file.write_bytes(content + hashlib.sha256(content).digest())
    return file


def read_store(file, content):
    file.write_bytes(content)
    return etcd_import.read_file(str(file), lambda text: None).store


@pytest.mark.ci
def test_the_file_has_the_state_at_its_start_despite_writes_and_compactions(seed, tmp_path):
    rng = random.Random(seed)
    store = filled_store(rng, 900)
    store.machine = OneShotMachine()
    command(store.v3, alarm=m.AlarmRequest(m.ALARM_ACTIVATE, 7, m.NOSPACE))
    digest, snapshot = store.digest(), snapshot_of(store)
    command(store.v3, alarm=m.AlarmRequest(m.ALARM_DEACTIVATE, 7, m.NOSPACE))

    def disturbed(steps):
        for step in steps:
            yield step
            write_randomly(store, rng, 3)
            command(store.v3, compaction=m.CompactionRequest(store.v3.keyspace.revision))
            store.reclaim(100)

    list(disturbed(snapshot.prepare()))
    restored = read_store(tmp_path / "file", b"".join(disturbed(snapshot.blobs())))
    assert restored.digest() == digest
    assert restored.app_state_parts == [b"application", b"state"]


def test_the_v3_data_is_stored_once():
    store = filled_store(random.Random(1))
    command(store.v3, put=m.PutRequest(b"the key", b"the value"))
    content = content_of(store)
    counts = [content.count(text) for text in (b"the key", b"the value", b"hash of a")]
    assert (counts, content.count(b"permitted")) == ([1, 1, 1], len(store.v3.auth.roles))


def test_an_empty_record_marks_a_revision_that_no_key_has():
    store = with_empty_tree(MvccStore())
    command(store.v3, put=m.PutRequest(b"k"))
    store.v3.keyspace.commit(1000)
    *_, last = buckets_of(content_of(store))[etcd.KEYS].items()
    assert last == (etcd.REVISION_NAME.pack(1000, b"_", 0), b"")


def test_a_closed_snapshot_leaves_its_records_to_be_freed_in_slices():
    store = filled_store(random.Random(1))
    snapshot = snapshot_of(store)
    finish(snapshot.prepare())
    (view,) = store.v3.views
    assert store.views.all_open()  # so that it counts as a slow reader
    snapshot.close()
    assert not store.views.all_open()
    assert [view.reclaim(store.v3.keyspace) for _ in range(2)] == [True, False]


def test_a_store_without_v3_is_restored_without_v3(tmp_path):
    store = Store()
    store.apply(Request(Op.SET, b"/k", b"v"))
    restored = read_store(tmp_path / "file", content_of(store))
    assert (restored.v3, restored.digest()) == (None, store.digest())


def test_a_restore_keeps_the_state_of_an_application(run, tmp_path):
    store = filled_store(random.Random(1))
    store.machine = OneShotMachine()
    (tmp_path / "file").write_bytes(content_of(store))
    assert run("restore", tmp_path / "file", "--data-dir", tmp_path / "new").code == 0
    assert store_of(tmp_path / "new").app_state_parts == [b"application", b"state"]
    (snap,) = tmp_path.glob("new/member/snap/*.snap")
    done = run("backup", *ETCD, "--from", snap, "--out", tmp_path / "again")
    assert "etcd will not serve the v2 keys, nor the application's state machine" in done.out
    assert b"application" in (tmp_path / "again").read_bytes()
    assert run("verify", tmp_path / "again").code == 0


@pytest.mark.parametrize(
    ("bucket", "key"),
    [(etcd.MEMBERS, b"1"), (etcd.CLUSTER, b"clusterVersion"), (etcd.META, etcd.CONSISTENT_INDEX)],
)
def test_the_v2_data_is_outdated_once_etcd_has_used_the_file(run, tmp_path, bucket, key):
    store = filled_store(random.Random(1))
    buckets = buckets_of(content_of(store))
    buckets[bucket][key] = etcd.UINT64.pack(1)
    done = run("restore", save_buckets(tmp_path / "file", buckets), "--data-dir", tmp_path / "new")
    assert "v2 keys, v2 users and application state are outdated" in done.err
    restored = store_of(tmp_path / "new")
    assert not restored.root.children
    assert restored.v3.keyspace.revision == store.v3.keyspace.revision + 10**9


@pytest.mark.parametrize(
    ("bucket", "key", "value", "reason"),
    [
        (EXTRA_BUCKET, b"format", etcd.UINT64.pack(2), "use the kvraft version that wrote it"),
        (EXTRA_BUCKET, b"info", b"\xc1", "invalid header"),
        (EXTRA_BUCKET, b"chunk/" + bytes(8), b"\xc1", "malformed chunk"),
        (etcd.KEYS, etcd.REVISION_NAME.pack(999, b"_", 0), b"", "does not match the rest"),
    ],
    ids=["format", "info", "chunk", "revision"],
)
def test_an_invalid_extra_bucket_is_rejected(run, tmp_path, bucket, key, value, reason):
    buckets = buckets_of(content_of(filled_store(random.Random(1))))
    buckets[bucket][key] = value
    done = run("verify", save_buckets(tmp_path / "file", buckets))
    assert (done.code, reason in done.err, "at byte" in done.err) == (1, True, True), done.err


@pytest.mark.parametrize(
    "words",
    [
        ("--from", "a", "--out", "b"),
        (*ETCD, "--from", "a", "--data-dir", "d", "--out", "b"),
        (*ETCD, "--data-dir", "d", "--backup-dir", "b"),
    ],
)
def test_conflicting_options_are_usage_errors(run, words):
    assert run("backup", *words).code == 2


@pytest.fixture(scope="module")
def sources(tmp_path_factory):
    """A stopped member's directory, and its backups in both formats."""
    directory = tmp_path_factory.mktemp("export")

    async def save():
        async with serving(directory) as (client,):
            await http(client, "PUT", "/v2/auth/users/root", {"user": "root", "password": "v2"})
            await client.member.put("old")
            await client.grant(600, 7)
            await client.put(b"k", b"v", 7)
            await protect(client)
            await back_up(client, directory / "backup", *ROOT)
            await back_up(client, directory / "online", *ROOT, *ETCD)

    asyncio.run(save())
    (member,) = directory.glob("*/member")
    return directory, member.parent


def summary_of(run, path):
    lines = run("verify", path).out.splitlines()
    return [line for line in lines if line.split()[0] in ("keys", "v3")]


@pytest.mark.ci
def test_each_source_gives_a_complete_backup(run, sources, tmp_path):
    directory, data_dir = sources
    lost = "the v2 keys, nor the v2 users and roles"
    for option, source in (("--from", directory / "backup"), ("--data-dir", data_dir)):
        done = run("backup", *ETCD, option, source, "--out", tmp_path / option)
        assert done.out.splitlines()[1:] == [
            f"note: etcd will not serve {lost}; only kvraft restore reads all of this file",
            "note: in etcd, leases restart at their full TTL",
        ]
    expected = summary_of(run, directory / "backup")
    for file in (directory / "online", tmp_path / "--from", tmp_path / "--data-dir"):
        assert summary_of(run, file) == expected
    restored = [
        run("restore", file, "--data-dir", tmp_path / f"new{file.name}").out.split()[2:]
        for file in (directory / "backup", tmp_path / "--from")
    ]
    assert restored[0][:7] == restored[1][:7]  # the IDs follow from the digest
    assert store_of(tmp_path / "newbackup").digest() == store_of(tmp_path / "new--from").digest()


@pytest.mark.ci
def test_a_failed_conversion_keeps_the_old_output(run, sources, tmp_path, monkeypatch):
    def interrupt(text):
        if "writing" in text:
            raise KeyboardInterrupt

    directory, _ = sources
    (tmp_path / "out").write_bytes(b"old")
    done = run("backup", *ETCD, "--from", directory / "online", "--out", tmp_path / "out")
    assert "already in etcd's format" in done.err
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)
    monkeypatch.setattr(sys.stderr, "write", interrupt)
    assert run("backup", *ETCD, "--from", directory / "backup", "--out", tmp_path / "out").code == 1
    assert [file.read_bytes() for file in tmp_path.iterdir()] == [b"old"]
