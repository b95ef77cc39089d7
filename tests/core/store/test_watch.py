"""The events of each watcher, live and from the history."""

import pytest

from kvraft.core.store.errors import ErrorKind, StoreError
from kvraft.core.store.limits import HISTORY_EVENTS, WATCH_QUEUE
from kvraft.core.store.request import Op
from kvraft.core.store.store import Store
from kvraft.core.store.watch import Watcher
from tests.core.store.drive import NOW, NS, at, chunks_of, copy_of, do, put, remove, taken


def watch(store: Store, path: bytes, since: int = 0) -> Watcher:
    return store.watch(path, False, True, since)


def watch_below(store: Store, path: bytes, since: int = 0) -> Watcher:
    return store.watch(path, True, True, since)


def paths(watcher: Watcher) -> list[str]:
    return [path for _, path, _ in taken(watcher)]


# --- live -------------------------------------------------------------------------------


def test_one_shot_watch_closes_after_one_event(store: Store) -> None:
    watcher = store.watch(b"/k/", False, False, 0)
    assert (watcher.path, watcher.start_index, store.hub.count) == (b"/k", 0, 1)
    put(store, b"/k")
    put(store, b"/k")
    assert taken(watcher) == [("set", "/k", 1)]
    assert watcher.closed
    assert not watcher.overflowed
    assert store.hub.count == 0


def test_watchers_share_the_event(store: Store) -> None:
    watchers = [watch(store, b"/k") for _ in range(3)]
    event = put(store, b"/k")
    assert all(watcher.events[0] is event for watcher in watchers)


def test_watch_skips_hidden_components_below_the_watched_key(store: Store) -> None:
    root, above, own, inside = (
        watch_below(store, b"/"),
        watch_below(store, b"/d"),
        watch(store, b"/d/_h"),
        watch_below(store, b"/d/_h"),
    )
    for path in (b"/d/_h", b"/d/x/_h/y", b"/d/x_"):
        put(store, path)
    remove(store, b"/d/_h")
    for path in (b"/d/_h/y", b"/d/_h/_z", b"/d/_h/z/_w"):
        put(store, path)
    assert paths(root) == paths(above) == ["/d/x_"]
    assert paths(own) == ["/d/_h", "/d/_h"]
    assert paths(inside) == ["/d/_h", "/d/_h", "/d/_h/y"]


@pytest.mark.parametrize("expires", [False, True])
def test_directory_removal_notifies_watchers_of_existing_descendants(
    store: Store, expires: bool
) -> None:
    put(store, b"/d/x/_h")
    put(store, b"/dd/x")
    put(store, b"/d/f")
    existing = [watch(store, b"/d/x"), watch_below(store, b"/d/x/_h"), watch(store, b"/d/f")]
    others = [watch(store, b"/d/y"), watch_below(store, b"/d/f/y"), watch(store, b"/dd/x")]
    gone = watch_below(store, b"/d")
    if expires:
        do(store, Op.UPDATE, b"/d", ttl_seconds=1)
        at(store, NOW + NS)
    else:
        put(store, b"/unrelated")
        remove(store, b"/d", recursive=True)
    action = "expire" if expires else "delete"
    assert all(taken(watcher) == [(action, "/d", 5)] for watcher in existing)
    assert all(taken(watcher) == [] for watcher in others)
    assert taken(gone)[-1] == (action, "/d", 5)


def test_directory_removal_skips_a_sibling_with_the_same_prefix(store: Store) -> None:
    put(store, b"/d/f")
    live = watch(store, b"/d-f")
    remove(store, b"/d", recursive=True)
    assert taken(live) == []
    assert taken(watch(store, b"/d-f", since=1)) == []


def test_a_removed_key_is_reported_once(store: Store) -> None:
    put(store, b"/k")
    watcher = watch_below(store, b"/k")
    remove(store, b"/k")
    put(store, b"/k", ttl_seconds=1)
    at(store, NOW + NS)
    put(store, b"/k")
    do(store, Op.COMPARE_AND_DELETE, b"/k", prev_value=b"v")
    actions = [action for action, _, _ in taken(watcher)]
    assert actions == ["delete", "set", "expire", "set", "compareAndDelete"]


