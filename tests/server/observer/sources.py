"""A member and observers in one process, without network, disk or clock."""

from __future__ import annotations

import random
from collections import deque
from collections.abc import Callable
from functools import partial

from kvraft.core.raft.entry import SnapshotMeta
from kvraft.core.storage import Recovered
from kvraft.core.store.request import Op, Request
from kvraft.core.store.store import Store
from kvraft.lib.clock import ManualClock
from kvraft.server.bootstrap import replica_builder
from kvraft.server.bootstrap.settings import ServerSettings, parse
from kvraft.server.feed.feeds import Feed, Feeds
from kvraft.server.observer.replica import ObserverState, SourceFrames


class Turns:
    """Calls for the next turns of a loop that does not exist."""

    def __init__(self) -> None:
        self._calls: deque[Callable[[], None]] = deque()

    def soon(self, call: Callable[[], None]) -> None:
        self._calls.append(call)

    def one(self) -> None:
        """Let one turn pass."""
        for _ in range(len(self._calls)):
            self._calls.popleft()()

    def some(self, count: int) -> None:
        """Let so many turns pass."""
        for _ in range(count):
            self.one()

    def all(self) -> None:
        """Until nothing is left to do."""
        while self._calls:
            self.one()


class Wire:
    """Gives an observer what its source writes, as long as it reads."""

    def __init__(self, state: ObserverState) -> None:
        self._state = state
        self._frames = SourceFrames(state)

    def write(self, data: bytes) -> None:
        self._frames.feed(data)
        while self._state.is_applying:
            self._frames.feed(b"")

    def abort(self) -> None:
        raise AssertionError("no source ends in these tests")


class SlowWire(Wire):
    """Gives it to the observer in the next turn."""

    def __init__(self, state: ObserverState, turns: Turns) -> None:
        super().__init__(state)
        self._turns = turns

    def write(self, data: bytes) -> None:
        self._turns.soon(partial(super().write, data))


class Member:
    """A lone member whose disk takes everything at once."""

    def __init__(
        self, turns: Turns, room: int = 8, term: int = 1, leads: bool = True, later_ns: int = 0
    ) -> None:
        self.applies = True  # False: like a member that cannot write committed entries
        settings = parse([], {})
        assert isinstance(settings, ServerSettings)
        founding = replica_builder.new_cluster({"a": ("http://a:1",)}, "token", "a")
        entries, hard_state = replica_builder.initial_entries(founding.members)
        hard_state = hard_state._replace(term=term)
        self.replica = replica_builder.build_replica(
            replica_builder.replica_settings(settings),
            replica_builder.raft_settings(founding.identity.member_id, 10),
            random.Random(1),
            ManualClock(ManualClock().wall_ns() + later_ns),
            1,
            Recovered(founding.identity, hard_state, None, entries, []),
            Store(),
        )
        self.feeds = Feeds(self.replica, room, turns.soon)
        self.work()
        if leads:
            self.replica.core.campaign()
            self.work()

    def work(self) -> None:
        self.replica.begin_iteration()
        while (work := self.replica.take_work()) is not None:
            if work.persist is not None:
                self.replica.persisted(work.persist)
            if work.committed and self.applies:
                self.replica.apply(work.committed)
        self.feeds.advance()

    def put(self, key: str, value: str) -> None:
        request = Request(Op.SET, key.encode(), value.encode())
        self.replica.propose(request, lambda _: None)
        self.work()

    def forget_log(self) -> None:
        replica = self.replica
        meta = SnapshotMeta(replica.applied_index, replica.applied_term, replica.core.membership)
        replica.core.snapshot_taken(meta)
        replica.core.compact(meta.index)


def follow(source: Member | ObserverState, state: ObserverState, wire: Wire | None = None) -> Feed:
    """Have the observer follow from where it is."""
    replica = state.replica
    assert source.feeds is not None
    feed = source.feeds.admit(replica.applied_index, replica.applied_term, ())
    assert isinstance(feed, Feed)
    source.feeds.begin(feed, wire or Wire(state))
    return feed


def assert_same(state: ObserverState, member: Member) -> None:
    own, original = state.replica, member.replica
    assert own.applied_index == original.applied_index
    assert own.store.digest() == original.store.digest()
    assert own.members == original.members


def observed() -> ObserverState:
    settings = parse([], {})
    assert isinstance(settings, ServerSettings)
    return ObserverState(
        replica_builder.replica_settings(settings), 7, random.Random(1), ManualClock()
    )
