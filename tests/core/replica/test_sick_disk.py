"""A member whose disk hangs or is slow does not hold up the others, and its memory is limited."""

import pytest

from kvraft.core.mvcc import messages as m
from kvraft.core.raft import Role, limits
from kvraft.core.raft.disk_lag import DiskLag
from kvraft.core.raft.entry import Entry
from kvraft.core.raft.message import Append, AppendReply, InstallSnapshot
from kvraft.core.replica.outcomes import Unavailable
from kvraft.core.store.store import Store
from tests.core.replica.replicas import (
    ELECTION_TICKS,
    TIMEOUT_TICKS,
    assert_equal,
    led_by_one,
    renew,
    submit,
)

LARGE = bytes(1 << 20)


def leader_of(cluster):
    (number,) = [n for n, each in cluster.replicas.items() if each.core.role is Role.LEADER]
    return number


def run(cluster, ticks, sync_ticks, write_every=1):
    """Write at member 3, while a sync of each of these members takes so many ticks."""
    writes = []
    cluster.slow = set(sync_ticks)
    ages = dict.fromkeys(sync_ticks, 0)
    for tick in range(ticks):
        if tick % write_every == 0:
            writes.append(cluster.put(3, b"/key"))
        cluster.tick()
        for number in list(cluster.unwritten):
            ages[number] += 1
            if ages[number] >= sync_ticks[number]:
                ages[number] = 0
                cluster.write(number)
    return writes


def recover(cluster):
    cluster.slow = set()
    for number in list(cluster.unwritten):
        cluster.write(number)
    cluster.tick(3)


def unwritten_bytes(replica):
    log = replica.core.log
    return log.size_between(log.durable, log.last)


@pytest.mark.parametrize("count", [3, 4, 5])
def test_keys_and_leases_expire_while_the_leaders_disk_hangs(count):
    cluster = led_by_one(count, enable_v3=True)
    submit(cluster, 2, grant=m.LeaseGrantRequest(2, 1))
    cluster.put(2, b"/lock", ttl=2)
    cluster.tick()
    cluster.slow = {1}
    cluster.tick(3 * ELECTION_TICKS)
    assert leader_of(cluster) != 1
    assert cluster.value(2, b"/lock") is None
    cluster.tick(3 * ELECTION_TICKS)  # a new leader restarts the TTL
    assert not cluster[2].store.v3.leases.by_id
    recover(cluster)
    assert_equal(cluster)


@pytest.mark.parametrize("member", [1, 2], ids=["leader", "follower"])
def test_timeout_at_a_hung_disk_does_not_blame_the_connection(member):
    cluster = led_by_one()
    cluster.tick(3 * ELECTION_TICKS)
    cluster.slow.add(member)
    write = cluster.put(member, b"/a")
    cluster.tick(TIMEOUT_TICKS + 1)
    assert write.unavailable.cause == "etcdserver: request timed out"


def test_no_write_fails_during_the_transfer():
    cluster = led_by_one()
    cluster.slow = {1}
    writes = []
    for _ in range(4 * ELECTION_TICKS):
        writes += [cluster.put(2, b"/a"), cluster.put(3, b"/b")]
        cluster.tick()
    assert leader_of(cluster) != 1
    indexes = {write.outcome.index for write in writes}
    assert len(indexes) == len(writes) == max(indexes) - min(indexes) + 1


@pytest.mark.parametrize("sync_ticks", [1, 5, 15])
def test_leader_with_a_slow_disk_resigns(sync_ticks):
    cluster = led_by_one()
    run(cluster, 10 * ELECTION_TICKS, {1: sync_ticks})
    assert leader_of(cluster) != 1
    assert cluster[1].core.disk_transfers == 1


@pytest.mark.parametrize("write_every", [1, 7, 60])
@pytest.mark.parametrize("sync_ticks", [2, 5, 25, 50])
def test_leader_stays_if_all_disks_are_slow(sync_ticks, write_every):
    cluster = led_by_one()
    disks = {1: 2 * sync_ticks, 2: sync_ticks, 3: sync_ticks + 1}
    run(cluster, 25 * ELECTION_TICKS, disks, write_every)
    assert cluster[1].core.disk_transfers == 0


def outcome_of(disks, *, may_resign):
    """Return the number of failed writes at member 3, and the last term."""
    cluster = led_by_one()
    if not may_resign:
        cluster[1].core.disk_lag = DiskLag(election_ticks=1_000_000)
    writes = run(cluster, 45 * ELECTION_TICKS, disks, write_every=5)
    outcomes = [outcome for write in writes for outcome in write.outcomes]
    return sum(isinstance(each, Unavailable) for each in outcomes), cluster[3].core.term


