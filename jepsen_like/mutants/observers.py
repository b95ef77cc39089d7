"""Mutants of observers, and of the members that feed them."""

from collections.abc import Callable
from typing import Any, Final

from jepsen_like.mutants.mutant import (
    Function,
    OneTest,
    Patch,
    SimRuns,
    define,
    replaces,
    wraps,
)
from jepsen_like.mutants.situations import ROUGH
from jepsen_like.sim.config import OBSERVER_FAULTS
from kvraft.core.raft.message import Heartbeat
from kvraft.core.store.request import Request
from kvraft.server.feed import feeds as feeding
from kvraft.server.feed.feeds import Feed, Feeds, Position
from kvraft.server.observer import replica as observing
from kvraft.server.observer.replica import MAX_DISTANCE, ObserverState
lazy from kvraft.core.replica.replica import Replica

OBSERVED: Final = ROUGH._replace(
    observers=4, feeds_of_member=1, snapshot_keep_entries=1,
    faults=("pause", "kill leader", "partition", "kill", *OBSERVER_FAULTS),
)  # fmt: skip
REPLACED: Final = OBSERVED._replace(
    faults=(), safety_ms=2_000, snapshot_keep_entries=50, replacements=3
)
STALE_SOURCES: Final = OBSERVED._replace(faults=("stale source",), fault_every_ms=1500)


class _Ahead:
    """A replica that claims to have applied its whole log."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica

    def __getattr__(self, name: str) -> Any:
        return getattr(self._replica, name)

    @property
    def applied_index(self) -> int:
        return self._replica.core.log.last


@wraps(Feeds, "advance")
def _sends_what_is_not_applied(original: Function, feeds: Feeds) -> None:
    replica = feeds._replica
    feeds._replica = _Ahead(replica)  # type: ignore[assignment]
    try:
        original(feeds)
    finally:
        feeds._replica = replica


@wraps(Feeds, "_verify")
def _resumes_too_late(original: Function, feeds: Feeds, feed: Feed) -> None:
    original(feeds, feed)
    log, (index, term) = feeds._replica.core.log, feed.position
    if index < feeds._replica.applied_index and log.term_at(index + 1) == term:
        feed.position = Position(index + 1, term)


@replaces(ObserverState, "once_applied")
def _responds_too_early(
    state: ObserverState, index: int, call: Callable[[], None], *, key_index: int = 0
) -> None:
    call()


@wraps(ObserverState, "receive")
def _circles(original: Function, state: ObserverState, frame: Any) -> None:
    if type(frame) is Heartbeat:
        frame = frame._replace(read_round=min(frame.read_round, MAX_DISTANCE - 1))
    original(state, frame)


@wraps(Feeds, "_send_piece")
def _forgets_changes_during_a_snapshot(original: Function, feeds: Feeds, feed: Any) -> None:
    original(feeds, feed)
    if feed.snapshot is not None:
        replica = feeds._replica
        feed.position = Position(replica.applied_index, replica.applied_term)


@wraps(ObserverState, "receive")
def _expires_by_itself(original: Function, state: ObserverState, frame: Any) -> None:
    original(state, frame)
    if type(frame) is Heartbeat:
        now_ns = state.replica.log_time.now_ns()
        state.replica.store.apply(Request.sync(now_ns))


def _sends_the_term_of_a_candidate() -> list[Patch]:
    return [(Feeds, "_term", lambda feeds: feeds._replica.core.term)]


def _trusts_index_and_term() -> list[Patch]:
    return [(module, "log_checksum", lambda replica, index: 1) for module in (feeding, observing)]


@replaces(Feeds, "poll")
def _trusts_heartbeats(feeds: Feeds) -> None:
    if feeds._replica.core.leader:
        feeds._on_poll_done(feeds._now_ns(), None)


MUTANTS: Final = (
    define(
        "feed what is not applied", "A source sends uncommitted entries to its observers.",
        _sends_what_is_not_applied,
        SimRuns(OBSERVED, "but no member has applied more"),
    ),
    define(
        "go on one entry late", "A reconnecting observer misses the next entry.",
        _resumes_too_late,
        SimRuns(OBSERVED, "is fed wrongly"),
    ),
    define(
        "changes lost during a snapshot",
        "Entries applied while an observer receives a snapshot are never sent to it.",
        _forgets_changes_during_a_snapshot,
        SimRuns(OBSERVED, "is fed wrongly"),
    ),
    define(
        "answer before it shows",
        "An observer acknowledges a write before it has applied that write.",
        _responds_too_early,
        SimRuns(OBSERVED, "yet comes before it"),
    ),
    define(
        "observers in a circle",
        "Observers that follow each other in a cycle consider themselves connected.",
        _circles,
        OneTest(
            "tests/server/feed/test_feeds.py::test_cycle_of_observers_is_detected",
            "DID NOT RAISE",
        ),
    ),
    define(
        "term without a leader",
        "A source sends its own term, even if no leader was elected in it.",
        _sends_the_term_of_a_candidate,
        OneTest(
            "tests/server/feed/test_feeds.py"
            "::test_candidates_term_does_not_stop_an_observer_from_following_the_leader",
            "core.term <= leader",
        ),
    ),
    define(
        "history by index and term",
        "A source assumes that an observer with a matching index and term shares its history.",
        _trusts_index_and_term,
        SimRuns(REPLACED, "is not a prefix of the cluster's"),
    ),
    define(
        "current by heartbeat",
        "A member reports its observers as current merely because it knows a leader.",
        _trusts_heartbeats,
        SimRuns(STALE_SOURCES, "was committed before"),
    ),
    define(
        "observer expires keys", "An observer expires keys by its own clock.",
        _expires_by_itself,
        SimRuns(OBSERVED, "differ"),
    ),
)  # fmt: skip