def test_rejections_and_refreshes_wake_no_watcher(store: Store) -> None:
    put(store, b"/k", ttl_seconds=5)
    watcher = watch(store, b"/k")
    with pytest.raises(StoreError):
        do(store, Op.CREATE, b"/k")
    put(store, b"/k", refresh=True, ttl_seconds=9)
    assert not watcher.events
    assert store.take_woken() == []


def test_watch_from_a_future_index_skips_earlier_events() -> None:
    store = Store()
    watcher = watch(store, b"/k", since=3)
    for _ in range(4):
        put(store, b"/k")
    assert [index for _, _, index in taken(watcher)] == [3, 4]


def test_unwatch_closes_the_watcher_and_is_idempotent(store: Store) -> None:
    watcher = watch(store, b"/k")
    store.unwatch(watcher)
    store.unwatch(watcher)
    put(store, b"/k")
    assert watcher.closed
    assert not watcher.events
    assert store.hub.count == 0


def test_woken_watchers_are_listed_once(store: Store) -> None:
    first, second = watch(store, b"/k"), watch_below(store, b"/")
    watch(store, b"/other")
    put(store, b"/k")
    put(store, b"/k")
    assert store.take_woken() == [first, second]
    assert store.take_woken() == []
    put(store, b"/x")
    assert store.take_woken() == [second]


def test_a_full_queue_closes_the_watch(store: Store) -> None:
    watcher = watch(store, b"/k")
    for _ in range(WATCH_QUEUE):
        put(store, b"/k")
    assert not watcher.closed
    store.take_woken()
    put(store, b"/k")
    assert (watcher.closed, watcher.overflowed) == (True, True)
    assert store.take_woken() == [watcher]
    put(store, b"/k")
    assert [index for _, _, index in taken(watcher)] == list(range(1, WATCH_QUEUE + 1))
    assert store.take_woken() == []


def test_a_queue_that_is_read_never_fills(store: Store) -> None:
    watcher = watch(store, b"/k")
    for number in range(3 * WATCH_QUEUE):
        put(store, b"/k")
        if number % WATCH_QUEUE == WATCH_QUEUE - 1:
            taken(watcher)
    assert not watcher.closed


def test_past_events_do_not_fill_the_queue(store: Store) -> None:
    for _ in range(5 * WATCH_QUEUE):
        put(store, b"/k")
    watcher = watch(store, b"/k", since=1)
    for _ in range(WATCH_QUEUE):
        put(store, b"/k")
    assert not watcher.closed
    put(store, b"/k")
    assert watcher.overflowed
    assert len(watcher.events) == 6 * WATCH_QUEUE


# --- the history ------------------------------------------------------------------------


def test_past_event_is_delivered_immediately(store: Store) -> None:
    put(store, b"/k", b"1")
    put(store, b"/x")
    put(store, b"/k", b"2")
    one = store.watch(b"/k", False, False, 1)
    assert (taken(one), one.closed, one.start_index) == ([("set", "/k", 1)], True, 3)
    later = store.watch(b"/k", False, False, 2)
    assert taken(later) == [("set", "/k", 3)]
    assert store.hub.count == 0
    assert store.take_woken() == []


def test_watch_from_history_skips_only_hidden_direct_children(store: Store) -> None:
    for path in (b"/d/_h/x", b"/d/x/_y", b"/_d", b"/d/z"):
        put(store, path)
    assert paths(watch_below(store, b"/d", since=1)) == ["/d/x/_y", "/d/z"]
    assert paths(watch_below(store, b"/", since=1)) == ["/d/_h/x", "/d/x/_y", "/d/z"]
    assert paths(watch(store, b"/d/_h/x", since=1)) == ["/d/_h/x"]
    assert paths(watch_below(store, b"/d/_h", since=1)) == ["/d/_h/x"]


