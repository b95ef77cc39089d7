"""Linearizable reads wait in batches for a confirmed round and its index, up to a timeout."""

from types import SimpleNamespace
from typing import cast

import pytest

from kvraft.core.raft.core import RaftCore
from kvraft.core.raft.entry import ConfChange, ConfChangeKind, HardState, Membership
from kvraft.core.replica import limits
from kvraft.core.replica.outcomes import MemberInfo, Unavailable
from kvraft.core.replica.reads import Readiness, ReadQueue
from kvraft.core.storage import Identity, Recovered
from kvraft.core.store.store import Store
from tests.core.raft.drive import append, member, tick
from tests.core.replica.replicas import ELECTION_TICKS, Cluster, led_by_one

LATE = Unavailable("late", definite=True)


class FakeCore:
    """Records the requested rounds."""

    def __init__(self) -> None:
        self.rounds: list[int] = []

    def read_index(self, ctx: int) -> None:
        self.rounds.append(ctx)


class Readers:
    """A read queue, its core, and each reader's outcomes."""

    def __init__(self) -> None:
        self.queue = ReadQueue()
        self.core = FakeCore()
        self.outcomes: dict[str, list[Unavailable | None]] = {}

    def add(self, name: str, now_ns: int = 0) -> None:
        self.queue.add(now_ns, self.outcomes.setdefault(name, []).append)

    def start(self) -> int:
        """Start the next round and return its context."""
        assert self.queue.wants_round()
        self.queue.start_round(cast("RaftCore", self.core))
        return self.core.rounds[-1]


@pytest.fixture
def readers() -> Readers:
    return Readers()


def test_empty_read_queue_requests_no_confirmation_round(readers: Readers) -> None:
    assert not readers.queue.wants_round()


def test_read_is_released_when_its_read_index_is_applied(readers: Readers) -> None:
    readers.add("a")
    readers.queue.confirmed(readers.start(), 10)
    readers.queue.release(9)
    assert readers.outcomes["a"] == []
    readers.queue.release(10)
    readers.queue.release(11)
    assert readers.outcomes["a"] == [None]


def test_reads_that_arrive_during_a_round_share_the_next_round(readers: Readers) -> None:
    readers.add("a")
    first = readers.start()
    readers.add("b")
    readers.add("c")
    assert not readers.queue.wants_round(), "one at a time"
    readers.queue.confirmed(first, 10)
    readers.queue.release(100)
    assert readers.outcomes == {"a": [None], "b": [], "c": []}, "b and c came after it had begun"
    second = readers.start()
    assert second != first
    readers.queue.confirmed(second, 12)
    readers.queue.release(12)
    assert readers.outcomes == {"a": [None], "b": [None], "c": [None]}


def test_replies_to_other_rounds_are_ignored(readers: Readers) -> None:
    readers.queue.failed(1)
    readers.add("a")
    round_ = readers.start()
    readers.queue.confirmed(round_ + 1, 1)
    readers.queue.failed(round_ + 1)
    readers.queue.release(1)
    assert readers.outcomes["a"] == []
    readers.queue.confirmed(round_, 5)
    readers.queue.confirmed(round_, 1)
    readers.queue.release(1)
    assert readers.outcomes["a"] == [], "the first reply wins"
    readers.queue.failed(round_)
    readers.queue.release(5)
    assert readers.outcomes["a"] == [None]
    readers.add("b")
    assert readers.queue.wants_round()


def test_a_failed_round_is_repeated_after_the_next_tick(readers: Readers) -> None:
    readers.add("a", 1)
    readers.queue.failed(readers.start())
    readers.add("b", 2)
    assert not readers.queue.wants_round(), "no busy loop"
    readers.queue.tick(0, LATE)
    readers.queue.confirmed(readers.start(), 3)
    readers.queue.release(3)
    assert readers.outcomes == {"a": [None], "b": [None]}


def test_only_a_change_of_leader_repeats_a_failed_round_at_once(readers: Readers) -> None:
    readers.add("a")
    readers.queue.failed(readers.start())
    for is_change in (False, True):
        readers.queue.leader_elected()
        assert readers.queue.wants_round() is is_change


