"""Mutants of the key space and of watches."""

from typing import Any, Final

from jepsen_like.mutants.mutant import (
    Function,
    OneTest,
    Patch,
    ProcessRun,
    SimRuns,
    define,
    replaces,
    wraps,
)
from jepsen_like.mutants.situations import ROUGH
from kvraft.core.store import watch
from kvraft.core.store.event import EXPIRE, Event
from kvraft.core.store.limits import HISTORY_EVENTS, WATCH_QUEUE
from kvraft.core.store.snapshot import Restorer
from kvraft.core.store.store import Store
from kvraft.core.store.watch import WatcherHub


@replaces(WatcherHub, "_deliver")
def _drop_on_overflow(hub: WatcherHub, watcher: Any, event: Any) -> None:
    if event.index < watcher.since_index:
        return
    if len(watcher.events) < WATCH_QUEUE:
        watcher.events.append(event)
        if not watcher.stream:
            hub.remove(watcher)
    hub.wake(watcher)


@wraps(WatcherHub, "_deliver")
def _future_index_ignored(original: Function, hub: WatcherHub, watcher: Any, event: Any) -> None:
    watcher.since_index = 0
    original(hub, watcher, event)


@wraps(WatcherHub, "_deliver")
def _quiet_watch_cleared(original: Function, hub: WatcherHub, watcher: Any, event: Any) -> None:
    if event.index - watcher.start_index > HISTORY_EVENTS:
        watcher.overflowed = True
        hub.remove(watcher)
        hub.wake(watcher)
    else:
        original(hub, watcher, event)


def _compare_ignored() -> list[Patch]:
    return [(Store, "_compare", lambda store, node, request: None)]


@wraps(Restorer, "finish")
def _snapshot_without_history(original: Function, restorer: Restorer) -> Any:
    state = original(restorer)
    state.history.slots.clear()
    return state


@wraps(Store, "_commit_event")
def _expired_directory_unnoticed(
    original: Function, store: Store, event: Event, removed: Any
) -> Any:
    return original(store, event, None if event.action is EXPIRE else removed)


@wraps(Event, "_removed_json")
def _created_again_at_its_end(original: Function, event: Event, key: bytes) -> Any:
    assert event.prev is not None
    created = b'"createdIndex":%d}' % event.prev.created
    modified = b'"createdIndex":%d}' % event.prev.modified
    return original(event, key).replace(created, modified)


MUTANTS: Final = (
    define(
        "drop an event on overflow", "A full watch queue silently drops events.",
        _drop_on_overflow,
        SimRuns(
            ROUGH._replace(
                faults=(), slow_watch_share=0.5, watch_share=0.2, think_ms=10, clients=5,
                safety_ms=3_000,
            ),
            "delivered index .* owed is|was never delivered",
        ),
        ProcessRun("pause one", 3, "left out|was never delivered|owed is"),
    ),
    define(
        "future index ignored",
        "A watch on a future index receives the next event, whatever its index.",
        _future_index_ignored,
        OneTest(
            "tests/core/store/test_watch.py::test_watch_from_a_future_index_skips_earlier_events",
            "assert",
        ),
        origin="watch on a future index",
    ),
    define(
        "quiet watch cleared", "A watch is closed when its start index leaves the event history.",
        _quiet_watch_cleared,
        OneTest(
            "tests/system/regressions/test_bugs_of_others.py::"
            "test_watch_survives_many_events_on_other_keys",
            "_indices",
        ),
        origin="quiet key watched past 1000 foreign events",
    ),
    define(
        "compare ignored", "A compare-and-swap always swaps.",
        _compare_ignored,
        SimRuns(ROUGH, "store index|the model says"),
    ),
    define(
        "snapshot without history", "Watchers miss events after a restore.",
        _snapshot_without_history,
        SimRuns(
            ROUGH._replace(digest_every=1 << 30),
            "stores of members|history refused|never delivered|owed is",
        ),
    ),
    define(
        "expired directory unnoticed",
        "The watchers of a key are not notified when its directory expires.",
        _expired_directory_unnoticed,
        SimRuns(ROUGH._replace(watch_share=0.2), "never delivered|owed is"),
    ),
    define(
        "told of what never was",
        "Watchers of nonexistent keys are notified when a directory is removed.",
        lambda: [(watch, "_exists", lambda node, names: True)],
        SimRuns(ROUGH._replace(watch_share=0.2), "owed is"),
    ),
    define(
        "created again at its end",
        "A delete event reports the key's modifiedIndex as its createdIndex.",
        _created_again_at_its_end,
        SimRuns(ROUGH, "store index .* shows"),
    ),
)  # fmt: skip
