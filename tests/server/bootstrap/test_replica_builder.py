"""Bootstrapping a cluster, and restarting from a data directory."""

import random

import pytest

from kvraft.core import ids
from kvraft.core.raft.core import Role
from kvraft.core.raft.entry import (
    ConfChange,
    ConfChangeKind,
    Entry,
    EntryKind,
    HardState,
    decode_conf_change,
)
from kvraft.core.raft.log import RaftLog
from kvraft.core.replica import membership
from kvraft.core.storage import Identity, Recovered, Storage
from kvraft.core.storage.recover import Evicted, LogTail
from kvraft.core.store.errors import CorruptSnapshot
from kvraft.core.store.marks import mark_record
from kvraft.core.store.request import Op, Request, encode_request
from kvraft.core.store.store import Store
from kvraft.lib.clock import ManualClock
from kvraft.server.bootstrap import replica_builder
from tests.core.replica.replicas import ELECTION_TICKS, MS, Cluster, infos, settings
from tests.core.storage.fakedisk import FakeDisk
from tests.core.store.histories import marks_at

CLUSTER = {
    "b": ("http://10.0.0.2:2380",),
    "a": ("http://10.0.0.1:2380", "http://10.0.0.1:7001"),
    "c": ("http://10.0.0.3:2380",),
}


def test_initial_members_compute_the_same_cluster_independently():
    bootstraps = [replica_builder.new_cluster(CLUSTER, "token", name) for name in "abc"]
    assert len({bootstrap.identity.cluster_id for bootstrap in bootstraps}) == 1
    assert len({bootstrap.members for bootstrap in bootstraps}) == 1
    assert len({bootstrap.identity.member_id for bootstrap in bootstraps}) == 3
    logs = [replica_builder.initial_entries(bootstrap.members) for bootstrap in bootstraps]
    assert logs[0] == logs[1] == logs[2]
    for name, bootstrap in zip("abc", bootstraps, strict=True):
        own = next(m for m in bootstrap.members if m.id == bootstrap.identity.member_id)
        assert (own.name, own.peer_urls) == (name, CLUSTER[name])
        assert own.id == ids.member_id(CLUSTER[name], "token")


def test_another_token_makes_another_cluster():
    one, other = (replica_builder.new_cluster(CLUSTER, token, "a").identity for token in ("x", "y"))
    assert one.cluster_id != other.cluster_id
    assert one.member_id != other.member_id


def test_the_log_begins_with_the_members_in_the_order_of_their_ids():
    members = replica_builder.new_cluster(CLUSTER, "token", "a").members
    entries, state = replica_builder.initial_entries(reversed(members))
    assert state == HardState(term=1, vote=0, commit=3)
    assert [entry.index for entry in entries] == [1, 2, 3]
    changes = [decode_conf_change(entry.data) for entry in entries]
    assert {entry.kind for entry in entries} == {EntryKind.CONFIG}
    assert {change.kind for change in changes} == {ConfChangeKind.ADD_VOTER}
    assert [change.member for change in changes] == sorted(member.id for member in members)


def restarted(recovered, store, clock=None):
    return replica_builder.build_replica(
        settings(1),
        replica_builder.raft_settings(1, ELECTION_TICKS),
        random.Random(1),
        clock or ManualClock(),
        101,
        recovered,
        store,
    )


def recovered_log(values, commit):
    """The log of a single-member cluster with `values` writes."""
    entries, _ = replica_builder.initial_entries(infos(1))
    entries.append(Entry(2, 2, EntryKind.NORMAL, b""))
    for number in range(values):
        data = encode_request(number + 1, Request(Op.SET, b"/%d" % number, b"v"))
        entries.append(Entry(2, 3 + number, EntryKind.NORMAL, data))
    return Recovered(Identity(1, 9), HardState(2, 1, commit), None, entries, [])


def drain_work(replica):
    while (work := replica.take_work()) is not None:
        if work.persist is not None:
            replica.persisted(work.persist)
        replica.apply(work.committed)


def test_a_restarted_member_applies_its_committed_entries():
    replica = restarted(recovered_log(5, commit=7), Store())
    assert not replica.readiness.has_replayed()
    drain_work(replica)
    assert replica.applied_index == 7
    assert replica.core.role is Role.FOLLOWER
    assert replica.readiness.has_replayed()
    assert replica.store.index == 1 + 5
    assert list(replica.members) == [1]