def test_next_round_waits_for_the_readers_that_were_just_released(readers: Readers) -> None:
    readers.add("a")
    readers.queue.confirmed(readers.start(), 1)
    readers.add("b")
    readers.queue.release(1)
    readers.queue.batching.begin_iteration()
    assert not readers.queue.wants_round()
    readers.add("a")
    assert readers.queue.wants_round()


def test_waiting_in_flight_and_confirmed_reads_all_time_out(readers: Readers) -> None:
    readers.add("confirmed", 10)
    readers.queue.confirmed(readers.start(), 1000)
    readers.add("in round", 20)
    late_round = readers.start()
    readers.add("waiting", 30)
    readers.queue.tick(9, LATE)
    assert all(not outcomes for outcomes in readers.outcomes.values())
    readers.queue.tick(10, LATE)
    assert readers.outcomes["confirmed"] == [LATE]
    readers.queue.tick(20, LATE)
    assert readers.outcomes == {"confirmed": [LATE], "in round": [LATE], "waiting": []}
    readers.queue.confirmed(late_round, 1)
    readers.queue.tick(30, LATE)
    readers.queue.release(1000)
    assert all(outcomes == [LATE] for outcomes in readers.outcomes.values())


def test_only_overdue_readers_of_a_round_time_out(readers: Readers) -> None:
    readers.add("old", 10)
    readers.add("new", 20)
    round_ = readers.start()
    readers.queue.tick(15, LATE)
    readers.queue.confirmed(round_, 1)
    readers.queue.release(1)
    assert readers.outcomes == {"old": [LATE], "new": [None]}


def test_new_round_starts_after_all_readers_of_a_round_time_out(readers: Readers) -> None:
    readers.add("old", 10)
    late_round = readers.start()
    readers.queue.tick(10, LATE)
    readers.queue.confirmed(late_round, 9)
    readers.add("new", 20)
    readers.queue.confirmed(readers.start(), 1)
    readers.queue.release(1)
    assert readers.outcomes == {"old": [LATE], "new": [None]}


def test_pending_reads_are_limited(readers: Readers, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "MAX_PENDING_READS", 1)
    readers.add("a")
    readers.add("b")
    assert readers.outcomes["a"] == []
    [rejection] = readers.outcomes["b"]
    readers.queue.fail_all(LATE)
    assert readers.outcomes == {"a": [LATE], "b": [rejection]}
    assert rejection is not None
    assert rejection.definite


def test_a_stop_fails_all_readers_once(readers: Readers) -> None:
    readers.add("confirmed")
    readers.queue.confirmed(readers.start(), 1000)
    readers.add("in round")
    readers.start()
    readers.add("waiting")
    readers.queue.fail_all(LATE)
    readers.queue.fail_all(LATE)
    readers.queue.release(1000)
    assert all(outcomes == [LATE] for outcomes in readers.outcomes.values())


def starting(applied=3, members=(1,), **options):
    """A replica that has recovered entries up to 3, of which 2 is committed, and its readiness."""
    core = member(terms=(1, 1), state=HardState(1, 0, 2), **options)
    replica = SimpleNamespace(core=core, applied_index=applied, barriers=[])
    replica.members, replica.read_barrier = dict.fromkeys(members), replica.barriers.append
    return replica, Readiness(replica, core)


@pytest.mark.parametrize(
    ("applied", "members", "is_ready"), [(2, [1], True), (3, [2], False), (1, [1], False)]
)
def test_member_applies_its_log_before_it_serves(applied, members, is_ready) -> None:
    replica, readiness = starting(applied, members)
    assert readiness.has_replayed() is is_ready
    readiness.catch_up()
    replica.barriers.pop()(None)
    assert readiness.accepting() is is_ready
    replica.members.clear()
    assert readiness.accepting() is is_ready


def test_member_repeats_one_quorum_read_until_it_has_caught_up() -> None:
    replica, readiness = starting()
    for outcome in (LATE, None):
        assert not readiness.accepting()
        readiness.catch_up()
        readiness.catch_up()
        replica.barriers.pop()(outcome)
    readiness.catch_up()
    assert (readiness.accepting(), replica.barriers) == (True, [])
    readiness.is_loading = True
    assert not readiness.accepting()


