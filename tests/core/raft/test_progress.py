"""The replication progress that a leader tracks for each member."""

from kvraft.core.raft.core import RaftCore
from kvraft.core.raft.message import Append, AppendReply, HeartbeatReply
from kvraft.core.raft.progress import PROBE, REPLICATE, SNAPSHOT, Progress
from tests.core.raft.drive import member, sent


def progress() -> Progress:
    one = Progress(2, 5, 0, 2, 100)
    one.acknowledged(4)
    return one


def test_only_one_probe_is_sent_at_a_time() -> None:
    one = progress()
    assert one.state is PROBE
    assert one.may_send()
    one.paused = True
    assert not one.may_send()


def test_appends_dropped_from_the_window_count_until_they_are_acknowledged() -> None:
    one = progress()
    one.replicate()
    for index in range(5, 10):
        one.free_one()
        one.sent(index, 25)
    one.acknowledged(5)
    assert one.is_saturated()
    one.acknowledged(7)
    assert not one.is_saturated()


def test_the_window_is_full_by_count_and_by_bytes() -> None:
    one = progress()
    one.replicate()
    one.sent(5, 10)
    assert one.may_send()
    one.sent(6, 10)
    assert not one.may_send()
    one.acknowledged(5)
    assert one.may_send()
    one.sent(7, 100)
    one.acknowledged(6)
    assert not one.may_send()  # one, but as large as the window
    one.acknowledged(7)
    assert (one.inflight_bytes, one.next, one.match) == (0, 8, 7)


def test_a_heartbeat_reply_frees_one_slot_of_a_full_window() -> None:
    one = progress()
    one.replicate()
    one.sent(5, 10)
    one.free_one()
    assert len(one.inflight) == 1
    one.sent(6, 10)
    one.free_one()
    assert list(one.inflight) == [(6, 10)]
    assert one.inflight_bytes == 10


def test_probing_never_goes_below_the_acknowledged_index() -> None:
    one = progress()
    one.replicate()
    one.sent(9, 10)
    one.probe(2)
    assert (one.state, one.next, one.inflight_bytes) == (PROBE, 5, 0)
    one.wait_for_snapshot(20)
    assert one.state is SNAPSHOT
    assert not one.may_send()
    one.acknowledged(20)
    one.replicate()
    assert (one.state, one.next) == (REPLICATE, 21)


def test_appends_before_a_snapshot_no_longer_count_as_in_flight() -> None:
    one = progress()
    one.replicate()
    one.sent(9, 100)
    assert one.is_saturated()
    one.wait_for_snapshot(20)
    assert not one.is_saturated()


def test_a_probe_gets_a_reply_even_if_the_commit_update_was_lost(leader: RaftCore) -> None:
    leader.report_unreachable(2)
    leader.step(HeartbeatReply(1, 2, leader.term, 0, 0))
    (probe,) = [each for each in sent(leader) if isinstance(each, Append) and each.to == 2]
    follower = member(2, terms=(leader.term,))
    follower.step(probe)
    assert [type(each) for each in sent(follower)] == [AppendReply]


def test_acknowledgements_only_advance_the_indexes() -> None:
    one = progress()
    one.acknowledged(5)
    one.acknowledged(3)
    assert (one.match, one.next) == (5, 6)


def test_pipelining_starts_after_the_acknowledged_index_and_not_after_the_probe() -> None:
    one = progress()
    one.probe(9)
    one.replicate()
    assert one.next == 5
