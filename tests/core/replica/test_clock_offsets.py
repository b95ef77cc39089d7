"""`expiration` follows the wall clocks of the majority, and right clocks write nothing."""

import json
from datetime import datetime

import pytest

from kvraft.core.replica import membership
from kvraft.core.replica.clock_offsets import inherited_offsets, median_offset_ns
from kvraft.core.replica.log_time import lag_at_last_stamp
from kvraft.core.store.request import Op, Request
from kvraft.embedded.values import nodes_of
from tests.core.replica.replicas import MS, TICK_MS, Cluster, Completion, led_by_one

SECOND = 10**9
HOUR = 3600 * SECOND


def _records(*offsets_s: int | None) -> dict[bytes, bytes]:
    """The records of members with these offsets; None stands for one that has never run."""
    records = {}
    for member, offset_s in enumerate(offsets_s, 1):
        records[membership.raft_attributes_record(member)] = b'{"peerURLs": []}'
        if offset_s is not None:
            records[b"/0/members/%x/attributes" % member] = b'{"name": "m"}'
        if offset_s:
            records[b"/0/members/%x/clockOffset" % member] = b"%d" % offset_s
    return records


def _seconds_left(cluster: Cluster, expiration: str | None) -> float:
    assert expiration is not None
    return round(datetime.fromisoformat(expiration).timestamp() - cluster.clock.wall_ns() / 1e9, 3)


def _stepped(step_ns: int) -> Cluster:
    cluster = led_by_one()
    cluster.clock.jump(step_ns)
    cluster.tick(2)
    return cluster


@pytest.mark.parametrize(
    ("offsets_s", "median_s"),
    [
        ((), 0),
        ((-7,), -7),
        ((0, 0, 3600), 0),
        ((-3600, 0, 0), 0),
        ((0, 60, 61), 60),
        ((0, 3600), 0),
        ((-3600, -5), -5),
        ((60, None, None), 60),
    ],
)
def test_offset_is_the_median_of_the_members_that_have_run(offsets_s, median_s):
    assert median_offset_ns(_records(*offsets_s)) == median_s * SECOND


def test_restored_members_inherit_the_offset_before_they_have_run():
    assert inherited_offsets(_records(0, 0, 60), [1, 2]) == {}
    inherited = inherited_offsets(_records(0, 60, 60), [1, 2])
    assert inherited == {b"/0/members/1/clockOffset": b"60", b"/0/members/2/clockOffset": b"60"}
    assert median_offset_ns(_records(None, None) | inherited) == 60 * SECOND


@pytest.mark.parametrize("step_ns", [2 * HOUR, -2 * HOUR])
def test_every_kind_of_response_shows_expiration_by_the_wall_clock(step_ns):
    cluster = led_by_one()
    cluster[1].propose(Request(Op.SET, b"/d", directory=True, ttl_seconds=60), Completion())
    cluster.put(1, b"/d/key", ttl=60)
    cluster.settle()
    store = cluster[2].store
    store.get_body(b"/d", True, True, store.now_ns)  # fills the cache
    cluster.clock.jump(step_ns)
    cluster.tick(10)
    for path in (b"/d", b"/d/key"):
        body = store.get_body(path, True, True, cluster[2].log_time.now_ns())
        assert isinstance(body, bytes)
        node = json.loads(body)["node"]
        for shown in (node, *node.get("nodes", ())):
            assert (shown["ttl"], _seconds_left(cluster, shown["expiration"])) == (59, 59)

    done = cluster.put(2, b"/d/key", ttl=30)
    cluster.settle()
    document = json.loads(done.outcome.body())
    dates = [document[field]["expiration"] for field in ("node", "prevNode")]
    assert [_seconds_left(cluster, date) for date in dates] == [30, 59]
    assert [node and node.expiration for node in nodes_of(done.outcome)] == dates


