"""When a member sends its clients away."""

import pytest

from kvraft.core.raft.message import Append
from kvraft.core.replica.outcomes import Unavailable
from kvraft.core.replica.replica import DISK_STALLED
from kvraft.core.replica.staleness import HISTORY_MISMATCH, OUT_OF_SPACE, TOO_STALE, Staleness
from tests.core.replica.replicas import led_by_one

LIMIT_TICKS = 30


class Tracked:
    def __init__(self, size=3, max_behind_s=3, is_confirmed=True):
        self.cluster = led_by_one(size, max_behind_s=max_behind_s)
        if is_confirmed:
            for replica in self.cluster.replicas.values():
                replica.readiness.catch_up()
            self.cluster.settle()
        self.members = {n: Staleness(replica) for n, replica in self.cluster.replicas.items()}

    def after(self, ticks):
        """Return the reasons of the members that send clients away after this time."""
        for _ in range(ticks):
            self.cluster.tick()
            for member in self.members.values():
                member.tick()
            self.cluster.settle()
        reasons = {n: member.rejection_reason() for n, member in self.members.items()}
        return {n: reason for n, reason in reasons.items() if reason}


@pytest.mark.parametrize("size", [1, 3, 5])
def test_idle_members_are_current(size):
    assert Tracked(size).after(2 * LIMIT_TICKS) == {}


@pytest.mark.parametrize("sick", [1, 2], ids=["leader", "follower"])
def test_only_the_isolated_member_sends_clients_away_until_it_is_back(sick):
    tracked = Tracked()
    tracked.cluster.isolate(sick)
    assert not any(tracked.after(1) for _ in range(LIMIT_TICKS))
    assert all(tracked.after(1) == {sick: TOO_STALE} for _ in range(100))
    tracked.cluster.heal()
    assert tracked.after(5) == {}


def test_isolated_member_keeps_its_clients_by_default():
    tracked = Tracked(max_behind_s=0)
    tracked.cluster.isolate(2)
    assert tracked.after(2 * LIMIT_TICKS) == {}


def test_heartbeats_without_entries_do_not_make_a_member_current():
    tracked = Tracked()
    tracked.cluster.drop = lambda frame: type(frame) is Append and frame.to == 2
    tracked.cluster.put(1, b"/k")
    assert tracked.after(LIMIT_TICKS + 1) == {2: TOO_STALE}


def test_former_leader_with_a_hung_disk_and_no_pending_entry_is_stale():
    tracked = Tracked()
    tracked.cluster.slow.add(1)
    tracked.cluster[1].transfer_leadership(2)
    assert tracked.after(LIMIT_TICKS + 1) == {1: TOO_STALE}


def test_full_disk_sends_clients_away_only_while_another_member_leads():
    tracked = Tracked(max_behind_s=0)
    tracked.cluster[1].disk_full = tracked.cluster[2].disk_full = True
    assert tracked.after(0) == {2: OUT_OF_SPACE}
    tracked.cluster.isolate(2)
    assert tracked.after(LIMIT_TICKS) == {}


def test_full_disk_fails_the_waiting_write_once_another_member_leads():
    tracked = Tracked(max_behind_s=0)
    cluster = tracked.cluster
    cluster.slow.add(1)
    write = cluster.put(1, b"/k")
    cluster.settle()
    cluster[1].disk_full = True
    tracked.after(2)
    assert not write.outcomes

    cluster[1].transfer_leadership(2)
    assert tracked.after(2) == {1: OUT_OF_SPACE}
    assert write.outcome == Unavailable(DISK_STALLED, definite=False)
    assert cluster.value(2, b"/k") == b"v"