def test_directory_removal_in_history_matches_watches_of_descendants(store: Store) -> None:
    put(store, b"/pre/x")
    remove(store, b"/pre", recursive=True)
    put(store, b"/pre/x")
    do(store, Op.UPDATE, b"/pre", ttl_seconds=1)
    at(store, NOW + NS)
    for recursive in (False, True):
        watcher = store.watch(b"/pre/never/was", recursive, True, 1)
        assert taken(watcher) == [("delete", "/pre", 2), ("expire", "/pre", 5)]
        assert taken(store.watch(b"/prefix", recursive, True, 1)) == []
    put(store, b"/f")
    remove(store, b"/f")
    assert taken(watch(store, b"/f/x", since=6)) == []


def test_watch_before_the_oldest_index_raises_history_cleared(store: Store) -> None:
    for _ in range(HISTORY_EVENTS):
        put(store, b"/k")
    assert taken(store.watch(b"/k", False, False, 1))
    put(store, b"/k")
    do(store, Op.PUT_RECORD, b"/0/version", b"")
    for stream in (False, True):
        with pytest.raises(StoreError) as caught:
            store.watch(b"/k", False, stream, 2)
        assert caught.value.kind is ErrorKind.HISTORY_CLEARED
        assert caught.value.cause == b"the requested history has been cleared [3/2]"
        assert caught.value.index == HISTORY_EVENTS + 2
    assert len(watch(store, b"/k", since=3).events) == HISTORY_EVENTS - 1


def test_watch_on_too_deep_a_path_is_rejected() -> None:
    with pytest.raises(StoreError) as caught:
        watch(Store(), b"/d" * 129)
    assert caught.value.kind is ErrorKind.PATH_TOO_DEEP


# --- a store that replaces another one --------------------------------------------------


def test_watchers_move_to_the_new_store_without_a_gap() -> None:
    old = Store()
    put(old, b"/k")
    stream, one_shot, waiting, later = (
        watch(old, b"/k"),
        old.watch(b"/k", False, False, 0),
        old.watch(b"/x", False, False, 0),
        watch(old, b"/k", since=4),
    )
    new = copy_of(old)
    for _ in range(3):
        put(new, b"/k")
    new.take_over(old)
    assert [index for _, _, index in taken(stream)] == [2, 3, 4]
    assert [index for _, _, index in taken(one_shot)] == [2]
    assert [index for _, _, index in taken(later)] == [4]
    assert one_shot.closed
    assert set(new.take_woken()) == {stream, one_shot, later}
    assert (old.hub.count, new.hub.count) == (0, 3)
    put(new, b"/k")
    assert [index for _, _, index in taken(stream)] == [5]
    old.unwatch(stream)
    new.unwatch(waiting)
    assert new.hub.count == 1


def test_snapshot_of_a_replaced_store_stays_readable() -> None:
    old = Store()
    put(old, b"/d/k")
    snapshot = old.snapshot()
    expected = chunks_of(old)
    new = copy_of(old)
    new.take_over(old)
    while new.reclaim(1):
        pass
    assert list(snapshot.chunks(7)) == expected
    idle = copy_of(new)
    idle.take_over(new)
    assert idle.reclaim(1)


def test_watchers_that_missed_too_much_are_closed() -> None:
    old = Store()
    put(old, b"/k")
    watcher = watch(old, b"/k")
    new = copy_of(old)
    for _ in range(HISTORY_EVENTS + 1):
        put(new, b"/k")
    new.take_over(old)
    assert watcher.closed
    assert watcher.overflowed
    assert new.take_woken() == [watcher]
    assert new.hub.count == 0
    new.unwatch(watcher)


def test_the_queue_of_an_unread_watcher_does_not_grow_with_each_snapshot() -> None:
    store = Store()
    stream = watch(store, b"/k")
    for _ in range(2):
        assert not stream.closed
        old, store = store, copy_of(store)
        for _ in range(600):
            put(store, b"/k")
        store.take_over(old)
    assert (stream.overflowed, store.hub.count) == (True, 0)
    assert [index for _, _, index in taken(stream)] == list(range(1, 1001))
