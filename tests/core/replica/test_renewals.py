"""Lease renewals at a member whose disk is slow, or that has many entries to apply."""

import pytest

from kvraft.core.mvcc import messages as m
from kvraft.core.raft.limits import MAX_INFLIGHT_APPENDS
from tests.core.replica.replicas import assert_equal, led_by_one, submit

LEASE = m.LeaseRef(1)
TTL_S = 2
TTL_TICKS = 10 * TTL_S
LEADER, FOLLOWER, OTHER = 1, 2, 3

each_role = pytest.mark.parametrize("slow", [LEADER, FOLLOWER], ids=["leader", "follower"])


def cluster_with_lease():
    cluster = led_by_one(enable_v3=True)
    submit(cluster, LEADER, grant=m.LeaseGrantRequest(TTL_S, LEASE.id))
    cluster.tick()
    return cluster


def renew(cluster, number, ticks=1):
    """Return the TTL in the response to a renewal, or None if there is no response yet."""
    done = submit(cluster, number, keep_alive=LEASE)
    cluster.tick(ticks)
    return done.outcome.result.ttl if done.outcomes else None


@each_role
def test_renewals_keep_a_lease_alive_while_one_disk_hangs(slow):
    cluster = cluster_with_lease()
    cluster.slow = {slow}
    assert {renew(cluster, slow) for _ in range(2 * TTL_TICKS)} == {TTL_S}
    cluster.write(slow)
    assert renew(cluster, slow) == TTL_S
    cluster.slow = set()
    cluster.write(slow)
    assert_equal(cluster)
    assert LEASE.id in cluster[slow].store.v3.leases.by_id


@each_role
def test_renewal_waits_for_a_majority(slow):
    cluster = cluster_with_lease()
    cluster.slow = {slow, OTHER}
    done = submit(cluster, slow, keep_alive=LEASE)
    cluster.tick(3)
    assert not done.outcomes
    cluster.write(OTHER)
    cluster.tick()
    assert done.outcome.result.ttl == TTL_S


@each_role
def test_renewal_sees_an_unapplied_revocation(slow):
    cluster = cluster_with_lease()
    cluster.slow = {slow}
    submit(cluster, OTHER, revoke=LEASE)
    cluster.settle()
    assert renew(cluster, slow) == 0
    assert LEASE.id in cluster[slow].store.v3.leases.by_id


def test_renewal_sees_an_unapplied_expiry():
    cluster = cluster_with_lease()
    cluster.slow = {FOLLOWER}
    cluster.tick(TTL_TICKS + 1)
    assert renew(cluster, FOLLOWER) == 0
    assert LEASE.id in cluster[FOLLOWER].store.v3.leases.by_id


def test_renewal_bypasses_a_backlog_that_fills_the_leaders_window():
    cluster = cluster_with_lease()
    cluster.slow = {FOLLOWER}
    for _ in range(MAX_INFLIGHT_APPENDS + 1):
        cluster.put(LEADER, b"/key")
        cluster.settle()
    assert renew(cluster, FOLLOWER, ticks=3) == TTL_S


@each_role
def test_put_waits_for_the_local_disk_while_a_renewal_does_not(slow):
    cluster = cluster_with_lease()
    cluster.slow = {slow}
    put = submit(cluster, slow, put=m.PutRequest(b"key"))
    assert renew(cluster, slow) == TTL_S
    assert not put.outcomes


@each_role
def test_renewals_bypass_entries_that_take_long_to_apply(slow):
    cluster = cluster_with_lease()
    puts = [m.RequestOp(request_put=m.PutRequest(b"%d" % n)) for n in range(100)]
    ranges = [m.RequestOp(request_range=m.RangeRequest(b"0", b"\0"))] * 28
    cluster.busy = {slow}
    txns = [submit(cluster, slow, txn=m.TxnRequest(success=puts + ranges)) for _ in range(12)]
    assert {renew(cluster, slow, ticks=3) for _ in range(TTL_TICKS // 2)} == {TTL_S}
    assert txns[0].outcomes
    assert not txns[-1].outcomes
    cluster.busy = set()
    cluster.settle()
    assert_equal(cluster)
    assert LEASE.id in cluster[slow].store.v3.leases.by_id


def test_lease_lasts_its_ttl_while_the_leader_catches_up_with_a_followers_time():
    cluster = led_by_one(enable_v3=True)
    log_time, leases = cluster[FOLLOWER].log_time, cluster[LEADER].store.v3.leases.by_id
    log_time.follow(log_time.now_ns() + 200_000_000, cluster[LEADER].core.term)
    submit(cluster, LEADER, grant=m.LeaseGrantRequest(10, LEASE.id))
    cluster.tick(99)
    assert LEASE.id in leases
    cluster.tick()
    assert LEASE.id not in leases