@pytest.mark.parametrize(("size", "is_prompt"), [(1, True), (3, False)])
def test_write_that_waits_for_full_disks_names_the_disk(size, is_prompt):
    tracked = Tracked(size, max_behind_s=0)
    cluster = tracked.cluster
    cluster.slow.update(cluster.replicas)
    write = cluster.put(1, b"/k")
    cluster.settle()
    tracked.after(1)
    assert not write.outcomes, "a disk that is only slow fails no write"
    for replica in cluster.replicas.values():
        replica.disk_full = True
    assert 1 not in tracked.after(1), "no other member can serve its clients"
    assert bool(write.outcomes) is is_prompt
    settings = cluster[1].settings
    tracked.after(settings.request_timeout_ms // settings.tick_ms)
    assert write.outcome == Unavailable(DISK_STALLED, definite=False)


def test_clients_return_after_a_full_disk_only_once_the_member_has_caught_up():
    tracked = Tracked(max_behind_s=0)
    cluster = tracked.cluster
    cluster.drop = lambda frame: type(frame) is Append and frame.to == 2
    cluster.put(1, b"/k")
    cluster[2].disk_full = True
    tracked.after(1)
    cluster[2].disk_full = False
    assert tracked.after(10) == {2: OUT_OF_SPACE}
    cluster.heal()
    assert tracked.after(LIMIT_TICKS) == {}
    assert cluster.value(2, b"/k") == b"v"


def stalled_after_timeouts(tracked, count):
    settings = tracked.cluster[1].settings
    assert tracked.after(int(count * settings.request_timeout_ms / settings.tick_ms)) == {}
    return {n for n, member in tracked.members.items() if member.is_stalled()}


def test_all_members_are_stalled_while_a_majority_cannot_write():
    tracked = Tracked(5, max_behind_s=0)
    assert not stalled_after_timeouts(tracked, 1.1)
    tracked.cluster.slow |= {3, 4, 5}
    tracked.cluster.put(1, b"/k")
    assert not stalled_after_timeouts(tracked, 0.9)
    assert stalled_after_timeouts(tracked, 0.2) == {1, 2, 3, 4, 5}


def test_leader_that_always_has_waiting_entries_is_not_stalled_while_some_commit():
    tracked = Tracked(max_behind_s=0)
    cluster = tracked.cluster
    for _ in range(4):
        cluster.drop = lambda frame: type(frame) is Append
        cluster.put(1, b"/k")
        assert not stalled_after_timeouts(tracked, 0.5)
        cluster.heal()
        while cluster[1].core.commit < cluster[1].core.log.last:
            cluster.tick()


def test_member_without_a_leader_does_not_blame_the_disks():
    tracked = Tracked(max_behind_s=0)
    tracked.cluster.isolate(1)
    tracked.cluster.put(1, b"/k")
    assert not stalled_after_timeouts(tracked, 1.1)


def test_member_that_had_a_leader_keeps_its_clients_beside_a_foreign_peer():
    tracked = Tracked(max_behind_s=0)
    tracked.cluster.isolate(2)
    tracked.cluster[2].readiness.record_handshake(3, is_same_cluster=False)
    assert tracked.after(LIMIT_TICKS) == {}
    assert tracked.cluster[2].readiness.accepting()


@pytest.mark.parametrize(
    ("size", "diverged", "had_quorum", "is_isolated"),
    [
        (3, [3], True, False),
        (3, [3], False, True),
        (3, [1, 3], True, True),
        (5, [4, 5], True, False),
        (5, [3, 4, 5], True, True),
    ],
)
def test_other_history_isolates_only_a_member_without_a_quorum(
    size, diverged, had_quorum, is_isolated
):
    tracked = Tracked(size, max_behind_s=0, is_confirmed=had_quorum)
    readiness = tracked.cluster[2].readiness
    tracked.cluster.isolate(2)
    assert tracked.after(LIMIT_TICKS) == {}
    assert readiness.accepting() is had_quorum

    for peer in diverged:
        readiness.record_handshake(peer, is_same_cluster=True, has_diverged=True)
    assert tracked.after(1) == ({2: HISTORY_MISMATCH} if is_isolated else {})
    assert readiness.accepting() is not is_isolated

    readiness.record_handshake(diverged[0], is_same_cluster=True)
    assert tracked.after(1) == {}
    assert readiness.accepting() is had_quorum
