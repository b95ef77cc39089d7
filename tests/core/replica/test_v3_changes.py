"""Membership changes of the v3 API: learners that await promotion, and etcd 3's safety checks."""

import pytest

from kvraft.core.raft.entry import ConfChangeKind
from kvraft.core.replica import membership
from kvraft.core.replica.changes import SAFETY_WAIT_TICKS, ChangeRequest
from kvraft.core.replica.outcomes import (
    ChangeKind,
    ChangeRejection,
    MemberChange,
    MemberInfo,
    Unavailable,
)
from kvraft.server.runtime.frames import FRAME_NUMBERS, frame_from_wire
from tests.core.replica.replicas import ELECTION_TICKS, led_by_one

NEW, OTHER = "http://127.0.0.1:7777", "http://127.0.0.1:7778"


def change(cluster, kind, member=0, url=None, *, via=2, as_learner=False):
    """Return the outcome of a change, or the reason for its rejection."""
    done = cluster.change(via, MemberChange(kind, member, (url,) if url else (), True, as_learner))
    cluster.tick(SAFETY_WAIT_TICKS + 1)
    return getattr(done.outcome, "reason", done.outcome)


def add_learner(cluster, url=NEW):
    return change(cluster, ChangeKind.ADD, url=url, as_learner=True)


def test_learner_stays_a_learner_after_an_update_restarts_and_a_new_leader():
    cluster = led_by_one()
    learner = add_learner(cluster).id
    cluster.join(learner, "new")
    cluster.tick(3)
    assert change(cluster, ChangeKind.UPDATE, learner, OTHER).awaits_promotion
    for number in list(cluster.replicas):
        cluster.restart(number)  # from a snapshot
    cluster.tick(3 * ELECTION_TICKS)
    for replica in cluster.replicas.values():
        assert replica.core.leader
        assert replica.core.membership.learners == (learner,)
        assert replica.members[learner].awaits_promotion


@pytest.mark.parametrize("via", [1, 2])
def test_promotion_succeeds_once_and_only_after_the_learner_has_caught_up(via):
    cluster = led_by_one()
    learner = add_learner(cluster).id

    def promote(member):
        return change(cluster, ChangeKind.PROMOTE, member, via=via)

    assert promote(learner) is ChangeRejection.LEARNER_NOT_READY
    cluster.join(learner, "new")
    cluster.tick(3)
    assert not promote(learner).awaits_promotion
    assert all(learner in each.core.membership.voters for each in cluster.replicas.values())
    assert promote(learner) is ChangeRejection.NOT_LEARNER
    assert promote(77) is ChangeRejection.UNKNOWN_MEMBER
    assert add_learner(cluster, OTHER).awaits_promotion


def test_member_added_as_a_voter_is_promoted_automatically():
    cluster = led_by_one()
    added = change(cluster, ChangeKind.ADD, url=NEW)
    assert membership.was_added_as_voter(added.id, cluster[3].store.get_record)
    cluster.join(added.id, "new")
    cluster.tick(3)
    assert added.id in cluster[3].core.membership.voters


def test_only_one_of_two_concurrent_learners_is_added_and_removal_leaves_no_record():
    cluster = led_by_one()
    requests = [MemberChange(ChangeKind.ADD, 0, (url,), True, True) for url in (NEW, OTHER)]
    first, second = (cluster.change(via, request) for via, request in enumerate(requests, 2))
    cluster.tick()
    assert second.outcome.reason is ChangeRejection.TOO_MANY_LEARNERS
    assert change(cluster, ChangeKind.REMOVE, first.outcome.id) is None
    assert not [name for name in cluster[1].store.records() if name.endswith(b"/role")]


def test_a_follower_forwards_a_promotion_to_the_leader():
    cluster = led_by_one()
    learner = add_learner(cluster).id
    cluster.drop = lambda frame: type(frame) is ChangeRequest
    done = cluster.change(2, MemberChange(ChangeKind.PROMOTE, learner, v3=True))
    cluster.settle()
    frame = cluster.lost[-1]
    assert frame.kind == ConfChangeKind.PROMOTE
    assert frame_from_wire(FRAME_NUMBERS[ChangeRequest], frame) == frame
    cluster[1].receive(frame)
    cluster.tick(2)
    assert done.outcome.reason is ChangeRejection.LEARNER_NOT_READY


def test_member_confirms_its_own_removal_even_if_it_never_receives_the_commit():
    cluster = led_by_one()
    cluster.drop = lambda frame: frame.to == 2
    done = cluster.change(2, MemberChange(ChangeKind.REMOVE, 2, v3=True))
    cluster.settle()
    assert cluster[1].is_removed(2)
    cluster[2].removal_reported(1)
    assert done.outcomes == [None]


STARTED, UNHEALTHY = ChangeRejection.NOT_ENOUGH_STARTED, ChangeRejection.NOT_SAFE


# a-c: voters; A-C: not started; l: a learner that awaits promotion. "+" adds a voter, "+l" a
# learner, and "-x" removes x.
@pytest.mark.parametrize(
    ("names", "down", "operation", "expected"),
    [
        ("a", "", "+", None),
        ("al", "l", "+", None),
        ("aB", "B", "+", STARTED),
        ("abC", "C", "+", STARTED),
        ("abC", "C", "+l", UNHEALTHY),
        ("abc", "c", "+", UNHEALTHY),
        ("abc", "c", "+l", UNHEALTHY),
        ("abcde", "e", "+l", None),
        ("abcde", "e", "+", None),
        ("abcde", "de", "+l", UNHEALTHY),
        ("a", "", "-a", STARTED),
        ("al", "", "-a", STARTED),
        ("abC", "C", "-b", STARTED),
        ("abC", "C", "-C", None),
        ("abc", "c", "-b", UNHEALTHY),
        ("abcl", "c", "-b", UNHEALTHY),
        ("abc", "c", "-c", None),
        ("abcl", "cl", "-l", None),
    ],
)
def test_safety_checks_match_etcd_3(names, down, operation, expected):
    members = {
        ord(name): MemberInfo(ord(name), name if name.islower() else "", (), (), name == "l")
        for name in names
    }
    voters = tuple(ord(name) for name in names if name in "abc")
    status = membership.MembershipStatus(members, voters, lambda member: chr(member) not in down)
    if operation[0] == "+":
        requested = MemberChange(ChangeKind.ADD, 0, as_learner=operation == "+l")
    else:
        requested = MemberChange(ChangeKind.REMOVE, ord(operation[1]))
    risk = membership.v3_quorum_risk(status, requested)
    assert (risk and risk.reason) is expected


def test_the_last_voter_cannot_leave_a_learner_behind_even_without_strict_reconfig():
    cluster = led_by_one(1, strict_reconfig=False)
    learner = change(cluster, ChangeKind.ADD, url=NEW, via=1, as_learner=True).id
    assert change(cluster, ChangeKind.REMOVE, 1, via=1) is ChangeRejection.NOT_SAFE
    assert cluster[1].core.membership == ((1,), (learner,))


def test_an_addition_is_rejected_while_the_uncommitted_entries_are_at_their_limit():
    cluster = led_by_one(strict_reconfig=False)
    core = cluster[1].core
    core.settings = core.settings._replace(max_uncommitted_bytes=1000)
    cluster.slow = {2, 3}
    cluster.put(1, b"/large", bytes(1000))
    cluster.settle()
    outcome = change(cluster, ChangeKind.ADD, url=NEW, via=1)
    assert outcome == Unavailable("etcdserver: too many requests", definite=True)
    assert not core.log.configs
