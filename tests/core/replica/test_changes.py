"""Membership changes, from the client's request through the leader's queue to the log."""

import random

import pytest

from kvraft.core import ids
from kvraft.core.raft.core import Role
from kvraft.core.raft.entry import ConfChange, ConfChangeKind, EntryKind, decode_conf_change
from kvraft.core.raft.message import Append
from kvraft.core.replica import limits
from kvraft.core.replica import replica as replica_module
from kvraft.core.replica.changes import (
    RESEND_TICKS,
    SAFETY_WAIT_TICKS,
    ChangeReply,
    ChangeRequest,
    PendingChanges,
    WaitingChange,
)
from kvraft.core.replica.outcomes import (
    ChangeKind,
    ChangeRejection,
    MemberChange,
    MemberChangeError,
    MemberInfo,
    Unavailable,
)
from tests.core.replica.replicas import (
    ELECTION_TICKS,
    TIMEOUT_TICKS,
    Cluster,
    Completion,
    infos,
    led_by_one,
)

NEW = "http://127.0.0.1:7777"


def changes_in(cluster: Cluster, number: int) -> list[ConfChangeKind]:
    """Return the membership changes in a member's log after bootstrap."""
    core = cluster[number].core
    entries = core.log.slice(core.log.first, core.log.last)
    kinds = [decode_conf_change(e.data).kind for e in entries if e.kind == EntryKind.CONFIG]
    return [ConfChangeKind(kind) for kind in kinds if kind != ConfChangeKind.ADD_VOTER]


def added(done: Completion) -> MemberInfo:
    assert isinstance(done.outcome, MemberInfo), done.outcome
    return done.outcome


def rejected(done: Completion) -> ChangeRejection:
    assert isinstance(done.outcome, MemberChangeError), done.outcome
    return done.outcome.reason


# --- what a change does ------------------------------------------------------------------


@pytest.mark.parametrize("via", [1, 2])
def test_new_member_is_added_as_a_learner(cluster: Cluster, via: int) -> None:
    index = cluster[1].store.index
    done = cluster.add(via, NEW)
    cluster.tick()
    info = added(done)
    seconds = cluster.clock.wall_ns() // 10**9
    assert info.id in {ids.member_id([NEW], "", seconds - late) for late in (0, 1)}
    assert (info.name, info.peer_urls, info.client_urls) == ("", (NEW,), ())
    assert cluster[via].members[info.id] == info
    assert {cluster[number].store.index for number in (1, 2, 3)} == {index + 1}
    assert cluster[1].core.membership.learners == (info.id,)


def test_a_learner_is_not_promoted_during_a_leadership_transfer(cluster: Cluster) -> None:
    done = cluster.add(1, NEW)
    cluster.tick()
    member = added(done).id
    cluster.isolate(2)
    cluster[1].transfer_leadership(2)
    cluster.join(member, "new")
    cluster.tick(3)
    core = cluster[1].core
    assert (core.leadership.transferee, core.membership.learners) == (2, (member,))
    cluster.tick(ELECTION_TICKS)
    assert member in cluster[1].core.membership.voters


def test_a_new_member_votes_once_it_has_caught_up() -> None:
    cluster = led_by_one(1)
    done = cluster.add(1, NEW)
    cluster.settle()
    member = added(done).id
    for _ in range(5):
        cluster.tick(ELECTION_TICKS)
        write = cluster.put(1, b"/a")
        cluster.settle()
        assert write.outcome, "an absent learner must not block writes"
    assert not cluster[1].core.membership.voters[1:]
    new = cluster.join(member, "new")
    assert not new.readiness.has_replayed()
    index = cluster[1].store.index
    cluster.tick(4)
    assert cluster[1].core.membership.voters == (1, member)
    assert cluster[1].store.index == index + 1, "only publishing its name counts"
    assert new.readiness.has_replayed()
    assert new.members[member].name == "new"
    through = cluster.put(member, b"/b")
    cluster.tick()
    assert through.outcome
    assert cluster[1].store.digest() == new.store.digest()


def test_retries_of_an_unsafe_change_do_not_block_a_promotion(cluster: Cluster) -> None:
    member = added_after(cluster, cluster.add(1, NEW))
    cluster.isolate(3)
    cluster.tick(ELECTION_TICKS)
    cluster.join(member, "new")
    for _ in range(ELECTION_TICKS):
        cluster.add(1, "http://127.0.0.1:7778")
        cluster.remove(1, 2)
        cluster.tick()
        if member in cluster[1].core.membership.voters:
            break
    assert member in cluster[1].core.membership.voters


