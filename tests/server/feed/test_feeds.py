"""Observers hold the same keys as their member, even after they have missed a lot."""

from __future__ import annotations

import random
from types import SimpleNamespace

import pytest

from kvraft.server.feed.connection import ObserverConnection
from kvraft.server.feed.feeds import Feed, Feeds
from kvraft.server.observer.peer_port import ObserverPeers
from kvraft.server.observer.replica import MAX_DISTANCE, ClusterReplaced
from tests.server.observer.sources import (
    Member,
    SlowWire,
    Turns,
    Wire,
    assert_same,
    follow,
    observed,
)


def test_observers_end_up_with_everything(seed: int) -> None:
    print(f"seed {seed}")
    rng = random.Random(seed)
    turns = Turns()
    member = Member(turns)
    states = [observed() for _ in range(4)]
    feeds: dict[int, Feed] = {}
    for step in range(300):
        number = rng.randrange(len(states))
        feed = feeds.get(number)
        chance = rng.random()
        if chance < 0.6:
            member.put(f"/{rng.randrange(30)}", str(step))
        elif chance < 0.65:
            member.forget_log()
        elif feed is None:
            feeds[number] = follow(member, states[number])
        elif chance < 0.75:
            member.feeds.end(feed)
            del feeds[number]
        elif feed.paused:
            member.feeds.resume(feed)
        else:
            member.feeds.pause(feed)
        turns.one()
    for number, state in enumerate(states):
        member.feeds.resume(feeds.get(number) or follow(member, state))
        turns.all()
        assert_same(state, member)


def test_a_full_source_names_those_that_follow_it() -> None:
    turns = Turns()
    member = Member(turns)
    feeds = Feeds(member.replica, 1, turns.soon)
    first = feeds.admit(0, 0, ["http://b:1"])
    assert isinstance(first, Feed)
    feeds.begin(first, Wire(observed()))
    assert feeds.admit(0, 0, []) == ["http://b:1"]
    feeds.end(first)
    assert isinstance(feeds.admit(0, 0, []), Feed)


def test_evicted_snapshot_disconnects_its_observer() -> None:
    member = Member(Turns())
    member.put("/a", "1")
    member.forget_log()
    feed, aborted = follow(member, observed()), []
    feed.link = SimpleNamespace(abort=lambda: aborted.append(feed))
    (view,) = member.replica.store.views.all_open()
    view.on_evict()
    assert aborted == [feed]
    assert (len(member.feeds), member.replica.store.views.any_open()) == (0, False)


def test_observers_of_observers() -> None:
    turns = Turns()
    member, near, far = Member(turns), observed(), observed()
    near.feeds = Feeds(near.replica, 1, turns.soon)
    follow(member, near)
    follow(near, far)
    for number in range(20):
        member.put("/a", str(number))
        turns.all()
        assert_same(near, member)
        assert_same(far, member)


def test_observers_that_follow_each_other_notice() -> None:
    turns = Turns()
    member, near, far = Member(turns), observed(), observed()
    for state in (near, far):
        state.feeds = Feeds(state.replica, 2, turns.soon)
    lost = follow(member, near)
    follow(near, far, SlowWire(far, turns))
    turns.all()
    member.feeds.end(lost)
    follow(far, near, SlowWire(near, turns))
    with pytest.raises(ValueError, match="too long, or is a cycle"):
        turns.some(2 * MAX_DISTANCE)


def test_a_candidate_does_not_keep_observers_from_other_members() -> None:
    """Nobody but itself may ever hear of its term."""
    turns = Turns()
    candidate, leader, state = Member(turns, term=5, leads=False), Member(turns), observed()
    candidate.feeds.end(follow(candidate, state))
    assert state.replica.core.term < leader.replica.core.term
    follow(leader, state)
    assert_same(state, leader)


def test_a_write_is_waited_for() -> None:
    turns = Turns()
    member, state = Member(turns), observed()
    called: list[int] = []
    state.once_applied(member.replica.applied_index + 1, lambda: called.append(1))
    follow(member, state)
    assert not called
    member.put("/a", "1")
    assert called == [1]


def test_an_observer_ends_when_its_cluster_was_set_back() -> None:
    """It would else show the old keys until the cluster has written as much again."""
    turns = Turns()
    member, state = Member(turns), observed()
    feed = follow(member, state)
    for number in range(20):
        member.put("/a", str(number))
    member.feeds.end(feed)
    older = Member(turns, term=5)
    with pytest.raises(ClusterReplaced, match="was rolled back to index"):
        follow(older, state)


@pytest.mark.asyncio
async def test_an_observer_feeds_others_only_while_it_follows_a_source():
    follower = SimpleNamespace(search=SimpleNamespace(url=""))
    peers = ObserverPeers(observed(), follower, 1)
    assert peers.admit_observer(0, 0, []) == ()
    follower.search.url = "http://a:1"
    assert isinstance(peers.admit_observer(0, 0, []), ObserverConnection)


def test_observer_needs_one_snapshot_although_its_source_takes_others_meanwhile() -> None:
    turns = Turns()
    member, state = Member(turns), observed()
    replica, log = member.replica, member.replica.core.log
    member.forget_log()
    feed = follow(member, state)
    member.feeds.pause(feed)
    snapshot_index = replica.applied_index
    for number in range(20):
        member.put("/a", str(number))
    stored = list(log.entries)
    log.evict(replica.applied_index - 5)
    replica.snapshot_done(replica.begin_snapshot().meta)
    assert replica.retained_index() == snapshot_index

    member.feeds.resume(feed)
    turns.all()
    assert state.replica.applied_index == snapshot_index
    assert replica.log_read_done(replica.take_log_read(), stored)
    member.feeds.advance()
    assert_same(state, member)
    assert state.replica.snapshot_index == snapshot_index
    assert replica.retained_index() is None


def test_observer_that_waits_for_the_disk_is_not_told_that_it_is_current() -> None:
    turns = Turns()
    member, state = Member(turns), observed()
    replica = member.replica
    feed = member.feeds.admit(0, 0, (), state.checksum_and_clock())
    member.feeds.begin(feed, Wire(state))
    member.feeds.tick()
    member.feeds.pause(feed)
    member.put("/a", "1")
    replica.core.log.evict(replica.applied_index)
    replica.clock.advance(10**9)
    replica.up_to_date_ns = replica.clock.monotonic_ns()
    state.replica.clock.advance(10**9)
    feed.read_confirmed = True
    member.feeds.resume(feed)
    member.feeds.tick()
    assert (state.staleness_s(), feed.read_confirmed) == (1, True)


def test_log_is_retained_until_the_link_of_a_catching_up_observer_has_drained() -> None:
    turns = Turns()
    member, state = Member(turns), observed()
    member.forget_log()
    feed = follow(member, state)
    member.put("/a", "1")
    wire = feed.link

    def write_and_congest(data: bytes) -> None:
        wire.write(data)
        if feed.snapshot is None:
            member.feeds.pause(feed)

    feed.link = SimpleNamespace(write=write_and_congest)
    turns.all()
    assert_same(state, member)
    assert member.replica.retained_index() is not None
    member.feeds.resume(feed)
    assert member.replica.retained_index() is None