def test_member_serves_nothing_without_a_leader() -> None:
    replica, readiness = starting(membership=Membership((1, 2, 3), ()))
    readiness.catch_up()
    tick(replica.core, 2 * ELECTION_TICKS - 1)
    assert not readiness.is_unconfirmed(), "a leader may still be elected in time"
    tick(replica.core, 100 * ELECTION_TICKS)
    assert (readiness.accepting(), readiness.is_unconfirmed()) == (False, True)
    replica.barriers.pop()(None)
    tick(replica.core, 100 * ELECTION_TICKS)
    assert (readiness.accepting(), readiness.is_unconfirmed()) == (True, False)


def caught_up_learner(*, awaits_promotion=False):
    """A learner that has a leader, and took long to catch up."""
    replica, readiness = starting(membership=Membership((2, 3), (1,)))
    replica.members[1] = MemberInfo(1, "", (), (), awaits_promotion)
    follow(replica.core, 3 * ELECTION_TICKS)
    readiness.catch_up()
    replica.barriers.pop()(None)
    return replica.core, readiness


def follow(core: RaftCore, ticks: int) -> None:
    for _ in range(ticks):
        tick(core)
        core.step(append(3))


def test_new_member_serves_once_it_votes() -> None:
    core, readiness = caught_up_learner()
    assert (readiness.accepting(), readiness.awaits_vote()) == (False, True)
    core.apply_conf_change(ConfChange(int(ConfChangeKind.PROMOTE), 1, b""))
    assert (readiness.accepting(), readiness.awaits_vote()) == (True, False)


def test_member_added_as_a_learner_serves_without_a_vote() -> None:
    _, readiness = caught_up_learner(awaits_promotion=True)
    assert (readiness.accepting(), readiness.awaits_vote()) == (True, False)


def test_new_member_serves_but_is_not_ready_if_its_promotion_has_to_wait() -> None:
    core, readiness = caught_up_learner()
    follow(core, 2 * ELECTION_TICKS - 1)
    assert not readiness.accepting()
    follow(core, 1)
    assert (readiness.accepting(), readiness.awaits_vote()) == (True, True)


def test_member_is_cut_off_if_its_disk_stalls_the_commit_index_for_an_election_timeout() -> None:
    replica, readiness = starting()
    assert not readiness.is_cut_off()
    for last, commit, is_behind in ((3, 9, True), (4, 9, True), (5, 6, False)):
        replica.core.step(append(last, b"a", commit=commit))
        replica.core.ready()
        states = [readiness.tick() or readiness.is_cut_off() for _ in range(ELECTION_TICKS + 1)]
        assert states == [False] * ELECTION_TICKS + [is_behind]


def restarted_after_a_write(size: int) -> Cluster:
    """Member 1 has acknowledged a write, and was killed before it saved the commit index."""
    cluster = led_by_one(size)
    cluster.put(1, b"/key", b"new")
    cluster.settle()
    core = cluster[1].core
    state = HardState(core.term, core.vote, core.commit - 1)
    recovered = Recovered(Identity(0, 9), state, None, list(core.log.entries), [])
    cluster.replicas[1] = cluster._build(1, cluster[1].settings, recovered, Store())
    cluster.settle()
    return cluster


def test_sole_voter_serves_only_after_applying_its_whole_log() -> None:
    cluster = restarted_after_a_write(1)
    cluster.slow = {1}
    cluster.tick(5 * ELECTION_TICKS)
    assert not cluster[1].readiness.accepting()
    cluster.slow = set()
    cluster.write(1)
    cluster.tick(2 * ELECTION_TICKS)
    cluster[1].readiness.catch_up()
    cluster.tick()
    assert cluster[1].readiness.accepting()
    assert cluster.value(1, b"/key") == b"new"


def test_pause_during_startup_does_not_end_the_wait_for_a_leader() -> None:
    cluster = restarted_after_a_write(3)
    cluster.isolate(1)
    cluster.clock.advance(60 * 10**9)
    cluster.tick()
    assert not cluster[1].readiness.is_unconfirmed()
    cluster.tick(2 * ELECTION_TICKS)
    assert cluster[1].readiness.is_unconfirmed()
