"""The wall clock in a leader's stamps, by which `kvraft log` dates changes."""

import pytest

from kvraft.core.mvcc import messages as m
from kvraft.core.raft.entry import EntryKind
from kvraft.core.store.request import Op, decode_request, op_of
from tests.core.mvcc.drive import encode
from tests.core.replica.replicas import Cluster, Completion, led_by_one

SECOND = 10**9
HOUR = 3600 * SECOND


def stamps(cluster: Cluster, number: int = 1) -> list[tuple[int, int | None]]:
    """The term and the wall clock of each stamp in a member's log."""
    return [
        (entry.term, decode_request(entry.data)[1].wall_ns)
        for entry in cluster[number].core.log.entries
        if entry.kind == EntryKind.NORMAL and op_of(entry.data) == Op.SYNC
    ]


@pytest.mark.parametrize("writer", [1, 2])
def test_idle_cluster_appends_nothing_and_dates_its_next_write(writer: int) -> None:
    cluster = led_by_one()
    cluster.put(writer, b"/a")
    cluster.settle()
    last, index = cluster[1].core.log.last, cluster[1].store.index
    cluster.tick(30)
    assert cluster[1].core.log.last == last
    cluster.put(writer, b"/b")
    cluster.settle()
    assert stamps(cluster)[-1][1] == cluster.clock.wall_ns()
    assert op_of(cluster[1].core.log.entries[-1].data) == Op.SET
    assert cluster[1].store.index == index + 1


def test_steady_writes_get_two_stamps_per_second() -> None:
    cluster = led_by_one(1)
    cluster.tick(10)
    before = len(stamps(cluster))
    for _ in range(30):
        cluster.put(1, b"/a")
        cluster.tick()
    assert len(stamps(cluster)) == before + 6


@pytest.mark.parametrize("jump_ns", [-HOUR, HOUR])
def test_stamp_follows_a_jump_of_the_wall_clock_and_leaves_log_time_alone(jump_ns: int) -> None:
    cluster = led_by_one(1)
    cluster.clock.jump(jump_ns)
    cluster.put(1, b"/a")
    cluster.settle()
    assert stamps(cluster)[-1][1] == cluster.clock.wall_ns()
    assert cluster[1].store.now_ns == 0


def test_new_leader_stamps_its_first_write() -> None:
    cluster = led_by_one()
    for leader, successor in [(1, 2), (2, 1)]:
        cluster[leader].transfer_leadership(successor)
        cluster.settle()
        cluster.put(3, b"/a")
        cluster.settle()
        assert stamps(cluster)[-1][0] == cluster[successor].core.term


def test_membership_changes_are_dated_and_an_absent_learner_causes_no_stamps() -> None:
    cluster = led_by_one()
    cluster.tick(10)
    added = cluster.add(1, "http://127.0.0.1:9")
    cluster.settle()
    added_ns = cluster.clock.wall_ns()
    cluster.tick(20)
    assert stamps(cluster)[-1][1] == added_ns
    cluster.join(added.outcome.id, "")
    cluster.tick(3)
    assert added.outcome.id in cluster[1].core.membership.voters
    assert cluster.clock.wall_ns() - stamps(cluster)[-1][1] < SECOND // 2


def test_write_after_an_election_does_not_count_the_outage_against_a_lease() -> None:
    cluster = led_by_one(enable_v3=True)
    cluster[1].submit_v3(encode(grant=m.LeaseGrantRequest(3, 1)), Completion(), timed=True)
    cluster.tick()
    cluster.clock.advance(60 * SECOND)
    cluster.isolate(1)
    cluster.put(2, b"/a")
    while cluster.value(2, b"/a") is None:
        cluster.tick(only={2, 3})
    cluster.tick(10, only={2, 3})
    assert 1 in cluster[2].store.v3.leases.by_id
