"""An initial voter that joins with an empty log publishes only after it has stored an entry."""

from kvraft.core.raft.message import Append
from kvraft.core.store.event import Event
from tests.core.replica.replicas import TIMEOUT_TICKS, Cluster, led_by_one


def with_late_member() -> Cluster:
    """Member 3 joins a running cluster. It receives heartbeats, but no entries."""
    cluster = Cluster(3)
    del cluster.replicas[3]
    cluster.elect(1)
    cluster.drop = lambda frame: type(frame) is Append and frame.to == 3
    cluster.join(3, "m3")
    cluster.tick(3)
    assert cluster[3].core.leader == 1
    return cluster


def test_record_and_writes_wait_until_the_voter_has_stored_an_entry() -> None:
    cluster = with_late_member()
    write = cluster.put(3, b"/a")
    cluster.tick(3)
    assert cluster[1].core.started == {1, 2}
    assert cluster.value(1, b"/a") is None

    cluster.heal()
    cluster.tick(3)
    assert cluster[1].core.started == {1, 2, 3}
    assert isinstance(write.outcome, Event)
    assert write.outcome.index == cluster[1].store.index


def test_write_that_waits_too_long_has_certainly_failed() -> None:
    cluster = with_late_member()
    write = cluster.put(3, b"/a")
    cluster.tick(TIMEOUT_TICKS + 1)
    assert write.unavailable.definite
    cluster.heal()
    cluster.tick(3)
    assert cluster[1].core.started == {1, 2, 3}
    assert cluster.value(1, b"/a") is None


def test_acknowledging_the_initial_entries_is_not_enough() -> None:
    cluster = with_late_member()
    core = cluster[1].core
    core.progress[3].acknowledged(3)
    assert not core.may_take_proposals(3)
    core.progress[3].acknowledged(4)
    assert core.may_take_proposals(3)


def test_voter_that_never_stored_an_entry_completes_a_quorum() -> None:
    cluster = with_late_member()
    del cluster.replicas[1]
    cluster.heal()
    cluster.tick(TIMEOUT_TICKS)
    write = cluster.put(3, b"/a")
    cluster.tick()
    assert isinstance(write.outcome, Event)


def test_blank_learner_publishes_its_name() -> None:
    """Another machine can then replace the learner by that name."""
    cluster = led_by_one()
    cluster.add(1, "http://127.0.0.1:2389")
    cluster.tick()
    (learner,) = cluster[1].core.membership.learners
    cluster.drop = lambda frame: type(frame) is Append and frame.to == learner
    cluster.join(learner, "new")
    cluster.tick(3)
    assert cluster[1].members[learner].name == "new"


def test_started_voter_does_not_wait_for_a_new_leader_to_probe_it() -> None:
    cluster = led_by_one()
    cluster.drop = lambda frame: type(frame) is Append and frame.to == 3
    cluster[1].transfer_leadership(2)
    cluster.tick()
    assert cluster[2].core.progress[3].match == 0
    assert cluster[2].core.may_take_proposals(3)