@pytest.mark.ci
@pytest.mark.parametrize(("own", "others"), [(36, 6), (55, 8), (120, 14), (180, 30)])
def test_slower_leader_among_slow_disks_does_as_well_as_one_that_never_resigns(own, others):
    disks = {1: own, 2: others, 3: others}
    assert outcome_of(disks, may_resign=True) == outcome_of(disks, may_resign=False)


@pytest.mark.ci
@pytest.mark.parametrize("others", [6, 14, 30, 50])
def test_hung_leader_hands_over_to_slow_followers_in_one_term(others):
    cluster = led_by_one()
    term = cluster[1].core.term
    run(cluster, 30 * ELECTION_TICKS + 7 * others, {1: 10_000, 2: others, 3: others + 1}, 5)
    core = cluster[leader_of(cluster)].core
    assert (core.term, cluster[1].core.disk_transfers) == (term + 1, 1)
    assert core.commit >= core.term_start_index


def test_one_quick_sync_of_erratic_followers_causes_no_transfer():
    cluster = led_by_one()
    for disks in ({2: 20, 3: 20}, {1: 50}):
        run(cluster, 6 * ELECTION_TICKS, disks, write_every=100)
        recover(cluster)
    assert cluster[1].core.disk_transfers == 0


@pytest.mark.ci
def test_transfers_back_off_if_leading_stalls_any_disk():
    cluster = led_by_one()
    for _ in range(10):
        run(cluster, 3 * ELECTION_TICKS, {leader_of(cluster): 1000}, write_every=5)
        recover(cluster)
    assert 2 <= sum(each.core.disk_transfers for each in cluster.replicas.values()) <= 3


@pytest.mark.parametrize("fault", ["partition", "hung disk"])
def test_leader_resigns_quickly_after_a_follower_has_recovered(fault):
    cluster = led_by_one()
    if fault == "partition":
        cluster.isolate(2)
    run(cluster, 10 * ELECTION_TICKS, {2: 1000} if fault == "hung disk" else {}, write_every=20)
    cluster.heal()
    recover(cluster)
    run(cluster, 3 * ELECTION_TICKS, {1: 1000}, write_every=5)
    assert leader_of(cluster) != 1


def test_leader_stays_after_occasional_slow_syncs():
    cluster = led_by_one()
    for _ in range(6):
        run(cluster, 18, {1: 18})
        recover(cluster)
        run(cluster, 2 * ELECTION_TICKS, {})
    assert cluster[1].core.disk_transfers == 0


def test_leader_stays_if_the_others_are_no_majority():
    cluster = led_by_one()
    cluster.isolate(2)
    run(cluster, 10 * ELECTION_TICKS, {1: 1000})
    assert cluster[1].core.disk_transfers == 0


@pytest.mark.ci
def test_transfers_back_off_if_leading_slows_any_disk():
    cluster = led_by_one()
    for _ in range(60):
        run(cluster, ELECTION_TICKS, {leader_of(cluster): 1})
        recover(cluster)
    assert 2 <= sum(each.core.disk_transfers for each in cluster.replicas.values()) <= 7


@pytest.mark.ci
def test_hung_leader_accepts_a_limited_amount_of_writes():
    cluster = led_by_one()
    cluster.slow = {1}
    for _ in range(100):
        cluster.put(2, b"/key", LARGE)
        cluster.settle()
    assert unwritten_bytes(cluster[1]) <= limits.MAX_UNCOMMITTED_BYTES


def fill_window(cluster, member):
    cluster.slow = {member}
    for _ in range(40):
        cluster.put(1, b"/key", LARGE)
        cluster.tick()


@pytest.mark.ci
def test_window_limits_the_memory_of_a_hung_follower():
    cluster = led_by_one()
    fill_window(cluster, 2)
    assert unwritten_bytes(cluster[2]) < limits.MAX_INFLIGHT_BYTES + 2 * len(LARGE)
    recover(cluster)
    assert cluster[2].applied_index == cluster[1].applied_index


@pytest.mark.ci
def test_hung_follower_gets_a_snapshot_only_once_it_has_recovered():
    cluster = led_by_one()
    fill_window(cluster, 2)
    job = cluster[1].snapshots.begin()
    cluster.snapshots[job.meta.index] = Store.restore(job.chunks)
    cluster[1].snapshots.done(job.meta)
    cluster.drop = lambda frame: type(frame) is InstallSnapshot
    cluster.tick(2 * ELECTION_TICKS)
    assert not cluster.lost
    cluster.drop = lambda frame: type(frame) is AppendReply
    recover(cluster)
    cluster.heal()
    cluster.tick(3)
    assert cluster[2].core.snapshot == job.meta


