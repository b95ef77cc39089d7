"""Linearizable reads wait in batches for a confirmed round and its index, up to a timeout."""

from __future__ import annotations

from typing import cast

import pytest

from kvraft.core.raft.core import RaftCore
from kvraft.core.raft.entry import HardState
from kvraft.core.replica import limits
from kvraft.core.replica.outcomes import Unavailable
from kvraft.core.replica.reads import ReadQueue
from kvraft.core.storage import Identity, Recovered
from kvraft.core.store.store import Store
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


def test_a_failed_round_is_repeated_after_the_next_tick(readers: Readers) -> None:
    readers.add("a", 1)
    readers.queue.failed(readers.start())
    readers.add("b", 2)
    assert not readers.queue.wants_round(), "no busy loop"
    readers.queue.tick(0, LATE)
    readers.queue.confirmed(readers.start(), 3)
    readers.queue.release(3)
    assert readers.outcomes == {"a": [None], "b": [None]}


def test_waiting_in_flight_and_confirmed_reads_all_time_out(readers: Readers) -> None:
    readers.add("confirmed", 10)
    readers.queue.confirmed(readers.start(), 1000)
    readers.add("in round", 20)
    late_round = readers.start()
    readers.add("waiting", 30)
    readers.queue.tick(9, LATE)
    assert all(not outcomes for outcomes in readers.outcomes.values())
    readers.queue.tick(10, LATE)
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
    readers.start()
    readers.queue.tick(10, LATE)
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
    assert not cluster[1].readiness.auth_is_current()
    cluster.slow = set()
    cluster.write(1)
    cluster.tick(2 * ELECTION_TICKS)
    cluster[1].readiness.catch_up()
    cluster.tick()
    assert cluster[1].readiness.auth_is_current()
    assert cluster.value(1, b"/key") == b"new"


def test_pause_during_startup_does_not_end_the_wait_for_a_leader() -> None:
    cluster = restarted_after_a_write(3)
    cluster.isolate(1)
    cluster.clock.advance(60 * 10**9)
    cluster.tick()
    assert not cluster[1].readiness.auth_is_current()
    cluster.tick(2 * ELECTION_TICKS)
    assert cluster[1].readiness.auth_is_current()