def test_step_takes_one_index_per_member_and_looks_like_no_restart():
    cluster = led_by_one()
    index, members = cluster[1].store.index, cluster[1].members
    cluster.clock.jump(2 * HOUR)
    cluster.tick(30)
    assert {each.store.offset_ns for each in cluster.replicas.values()} == {2 * HOUR}
    assert cluster[1].store.index == index + 3
    assert cluster[1].members is members, "a corruption check would follow"


def test_offset_is_proposed_once_without_a_quorum_and_again_after_a_failure():
    cluster = led_by_one()
    cluster.isolate(2)
    cluster.clock.jump(HOUR)
    cluster.tick(8)
    assert len(cluster[2].proposals.queue) <= 1
    assert cluster[2].proposals
    cluster.tick(100)
    cluster.heal()
    cluster.tick(5)
    assert cluster[1].store.get_record(b"/0/members/2/clockOffset") == b"3600"


@pytest.mark.parametrize("step_ns", [0, SECOND, -SECOND])
def test_nearly_right_clocks_write_nothing_even_through_elections(step_ns):
    cluster = led_by_one()
    index = cluster[1].store.index
    cluster.clock.jump(step_ns)
    for _ in range(3):
        cluster.isolate(cluster[1].core.leader)
        cluster.tick(30)
        cluster.heal()
        cluster.tick(5)
    assert cluster[1].store.index == index


def test_frozen_wall_clock_is_not_published():
    cluster = led_by_one()
    index = cluster[1].store.index
    cluster.clock.jump(-2 * HOUR)
    for _ in range(30):
        cluster.clock.jump(-TICK_MS * MS)
        cluster.tick()
    assert cluster[1].store.index == index


def test_removal_deletes_the_offset_of_a_member():
    cluster = _stepped(HOUR)
    assert cluster[1].store.get_record(b"/0/members/3/clockOffset") == b"3600"
    cluster.remove(1, 3)
    cluster.tick(3)
    assert cluster[1].store.get_record(b"/0/members/3/clockOffset") is None


@pytest.mark.parametrize(("downtime_s", "ttl_left_s"), [(20, 600), (100, 500)])
def test_restart_from_a_snapshot_takes_no_step_from_a_ttl(downtime_s, ttl_left_s):
    cluster = _stepped(2 * HOUR)
    cluster.put(1, b"/lock", ttl=600)
    cluster.settle()
    cluster.clock.advance(downtime_s * SECOND)
    store = cluster[1].store
    store.set_offset(0)  # as in a store that is loaded from a snapshot
    now_ns = cluster.restart(1).log_time.now_ns()
    assert store.get(b"/lock").expiration_ns - now_ns == ttl_left_s * SECOND
    assert {event.offset_ns for event in store.history.slots if event} == {2 * HOUR}


@pytest.mark.parametrize("downtime_s", [2, 20, 100])
def test_restore_with_right_clocks_records_no_offset(downtime_s):
    cluster = _stepped(0)
    cluster.put(1, b"/lock", ttl=600)
    cluster.settle()
    for member in (1, 2, 3):
        # A restore drops what the members have published.
        for peer in (1, 2, 3):
            cluster[member].store.apply(
                Request.put_record(b"/0/members/%d/attributes" % peer, b"{}")
            )
    index = cluster[1].store.index
    cluster.clock.advance(downtime_s * SECOND)
    for member in (1, 2, 3):
        cluster.restart(member)
    cluster.tick(60)
    store = cluster[1].store
    # Each member has published its name and URLs again.
    assert (store.index, store.offset_ns) == (index + 3, 0)


def test_restore_allows_for_an_unpublished_lag_beside_a_negative_offset():
    # Log time has followed the leader's fast clock, so the other clocks are behind it.
    cluster = _stepped(-24 * SECOND)
    cluster.put(1, b"/lock", ttl=600)
    cluster.settle()
    store, lag_ns = cluster[1].store, SECOND // 2
    assert store.offset_ns == -24 * SECOND
    assert lag_at_last_stamp(None, store, store.now_ns + lag_ns, is_restored=True) == lag_ns