def cluster_whose_follower_lacks(what):
    """Member 2 waits for a snapshot or for evicted entries, which the leader never reads."""
    cluster = led_by_one()
    cluster.isolate(2)
    run(cluster, 2 * ELECTION_TICKS, {})
    leader = cluster[1]
    if what == "snapshot":
        leader.snapshots.done(leader.snapshots.begin().meta)
    else:
        leader.core.evict(leader.core.applied)
    cluster.drop = lambda frame: type(frame) is InstallSnapshot
    cluster.tick(3)
    assert cluster[2].core.log.last < leader.core.log.first - 1
    return cluster


@pytest.mark.parametrize("what", ["snapshot", "evicted entries"])
def test_hung_leader_resigns_while_a_follower_waits_for_its_disk(what):
    cluster = cluster_whose_follower_lacks(what)
    run(cluster, 5 * ELECTION_TICKS, {})
    run(cluster, 3 * ELECTION_TICKS, {1: 1000})
    assert leader_of(cluster) == 3
    write = cluster.put(3, b"/key")
    cluster.tick()
    assert not isinstance(write.outcome, Unavailable)


@pytest.mark.parametrize("what", ["snapshot", "evicted entries"])
@pytest.mark.parametrize("disks", [{}, {1: 5}, {1: 18}, {1: 50, 3: 25}])
def test_working_leader_stays_while_a_follower_waits_for_its_disk(what, disks):
    cluster = cluster_whose_follower_lacks(what)
    run(cluster, 15 * ELECTION_TICKS, disks, write_every=3)
    assert cluster[1].core.disk_transfers == 0


def test_hung_leader_stays_if_only_a_follower_that_waits_for_it_is_left():
    cluster = cluster_whose_follower_lacks("snapshot")
    cluster.isolate(3)
    cluster.slow = {1}
    cluster.put(1, b"/key")
    cluster.tick(10 * ELECTION_TICKS)
    assert cluster[1].core.disk_transfers == 0


@pytest.mark.ci
def test_hung_leader_stays_if_a_follower_lags_because_its_own_disk_hangs():
    cluster = led_by_one()
    fill_window(cluster, 2)
    cluster[1].core.evict(cluster[1].core.applied)
    run(cluster, 10 * ELECTION_TICKS, {1: 1000, 2: 1000})
    assert cluster[1].core.disk_transfers == 0


def test_hung_follower_ignores_a_leader_that_exceeds_the_window():
    cluster = led_by_one()
    cluster.slow = {2}
    cluster.isolate(2)
    core = cluster[2].core
    term, first = core.term, core.log.last + 1
    for index in range(first, first + 50):
        core.step(Append(2, 1, term, index - 1, term, 0, [Entry(term, index, 0, LARGE)], 0))
    assert unwritten_bytes(cluster[2]) < 2 * limits.MAX_INFLIGHT_BYTES + 2 * len(LARGE)


@pytest.mark.ci
def test_replies_that_wait_for_a_hung_disk_are_limited():
    cluster = led_by_one()
    cluster.slow = {2}
    for _ in range(limits.MAX_HELD_MESSAGES + 100):
        cluster.put(1, b"/key")
        cluster.tick()
    assert len(cluster[2].core.messages_after_persist) < limits.MAX_HELD_MESSAGES
    recover(cluster)
    assert cluster[2].applied_index == cluster[1].applied_index


def cluster_with_lease():
    cluster = led_by_one(enable_v3=True)
    submit(cluster, 1, grant=m.LeaseGrantRequest(60, 1))
    cluster.tick()
    return cluster


def assert_renews_while_cut_off(cluster, member):
    cluster.tick(ELECTION_TICKS + 1)
    assert cluster[member].readiness.is_cut_off()
    renewal = renew(cluster, member, 1)
    cluster.settle()
    assert renewal.outcome.ttls_s == [60]
    recover(cluster)
    cluster.tick()
    assert not cluster[member].readiness.is_cut_off()
    assert_equal(cluster)


@pytest.mark.ci
def test_follower_whose_window_is_full_confirms_renewals():
    cluster = cluster_with_lease()
    fill_window(cluster, 2)
    assert_renews_while_cut_off(cluster, 2)


def test_resigned_leader_confirms_renewals():
    cluster = cluster_with_lease()
    cluster.slow = {1}
    cluster.tick(4 * ELECTION_TICKS)
    assert leader_of(cluster) != 1
    assert_renews_while_cut_off(cluster, 1)


def test_renewals_are_confirmed_if_all_disks_hang():
    cluster = cluster_with_lease()
    cluster.slow = {1, 2, 3}
    cluster.tick(3 * ELECTION_TICKS)
    renewal = renew(cluster, 2, 1)
    cluster.tick()
    assert renewal.outcome.ttls_s == [60]
    assert not cluster[2].readiness.is_cut_off()
