"""The v3 store in a replica: when it is enabled, entries in slices, and lease expiry."""

from hashlib import sha256

import pytest

from kvraft.core.mvcc import messages as m
from kvraft.core.raft.core import Role
from kvraft.core.raft.entry import HardState
from kvraft.core.replica import membership
from kvraft.core.replica.forwarder import Forward
from kvraft.core.replica.replica import Replica
from kvraft.core.replica.v3_activation import GRACE_ELECTIONS
from kvraft.core.storage import Identity, Recovered
from kvraft.core.store.request import Op, decode_request, encode_request, op_of
from kvraft.core.store.store import Store
from tests.core.mvcc.drive import keys_of
from tests.core.replica.replicas import (
    ELECTION_TICKS,
    Cluster,
    Completion,
    assert_equal,
    led_by_one,
    submit,
)

KEYS = 600  # deleting them takes several slices
TTL_TICKS = 30
GRACE_TICKS = GRACE_ELECTIONS * ELECTION_TICKS


@pytest.fixture
def cluster() -> Cluster:
    """Member 1 leads. There are KEYS keys on lease 1, which was granted just now."""
    cluster = led_by_one(enable_v3=True)
    submit(cluster, 1, grant=m.LeaseGrantRequest(TTL_TICKS // 10, 1))
    puts = [m.RequestOp(None, m.PutRequest(b"%04d" % n, b"", 1)) for n in range(KEYS)]
    submit(cluster, 1, txn=m.TxnRequest(success=puts))
    cluster.settle()
    return cluster


def count(cluster: Cluster, number: int) -> int:
    return len(keys_of(cluster[number].store.v3))


def restart(cluster: Cluster, number: int, *, enable_v3: bool) -> None:
    old = cluster[number]
    old.settings = old.settings._replace(enable_v3=enable_v3)
    old.store = Store.restore(old.store.snapshot().chunks(100))
    cluster.incarnation += 1
    cluster.restart(number)
    cluster.tick(3)


def test_v3_is_enabled_once_all_members_have_the_flag() -> None:
    cluster = led_by_one()
    assert not any(b"v3" in record for record in cluster[1].store.records().values())
    for number, has_flag, lacking in [(3, True, [1, 2]), (3, False, [1, 2, 3]), (2, True, [1, 3])]:
        restart(cluster, number, enable_v3=has_flag)
        assert cluster[1].members_without_v3() == lacking
    cluster[1].transfer_leadership(2)
    cluster.settle()
    restart(cluster, 1, enable_v3=True)
    assert cluster[2].core.role is Role.LEADER
    assert Op.V3 not in {op_of(entry.data) for entry in cluster[2].core.log.entries}
    assert cluster[2].store.v3 is None
    restart(cluster, 3, enable_v3=True)
    assert [count(cluster, number) for number in (1, 2, 3)] == [0, 0, 0]


def bootstrapped(*flags: bool) -> Cluster:
    """A new cluster with these flags, whose last member has not been reachable yet."""
    cluster = Cluster(len(flags), enable_v3=True)
    for replica, flag in zip(cluster.replicas.values(), flags, strict=True):
        replica.settings = replica.settings._replace(enable_v3=flag)
    cluster.isolate(len(flags))
    cluster.elect(1)
    return cluster


@pytest.mark.parametrize("late_flag", [True, False])
def test_a_majority_of_a_new_cluster_enables_v3(late_flag: bool) -> None:
    cluster = bootstrapped(True, True, late_flag)
    cluster.tick(GRACE_TICKS - 2)
    assert cluster[2].awaits_v3()
    cluster.tick(2)
    assert not cluster[2].awaits_v3()
    submit(cluster, 2, put=m.PutRequest(b"k"))
    assert cluster[1].members[3].client_urls == ()  # it may still bootstrap
    cluster.heal()
    cluster.tick(3)
    assert count(cluster, 3) == 1
    assert_equal(cluster)


@pytest.mark.parametrize("published", [False, True])
def test_a_new_cluster_stays_new_across_restarts_from_snapshots(published: bool) -> None:
    cluster = bootstrapped(True, True, True) if published else Cluster(3, enable_v3=True)
    cluster.isolate(3)
    for _ in range(2):
        cluster.incarnation += 1
        assert cluster.restart(1).awaits_v3()
        assert cluster.restart(2).awaits_v3()
        cluster.elect(1)
    cluster.tick(GRACE_TICKS)
    submit(cluster, 2, put=m.PutRequest(b"k"))
    cluster.settle()
    assert count(cluster, 1) == 1


@pytest.mark.parametrize("flag", [True, False])
def test_a_received_snapshot_shows_whether_the_cluster_is_new(flag: bool) -> None:
    cluster = bootstrapped(True, flag, True, True, True)
    restart(cluster, 2, enable_v3=True)
    job = cluster[1].snapshots.begin()
    cluster.snapshots[job.meta.index] = Store.restore(job.chunks)
    cluster[1].snapshots.done(job.meta)
    cluster.drop = lambda frame: type(frame) is Forward  # its record would enable v3
    cluster.tick(2)
    assert cluster[5].applied_index >= job.meta.index
    assert cluster[5].awaits_v3() is flag


@pytest.mark.parametrize("history", ["restart", "replay", "removal"])
def test_a_snapshot_does_not_hide_that_a_member_ran_without_the_flag(history: str) -> None:
    cluster = bootstrapped(True, False, True, True, True)
    cluster.incarnation += 1
    if history == "restart":
        restart(cluster, 2, enable_v3=True)
    elif history == "removal":
        cluster.remove(1, 2)
    else:  # it hears from the leader before it has applied its earlier record
        core, settings = cluster[2].core, cluster[2].settings._replace(enable_v3=True)
        entries = core.log.slice(1, core.log.last)
        recovered = Recovered(Identity(0, 9), HardState(core.term, 0, 5), None, entries, [])
        cluster.replicas[2] = cluster._build(2, settings, recovered, Store())
    cluster.tick(3)
    assert cluster[1].members_without_v3() == [5]
    cluster.restart(3)
    cluster.tick()
    cluster[1].transfer_leadership(3)
    cluster.tick(2 * GRACE_TICKS)
    assert (cluster[3].core.role, cluster[3].store.v3) == (Role.LEADER, None)


@pytest.mark.parametrize(
    ("record", "value"),
    [
        ("attributes", b'{"name": "m1", "clientURLs": [], "v3": true}'),  # without `newCluster`
        ("raftAttributes", b'{"peerURLs": [], "changed": true}'),  # of a restored backup
    ],
)
def test_records_without_evidence_do_not_show_a_new_cluster(record: str, value: bytes) -> None:
    records = Cluster(1, enable_v3=True)[1].store.records()
    assert membership.shows_new_cluster(records)
    assert not membership.shows_new_cluster({**records, f"/0/members/1/{record}".encode(): value})


def test_a_member_that_starts_within_the_grace_period_prevents_v3() -> None:
    cluster = bootstrapped(True, True, False)
    cluster.tick(GRACE_TICKS - 3)
    cluster.heal()
    cluster.tick(GRACE_TICKS)
    assert (cluster[1].store.v3, cluster[1].awaits_v3()) == (None, False)


def test_presumed_v3_support_does_not_override_what_a_member_published() -> None:
    cluster = led_by_one()
    restart(cluster, 2, enable_v3=True)
    for member in (1, 3):
        cluster[2].propose(membership.presumed_v3_record(member), Completion())
    cluster[2].submit_v3(b"", Completion(), timed=False)
    cluster.tick()
    assert (cluster[1].store.v3, cluster[1].members_without_v3()) == (None, [1, 3])


@pytest.mark.parametrize("from_snapshot", [False, True])
def test_a_cluster_that_has_run_without_v3_waits_for_all_members(from_snapshot: bool) -> None:
    cluster = bootstrapped(True, False, True)
    cluster.tick(2 * GRACE_TICKS)
    restart(cluster, 2, enable_v3=True)
    if from_snapshot:
        cluster[1].transfer_leadership(2)
    cluster.tick(2 * GRACE_TICKS)
    assert (cluster[1].store.v3, cluster[1].members_without_v3()) == (None, [3])
    assert not cluster[1].awaits_v3()


def test_member_without_the_v3_flag_still_applies_and_expires_v3_data(cluster: Cluster) -> None:
    restart(cluster, 2, enable_v3=False)
    submit(cluster, 3, put=m.PutRequest(b"new"))
    cluster[1].transfer_leadership(2)
    cluster.tick()
    assert (cluster[2].core.role, count(cluster, 2)) == (Role.LEADER, KEYS + 1)
    cluster.tick(TTL_TICKS + 11)
    assert keys_of(cluster[2].store.v3) == [b"new"]
    assert_equal(cluster)


def test_enabling_v3_makes_no_snapshot_due(cluster):
    assert not cluster[2].snapshots.is_due()


@pytest.mark.parametrize("event", ["nothing", "leader change", "snapshot", "restart"])
def test_entry_applied_in_slices_is_atomic_and_precedes_later_requests(cluster, event, monkeypatch):
    slow, before, apply = cluster[3], cluster[3].store.digest(), Replica.apply
    # From here on, the test applies the slices of that member.
    monkeypatch.setattr(Replica, "apply", lambda one, entries: one is slow or apply(one, entries))
    deleted = submit(cluster, 3, delete_range=m.DeleteRangeRequest(b"\0", b"\0", prev_kv=True))
    written = cluster.put(3, b"/v2")
    cluster.settle()
    slow.core.redeliver()
    for _ in range(2):
        apply(slow, slow.take_work().committed)
    read = cluster.read(3)
    if event == "leader change":
        cluster[1].transfer_leadership(2)
    cluster.settle()
    assert slow.store.v3.keyspace.record_count > KEYS
    assert (count(cluster, 3), slow.store.digest()) == (KEYS, before)
    assert deleted.outcomes + written.outcomes + read.outcomes == []

    if event == "snapshot":
        cluster.isolate(3)
        submit(cluster, 1, compaction=m.CompactionRequest(3))
        cluster.settle()
        job = cluster[1].snapshots.begin()
        cluster.snapshots[job.meta.index] = Store.restore(job.chunks)
        cluster[1].snapshots.done(job.meta)
        cluster.heal()
        cluster.tick(3)
        assert not deleted.unavailable.definite
    monkeypatch.undo()
    slow.core.redeliver()
    if event == "restart":
        meta, chunks = slow.snapshots.begin()
        state = HardState(slow.core.term, slow.core.vote, slow.core.commit)
        entries = slow.core.log.slice(meta.index + 1, slow.core.log.last)
        recovered = Recovered(Identity(0, 9), state, meta, entries, [])
        cluster.replicas[3] = cluster._build(3, slow.settings, recovered, Store.restore(chunks))
    assert_equal(cluster)
    assert (count(cluster, 3), cluster.value(3, b"/v2")) == (0, b"v")
    if event in ("nothing", "leader change"):
        assert len(deleted.outcome.result.prev_kvs) == KEYS
        assert (read.outcome, written.outcome.node.value) == (None, b"v")


def test_a_lease_expires_on_the_tick_of_its_last_renewal_plus_ttl(cluster: Cluster) -> None:
    cluster.tick(TTL_TICKS - 2)
    submit(cluster, 2, keep_alive=m.LeaseRef(1))
    cluster.tick(TTL_TICKS - 1)
    assert count(cluster, 3) == KEYS
    cluster.tick()
    assert count(cluster, 3) == 0


def test_time_without_a_quorum_does_not_count_against_a_lease(cluster: Cluster) -> None:
    cluster.tick(TTL_TICKS - 6)
    cluster.drop = lambda _: True
    cluster.tick(3 * TTL_TICKS)
    cluster.heal()
    cluster.elect(1)
    cluster.tick(TTL_TICKS)
    assert count(cluster, 1) == KEYS
    cluster.tick(11)
    assert count(cluster, 1) == 0


@pytest.mark.parametrize("term_ticks", [1, 4, 12])
def test_frequent_elections_do_not_keep_a_lease_alive(cluster: Cluster, term_ticks: int) -> None:
    for term in range(3 * TTL_TICKS // term_ticks + 3):
        assert term * term_ticks > TTL_TICKS or cluster[1].store.v3.leases.by_id
        cluster[1 + term % 2].transfer_leadership(2 - term % 2)
        cluster.tick(term_ticks)
        assert cluster[2 - term % 2].core.role is Role.LEADER
    assert count(cluster, 3) == 0


def test_snapshot_that_fails_before_its_first_chunk_unpins_the_keyspace(cluster: Cluster) -> None:
    """As when the disk is too full to create its file."""
    cluster[1].snapshots.begin()
    cluster[1].snapshots.failed()
    assert not cluster[1].store.v3.keyspace.is_pinned()


def test_log_and_snapshot_bytes_stay_in_format_1_without_v3() -> None:
    """The hash is from the last commit without v3, whose stamps had no wall clock."""
    cluster = led_by_one()
    cluster.put(2, b"/a", ttl=1)
    cluster[1].transfer_leadership()
    cluster.tick(12)
    assert cluster[2].expire_now() or cluster[3].expire_now()
    cluster.tick()
    parts = []
    for entry in cluster[1].core.log.entries:
        if entry.kind or op_of(entry.data) != Op.SYNC:
            parts.append(entry.data)
        elif (stamp := decode_request(entry.data)[1]).time_ns:
            parts.append(encode_request(0, stamp._replace(ttl_seconds=None)))
    parts += cluster[1].snapshots.begin().chunks
    assert sha256(b"".join(parts)).hexdigest().startswith("0a4fc8491d3a6b42")