def test_learner_serves_writes_and_reads(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = led_by_one(1)
    member = added_learner(cluster, monkeypatch)
    write, read = cluster.put(member, b"/a"), cluster.read(member)
    cluster.tick()
    assert write.outcome
    assert read.outcome is None
    assert cluster.value(member, b"/a") == b"v"


def added_learner(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> int:
    """Add and start a member that stays a learner because promotion is disabled."""
    done = cluster.add(1, NEW)
    cluster.settle()
    member = added(done).id
    cluster.join(member, "new")
    monkeypatch.setattr(cluster[1]._changes.leader, "_promote_learner", lambda: None)
    cluster.tick(2)
    assert cluster[1].core.membership.learners == (member,)
    return member


def test_update_changes_peer_urls(cluster: Cluster) -> None:
    index = cluster[1].store.index
    done = cluster.change(2, MemberChange(ChangeKind.UPDATE, 3, (NEW, "http://a:1")))
    cluster.tick()
    assert added(done).peer_urls == (NEW, "http://a:1")
    assert cluster[1].members[3] == infos(3)[2]._replace(
        peer_urls=(NEW, "http://a:1"), client_urls=cluster[1].members[3].client_urls
    )
    assert cluster[1].store.index == index + 1


@pytest.mark.parametrize("via", [1, 2])
def test_removed_member_is_gone_and_cannot_be_changed_again(cluster: Cluster, via: int) -> None:
    index = cluster[1].store.index
    done = cluster.remove(via, 3)
    cluster.tick()
    assert done.outcome is None
    for number in (1, 2):
        assert sorted(cluster[number].members) == [1, 2]
        assert cluster[number].store.index == index + 2
        assert cluster[number].is_removed(3)
    assert rejected_after(cluster, cluster.remove(via, 3)) is ChangeRejection.REMOVED_MEMBER
    moved = cluster.change(via, MemberChange(ChangeKind.UPDATE, 3, (NEW,)))
    assert rejected_after(cluster, moved) is ChangeRejection.REMOVED_MEMBER


def rejected_after(
    cluster: Cluster, done: Completion, ticks: int = SAFETY_WAIT_TICKS + 2
) -> ChangeRejection:
    cluster.tick(ticks)
    return rejected(done)


def test_a_leader_that_is_removed_transfers_leadership_first(cluster: Cluster) -> None:
    done = cluster.remove(1, 1)
    cluster.tick(2)
    assert done.outcome is None
    assert 1 not in cluster[1].members
    assert cluster[1].core.role is Role.FOLLOWER
    successor = next(cluster[n] for n in (2, 3) if cluster[n].core.role is Role.LEADER)
    assert successor.core.term == cluster[1].core.term == 3, "one transfer, no timeout"


def test_last_member_can_be_removed_only_without_strict_reconfig() -> None:
    strict = led_by_one(1)
    assert rejected_after(strict, strict.remove(1, 1)) is ChangeRejection.NOT_SAFE
    cluster = led_by_one(1, strict_reconfig=False)
    done = cluster.remove(1, 1)
    cluster.settle()
    assert done.outcome is None
    assert not cluster[1].may_leave()
    cluster.tick(ELECTION_TICKS)
    assert cluster[1].may_leave()


# --- rejections --------------------------------------------------------------------------


@pytest.mark.parametrize("via", [1, 2])
@pytest.mark.parametrize(
    ("change", "reason"),
    [
        (MemberChange(ChangeKind.ADD, 0, ()), ChangeRejection.BAD_URLS),
        (MemberChange(ChangeKind.ADD, 0, ("ftp://a:1",)), ChangeRejection.BAD_URLS),
        (MemberChange(ChangeKind.UPDATE, 1, ("http://a",)), ChangeRejection.BAD_URLS),
        (MemberChange(ChangeKind.ADD, 0, infos(1)[0].peer_urls), ChangeRejection.URL_EXISTS),
        (MemberChange(ChangeKind.UPDATE, 2, infos(1)[0].peer_urls), ChangeRejection.URL_EXISTS),
        (MemberChange(ChangeKind.UPDATE, 7, (NEW,)), ChangeRejection.UNKNOWN_MEMBER),
        (MemberChange(ChangeKind.REMOVE, 7), ChangeRejection.UNKNOWN_MEMBER),
        (MemberChange(ChangeKind.REMOVE, 0), ChangeRejection.UNKNOWN_MEMBER),
    ],
)
def test_invalid_change_is_rejected_without_a_log_entry(
    cluster: Cluster, via: int, change: MemberChange, reason: ChangeRejection
) -> None:
    last = cluster[1].core.log.last
    assert rejected_after(cluster, cluster.change(via, change)) is reason
    assert cluster[1].core.log.last == last


def test_duplicate_addition_within_a_second_is_rejected(cluster: Cluster) -> None:
    one, two = cluster.add(1, NEW), cluster.add(2, NEW)
    cluster.tick(2)
    outcomes = sorted((one.outcome, two.outcome), key=lambda one: isinstance(one, MemberInfo))
    assert outcomes[0] == MemberChangeError(ChangeRejection.ID_EXISTS)


def test_deposed_leader_does_not_reject_a_change_based_on_stale_members(cluster: Cluster) -> None:
    cluster.isolate(1)
    done = cluster.remove(1, 7)
    cluster.tick(2)
    assert not done.outcomes, "7 might have been added since"
    cluster.tick(3 * ELECTION_TICKS)
    cluster.heal()
    cluster.tick(5)
    assert rejected(done) is ChangeRejection.UNKNOWN_MEMBER


def test_concurrent_additions_get_definite_outcomes_promptly(cluster: Cluster) -> None:
    done = [cluster.add(number, f"http://127.0.0.1:{8000 + number}") for number in (1, 2, 3)]
    cluster.tick(SAFETY_WAIT_TICKS + 3)
    outcomes = [one.outcome for one in done]
    assert sum(isinstance(outcome, MemberInfo) for outcome in outcomes) == 2
    assert [o.reason for o in outcomes if isinstance(o, MemberChangeError)] == [
        ChangeRejection.NOT_SAFE
    ]
    assert len(cluster[1].members) == 5


def test_concurrent_additions_all_succeed_without_strict_reconfig() -> None:
    cluster = led_by_one(strict_reconfig=False)
    done = [cluster.add(number, f"http://127.0.0.1:{8000 + number}") for number in (1, 2, 3)]
    cluster.tick(2)
    assert len({added(one).id for one in done}) == 3


def test_unreachable_member_does_not_count_toward_a_safe_quorum(cluster: Cluster) -> None:
    cluster.isolate(3)
    cluster.tick(ELECTION_TICKS)
    assert rejected_after(cluster, cluster.add(2, NEW)) is ChangeRejection.NOT_SAFE
    assert rejected_after(cluster, cluster.remove(1, 2)) is ChangeRejection.NOT_SAFE
    gone = cluster.remove(2, 3)
    cluster.tick(2)
    assert gone.outcome is None, "removing the unreachable member is safe"
    assert added_after(cluster, cluster.add(1, NEW))


def added_after(cluster: Cluster, done: Completion) -> int:
    cluster.tick(2)
    return added(done).id


def test_new_leader_waits_for_replies_before_the_safety_check(cluster: Cluster) -> None:
    done = cluster.add(1, NEW)
    cluster.isolate(3)
    cluster[1].core.progress[3].has_replied = False
    cluster.settle()
    assert not done.outcomes
    cluster.heal()
    cluster.tick(2)
    assert added(done)


# --- at most once, with an outcome -------------------------------------------------------


def test_a_repeated_frame_gets_a_reply_and_is_not_appended_again(cluster: Cluster) -> None:
    cluster.drop = lambda frame: isinstance(frame, (ChangeReply, Append)) and frame.to == 2
    done = cluster.add(2, NEW)
    cluster.settle()
    for _ in range(5):
        cluster.tick()
    assert not done.outcomes
    assert sum(isinstance(frame, ChangeReply) for frame in cluster.lost) > 1
    cluster.heal()
    cluster.tick(4)
    assert added(done)
    assert changes_in(cluster, 1) == [ConfChangeKind.ADD_LEARNER]


def test_change_lost_with_the_leader_is_applied_by_the_next_leader() -> None:
    cluster = led_by_one(5)
    cluster.drop = lambda frame: isinstance(frame, ChangeRequest)
    done = cluster.add(2, NEW)
    cluster.settle()
    cluster.isolate(1)
    cluster.tick(3 * ELECTION_TICKS, only={2, 3, 4, 5})
    assert added(done)
    assert changes_in(cluster, 2).count(ConfChangeKind.ADD_LEARNER) == 1


def test_change_appended_by_the_old_leader_is_not_repeated(cluster: Cluster) -> None:
    done = cluster.add(2, NEW)
    cluster.drop = lambda frame: isinstance(frame, Append) and frame.to == 3
    cluster.slow.add(1)
    cluster.settle()  # the entry reaches 2, which cannot know whether it is committed
    cluster.isolate(1)
    cluster.tick(4 * ELECTION_TICKS, only={2, 3})
    assert added(done)
    assert changes_in(cluster, 2).count(ConfChangeKind.ADD_LEARNER) == 1


def test_change_without_a_leader_fails_definitely() -> None:
    cluster = Cluster(3)
    cluster.drop = lambda _: True
    done = cluster.add(2, NEW)
    cluster.tick(TIMEOUT_TICKS)
    assert done.unavailable == (replica_module.TIMED_OUT, True)


def test_forwarded_change_times_out_with_unknown_outcome(cluster: Cluster) -> None:
    cluster.drop = lambda frame: isinstance(frame, (ChangeRequest, Append))
    done = cluster.add(2, NEW)
    cluster.tick(TIMEOUT_TICKS)
    assert done.unavailable.definite is False


def test_reply_to_a_timed_out_change_does_not_duplicate_the_next_change(cluster: Cluster) -> None:
    """The leader replies to the old change while the member's next change is already queued."""
    cluster[1].disk_full = True  # stalls its queue
    cluster.drop = lambda frame: isinstance(frame, ChangeRequest)
    lost = cluster.change(2, MemberChange(ChangeKind.UPDATE, 2, ("http://a:1",)))
    cluster.tick(2)  # the leader's deadline starts later than the member's
    cluster.heal()
    cluster.tick(TIMEOUT_TICKS - 2)
    assert lost.unavailable.definite is False
    done = cluster.change(2, MemberChange(ChangeKind.UPDATE, 3, (NEW,)))
    cluster.tick(2 * RESEND_TICKS)
    cluster[1].disk_full = False
    cluster.tick(2)
    assert added(done).peer_urls == (NEW,)
    assert changes_in(cluster, 1) == [ConfChangeKind.UPDATE]


def test_snapshot_of_the_same_term_makes_a_pending_change_uncertain() -> None:
    pending, done, unknown = (
        PendingChanges(1, 1),
        Completion(),
        Unavailable("unknown", definite=False),
    )
    pending.add(WaitingChange(7, ConfChange(ConfChangeKind.REMOVE, 3, b""), done, 0))
    pending.next(leader=2, term=4)
    pending.after_snapshot(4, Cluster(3)[1], unknown)
    assert done.outcomes == [unknown]


def test_pending_changes_fail_on_overload_full_disk_and_stop(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(limits, "MAX_WAITING_CHANGES", 2)
    cluster = Cluster(3)
    done = [cluster.add(1, f"http://a:{port}") for port in (1, 2, 3)]
    assert done[2].unavailable == (replica_module.OVERLOADED, True)
    cluster[1].disk_full = True
    assert cluster.remove(1, 2).unavailable == (replica_module.DISK_FULL, True)
    cluster[1].stop()
    assert done[0].unavailable == done[1].unavailable == (replica_module.STOPPED, False)


def test_full_leader_queue_rejects_a_change(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "MAX_QUEUED_CHANGES", 0)
    cluster = led_by_one()
    done = cluster.add(2, NEW)
    cluster.settle()
    assert done.unavailable == (replica_module.OVERLOADED, True)


@pytest.mark.parametrize("seed", range(20))
def test_each_change_is_applied_at_most_once_despite_frame_loss(seed: int) -> None:
    """Under random loss and elections, each outcome at any member must agree with the log."""
    rng = random.Random(seed)
    cluster = led_by_one(strict_reconfig=False)
    requested: list[tuple[str, Completion]] = []
    for number in range(12):
        cluster.lose(rng, rng.choice((0.0, 0.2, 0.6)))
        url = f"http://127.0.0.1:{8200 + number}"
        requested.append((url, cluster.add(rng.randint(1, 3), url)))
        cluster.tick(rng.randint(0, 2 * ELECTION_TICKS))
    cluster.heal()
    cluster.tick(TIMEOUT_TICKS + 4 * ELECTION_TICKS)
    members = cluster[1].members
    assert cluster[2].members == cluster[3].members == members
    for url, done in requested:
        count = sum(url in info.peer_urls for info in members.values())
        if isinstance(done.outcome, MemberInfo):
            assert count == 1
        elif isinstance(done.outcome, Unavailable) and not done.outcome.definite:
            assert count <= 1
        else:
            assert count == 0
