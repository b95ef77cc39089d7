"""When a removed member may be told of its removal, and when it may stop."""

from __future__ import annotations

from kvraft.core.replica.membership import ELECTIONS_BEFORE_LEAVING, TICKS_BEFORE_LEAVING, Removals
from tests.core.replica.replicas import ELECTION_TICKS, Cluster, led_by_one

OWN, TICK, ELECTION = 1, 10, 100


def removals() -> Removals:
    return Removals(OWN, ELECTION, TICK)


def test_a_member_that_was_not_removed_stays() -> None:
    assert not removals().may_leave((2, 3), 10**9)


def test_others_are_told_once_it_is_on_the_disk() -> None:
    found = removals()
    assert found.may_report(5)
    found.applied(5, 20, 0)
    found.commit_saved(19)
    assert not found.may_report(5)
    assert not found.rejected
    found.commit_saved(20)
    assert found.may_report(5)
    assert found.rejected == {5}


def test_every_majority_of_the_others_must_know_of_the_removal() -> None:
    found = removals()
    found.applied(OWN, 20, 0)
    assert not found.may_leave((2, 3, 4), 10**9), "nobody seems to know"
    found.reported_by(2, 1000)
    found.reported_by(2, 1000)
    found.reported_by(9, 1000)
    soon = 1000 + TICKS_BEFORE_LEAVING * TICK
    assert not found.may_leave((2, 3, 4), soon)
    found.reported_by(3, 1000)
    assert not found.may_leave((2, 3, 4), soon - 1)
    assert found.may_leave((2, 3, 4), soon)


def test_of_two_others_one_is_in_every_majority() -> None:
    found = removals()
    found.applied(OWN, 20, 0)
    found.reported_by(2, 1000)
    assert found.may_leave((2, 3), 1000 + TICKS_BEFORE_LEAVING * TICK)


def test_the_only_remaining_voter_may_need_the_removed_member() -> None:
    """It may have lost the news of the commit with its power, and then ask the removed member."""
    found = removals()
    found.applied(OWN, 20, 0)
    found.reported_by(9, 1000)  # who has no vote
    assert not found.may_leave((2,), 10**9)
    found.reported_by(2, 10**9)
    assert found.may_leave((2,), 10**9)


def test_a_removed_member_that_does_not_know_the_others_waits_longer() -> None:
    found = removals()
    found.reported_by(2, 1000)
    late = 1000 + ELECTIONS_BEFORE_LEAVING * ELECTION
    assert not found.may_leave((2, 3, 4), late - 1)
    assert found.may_leave((2, 3, 4), late)


def test_the_last_member_does_not_wait() -> None:
    found = removals()
    found.own_removal_found(1000)
    found.own_removal_found(1050)
    assert not found.may_leave((), 1000 + ELECTION - 1)
    assert found.may_leave((), 1000 + ELECTION)


def removed_at_three() -> Cluster:
    cluster = led_by_one()
    told = cluster.remove(1, 3)
    cluster.settle()
    assert told.outcome is None
    cluster.tick()
    return cluster


def test_a_removal_is_made_durable_at_once() -> None:
    cluster = removed_at_three()
    for number in (1, 2):
        assert cluster[number].may_report_removal(3)
        assert cluster[number].removals.rejected == {3}
        assert not cluster[number].may_report_removal(2)


def test_a_removed_member_sends_its_clients_away() -> None:
    cluster = removed_at_three()
    third = cluster[3]
    assert third.removals.own_ns is not None, "the commit came with the last append"
    write, read, change = cluster.put(3, b"/a"), cluster.read(3), cluster.add(3, "http://a:1")
    for told in (write, read, change):
        assert told.refusal.definite
    assert not third.may_leave()
    for by in (1, 2):
        third.removal_reported(by)
    cluster.tick(TICKS_BEFORE_LEAVING)
    assert third.may_leave()


def test_being_told_is_enough_for_sending_clients_away(cluster: Cluster) -> None:
    cluster.isolate(3)
    waiting = cluster.put(3, b"/a")
    cluster.tick(2 * ELECTION_TICKS)
    cluster[3].removal_reported(1)
    assert not waiting.refusal.definite or waiting.refusal.cause
    assert cluster.put(3, b"/b").refusal.definite
