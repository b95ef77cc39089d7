"""A member at its derived quota can restart, send a snapshot and receive one."""

import time
from itertools import count

import pytest

from jepsen_like.cluster.members import call, wait_until
from kvraft.core.mvcc.messages import KeyValue
from kvraft.core.raft.entry import HardState, SnapshotMeta
from kvraft.core.replica.quota import keys_limit_bytes
from kvraft.core.storage import PosixFiles, Storage
from kvraft.core.store.limits import SNAPSHOT_CHUNK_NODES
from kvraft.core.store.request import Op, Request
from kvraft.server.bootstrap.sizing import MIN_QUOTA_DIVISOR, data_within
from kvraft.server.runtime.backup import open_directory
from tests.system.integration.support import log_of

pytestmark = [pytest.mark.slow, pytest.mark.linux, pytest.mark.timeout(600)]

TTL_S = 10**6
KEYS_PER_LEASE = 10


def fill_v2(store, quota_bytes, size, has_ttl):
    store.now_ns = time.time_ns()
    for number in count():
        if store.keys_bytes >= keys_limit_bytes(quota_bytes):
            break
        ttl_s = TTL_S + number if has_ttl else None  # distinct expirations take the most memory
        store.apply(Request(Op.SET, b"/d/%d" % number, b"x" * size, ttl_seconds=ttl_s))
    assert store.has_ttls() is has_ttl
    while store.keys_bytes + store.history.size_bytes > quota_bytes:
        store.apply(Request.put_record(b"/history", b""))  # as a leader evicts events


def fill_v3(store, quota_bytes, size, has_ttl):
    v3 = store.v3
    for number in count():
        if v3.size_bytes + size >= quota_bytes:
            return
        revision, lease = v3.keyspace.revision + 1, has_ttl * (1 + number // KEYS_PER_LEASE)
        if lease and lease not in v3.leases.by_id:
            v3.leases.renew(lease, TTL_S)
        v3.keyspace.append(KeyValue(b"/d/%d" % number, revision, revision, 1, b"x" * size, lease))
        v3.keyspace.commit(revision)


def fill_both(store, quota_bytes, size, has_ttl):
    """The most that a member can hold: v3 fills the quota, and then v2 its minimum."""
    fill_v3(store, quota_bytes, size, has_ttl)
    fill_v2(store, quota_bytes // MIN_QUOTA_DIVISOR, size, has_ttl)


def replace_state(member, replica, index):
    """Make the replica's store the snapshot of a stopped member, at this index."""
    meta = SnapshotMeta(index, replica.core.term + 1, replica.core.membership)
    storage, _ = Storage.open(PosixFiles(), str(member.data_dir))
    writer = storage.snapshot_writer(meta)
    for chunk in replica.store.snapshot().chunks(SNAPSHOT_CHUNK_NODES):
        writer.write(chunk)
    writer.seal()
    storage.adopt_received(meta)
    storage.save(HardState(meta.term, 0, index), [], True)
    storage.close()


@pytest.mark.parametrize(
    ("limit_mib", "fill", "size", "has_ttl"),
    [
        (256, fill_v3, 2, False),
        (256, fill_both, 2, True),
        (512, fill_v2, 2, True),
        (1024, fill_both, 900_000, False),
    ],
)
def test_member_at_its_quota_restarts_sends_and_receives_a_snapshot(
    start_cluster, limit_mib, fill, size, has_ttl
):
    cluster = start_cluster(2, "--enable-v3")
    sender, receiver = cluster.members

    def stored_replica():
        return open_directory(PosixFiles(), str(sender.data_dir), None).replica

    wait_until("v3 is enabled on the disk", lambda: stored_replica().store.v3 is not None, 60)
    cluster.kill()
    replica = stored_replica()
    fill(replica.store, data_within(limit_mib << 20), size, has_ttl)
    replace_state(receiver, replica, 1000)
    replica.store.apply(Request(Op.SET, b"/newest", b"v"))
    replace_state(sender, replica, 2000)
    del replica

    for member in cluster.members:
        member.prefix = ("prlimit", f"--data={limit_mib << 20}")
        member.start()

    def has_caught_up():
        assert [member.process.poll() for member in cluster.members] == [None, None]
        return receiver.call("GET", "/v2/keys/newest?quorum=true").status == 200

    wait_until("the receiver has the snapshot", has_caught_up, 300, 0.2)
    assert sender.call("GET", "/v2/admin/backup", timeout_s=100).status == 200  # encodes a snapshot
    assert "sent a snapshot at index 2000" in log_of(sender)
    assert "does not fit in memory beside the current keys" in log_of(receiver)
    if fill is fill_v2:
        assert receiver.call("GET", "/v2/keys/d/0").body["node"]["value"] == "x" * size
        assert receiver.call("DELETE", "/v2/keys/d/0").status == 200
    else:
        deletion = call(
            receiver.client_url, "POST", "/v3/kv/deleterange", document={"key": "L2QvMA=="}
        )
        assert deletion.body["deleted"] == "1"