def test_member_is_ready_once_the_log_tail_is_committed():
    replica = restarted(recovered_log(5, commit=4), Store())
    drain_work(replica)
    assert not replica.readiness.accepting()
    replica.core.campaign()
    drain_work(replica)
    replica.readiness.catch_up()
    drain_work(replica)
    assert replica.applied_index >= 7
    assert replica.readiness.accepting()


def test_a_member_resumes_after_its_snapshot():
    cluster = Cluster(1)
    leader = cluster.elect(1)
    for number in range(5):
        cluster.put(1, b"/%d" % number)
        cluster.settle()
    job = leader.snapshots.begin()
    store = Store.restore(job.chunks)
    assert store.digest() == leader.store.digest()
    after = Entry(9, job.meta.index + 1, EntryKind.NORMAL, b"")
    state = HardState(9, 1, job.meta.index)
    replica = restarted(Recovered(Identity(1, 9), state, job.meta, [after], []), store)
    assert replica.applied_index == job.meta.index
    assert replica.members == leader.members
    assert replica.core.membership.voters == (1,)
    replica.core.campaign()
    drain_work(replica)
    assert replica.applied_index > after.index


@pytest.mark.parametrize(
    "other", [(1, 101), (0x10001, 100)], ids=["next incarnation", "similar id"]
)
def test_request_ids_differ_between_members_and_incarnations(other):
    first = ids.first_request_id(1, 100)
    apart = (ids.first_request_id(*other) - first) % (1 << 64)
    assert 1 << 40 < apart < (1 << 64) - (1 << 40), "more than one incarnation can use"


def test_peer_urls_are_found_in_the_log_and_in_the_records():
    recovered = recovered_log(0, commit=2)
    assert replica_builder.stored_peer_urls(recovered, Store()) == infos(1)[0].peer_urls
    store = Store()
    add = ConfChange(ConfChangeKind.ADD_VOTER, 1, b"")
    context = membership.ChangeContext(infos(1)[0].peer_urls, "m1")
    for write in membership.record_writes(add, context, store.get_record):
        store.apply(write)
    empty = recovered._replace(entries=[])
    assert replica_builder.stored_peer_urls(empty, store) == infos(1)[0].peer_urls
    assert replica_builder.stored_peer_urls(empty, Store()) == ()


def test_invalid_snapshot_raises_corrupt_snapshot():
    for chunks in ([b"\xc1"], [], [b"not a chunk", b""]):
        with pytest.raises(CorruptSnapshot):
            Store.restore(chunks)


@pytest.mark.parametrize("evicts", [False, True])
@pytest.mark.parametrize("commit", [3, 4, 5, 6])
def test_restarting_member_presents_exactly_its_committed_marks(commit, evicts):
    history, recovered = {4: 11, 6: 22}, recovered_log(5, commit)
    entries = recovered.entries
    for index, nonce in history.items():
        data = encode_request(index, mark_record(marks_at(index - 1, history), nonce))
        entries[index - 1] = Entry(2, index, EntryKind.NORMAL, data)
    if evicts:
        log = RaftLog(0, 0, entries[:commit])
        log.evict(commit)
        marks = [entry for entry in entries[:commit] if entry.index in history]
        tail = LogTail(entries[commit:], Evicted(log, entries[:1], marks))
        recovered = recovered._replace(entries=tail)
    assert restarted(recovered, Store()).marks() == marks_at(commit, history)


def test_restart_keeps_the_lag_of_a_stamp_in_an_earlier_segment():
    disk, wall_ns, lag_ns = FakeDisk(), ManualClock().wall_ns(), 600 * MS
    entries, state = replica_builder.initial_entries(infos(3))
    storage = Storage.create(disk, "/data", Identity(1, 9), entries, state, segment_bytes=4096)
    stamp, write = Request.sync(wall_ns - 2 * lag_ns, lag_ns), Request(Op.SET, b"/a", b"v" * 2000)
    for index, request in enumerate([stamp, *[write] * 8], len(entries) + 1):
        entry = Entry(1, index, EntryKind.NORMAL, encode_request(0, request))
        storage.save(HardState(1, 0, index), [entry], True)
    storage.close()
    storage, recovered = Storage.open(disk, "/data", evict=True)
    storage.close()
    assert recovered.entries[0].index > len(entries) + 1, "the stamp is not in memory"
    assert restarted(recovered, Store()).log_time.now_ns() == wall_ns - lag_ns
