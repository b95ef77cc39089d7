"""Frozen views, name listings, and the reclaiming of removed directories."""

import json
import time
from random import Random
from typing import Any

import pytest

from kvraft.core.store.errors import ErrorKind, StoreError
from kvraft.core.store.limits import (
    GET_INLINE_NODES,
    RECLAIM_BACKLOG,
    SORT_RUN_NODES,
    VIEW_CHUNK_BYTES,
)
from kvraft.core.store.node import Directory
from kvraft.core.store.request import Op, Request
from kvraft.core.store.store import Store
from kvraft.core.store.ttl import Expirations
from kvraft.core.store.view import DirectoryView, NameQuery, OpenViews, Reclaimer
from tests.core.store.drive import (
    NOW,
    chunks_of,
    keys_of,
    put,
    random_change,
    remove,
    shown,
    started,
)


def wide(count: int, parent: bytes = b"/w") -> Store:
    store = Store()
    for number in range(count):
        put(store, b"%b/%06d" % (parent, (number * 7919) % count))
    return store


def view_of(
    store: Store, path: bytes, *, recursive: bool = False, sorted_: bool = False, now_ns: int = 0
) -> DirectoryView:
    view = store.get_body(path, recursive, sorted_, now_ns)
    assert isinstance(view, DirectoryView)
    return view


def tree(document: bytes) -> dict[str, Any]:
    node: dict[str, Any] = json.loads(document)["node"]
    return node


def test_small_response_is_returned_inline() -> None:
    store = wide(GET_INLINE_NODES)
    assert isinstance(store.get_body(b"/w", False, True, 0), bytes)
    put(store, b"/w/one-more")
    view = view_of(store, b"/w")
    view.close()
    view.close()
    assert isinstance(store.get_body(b"/", False, False, 0), bytes)
    view_of(store, b"/", recursive=True).close()


def test_large_values_are_returned_as_a_view(store: Store) -> None:
    for number in range(10):
        put(store, b"/w/%d" % number, b"v" * 100_000)
    chunks = list(view_of(store, b"/w").json_chunks(1000))
    assert len(chunks) > 2
    assert max(map(len, chunks)) < 400_000
    assert len(keys_of(tree(b"".join(chunks)))) == 10


@pytest.mark.ci
@pytest.mark.parametrize("sorted_", [False, True])
@pytest.mark.parametrize("count", [GET_INLINE_NODES + 1, 3 * SORT_RUN_NODES, 9000])
def test_wide_directory_is_listed_in_chunks(count: int, sorted_: bool) -> None:
    store = wide(count)
    expected = [f"/w/{number * 7919 % count:06}" for number in range(count)]
    chunks = list(view_of(store, b"/w", sorted_=sorted_).json_chunks(500))
    assert max(chunk.count(b'"key"') for chunk in chunks[1:]) <= 501
    keys = keys_of(tree(b"".join(chunks)))
    assert keys == (sorted(expected) if sorted_ else expected)


def test_hidden_nodes_count_toward_the_chunk_budget() -> None:
    store = wide(GET_INLINE_NODES + 1, b"/w/_h")
    for name in list(store.get(b"/w/_h").children):
        put(store, b"/w/_" + name)
    chunks = list(view_of(store, b"/w").json_chunks(100))
    assert len(chunks) > 1
    assert b"".join(chunks) == (
        b'{"action":"get","node":{"key":"/w","dir":true,"modifiedIndex":1,"createdIndex":1}}\n'
    )


def test_view_is_isolated_from_later_changes(store: Store) -> None:
    for number in range(GET_INLINE_NODES):
        put(store, b"/w/%04d" % number, b"old")
    put(store, b"/w/dir/below/x", b"old", ttl_seconds=50)
    store.apply(Request(Op.UPDATE, b"/w/dir", ttl_seconds=100))
    expected = shown(store, b"/w", recursive=True, sorted_=True)
    view = view_of(store, b"/w", recursive=True, sorted_=True, now_ns=NOW)
    store.apply(Request(Op.UPDATE, b"/w/dir", ttl_seconds=900))
    put(store, b"/w/dir/below/x", b"new")
    put(store, b"/w/dir/below/y", b"new")
    put(store, b"/w/0000", b"new")
    remove(store, b"/w/1999")
    remove(store, b"/w", recursive=True)
    put(store, b"/w/0000", b"newer")
    while store.reclaim(100):
        pass
    assert tree(b"".join(view.json_chunks(100))) == expected
    assert keys_of(shown(store, b"/w")) == ["/w/0000"]


def test_view_saves_only_changes_inside_its_directory() -> None:
    store = wide(GET_INLINE_NODES + 1)
    put(store, b"/ww/x")
    view = view_of(store, b"/w")
    put(store, b"/ww/y")
    put(store, b"/z")
    assert not view.saved
    put(store, b"/w/y")
    assert len(view.saved) == 1
    view.close()


def test_closed_view_releases_saved_nodes() -> None:
    store = wide(GET_INLINE_NODES + 1)
    view = view_of(store, b"/w", sorted_=True)
    put(store, b"/w/new")
    view.close()
    assert not view.saved
    while store.reclaim(1000):
        pass
    put(store, b"/w/newer")
    assert not view.saved


def test_closing_the_chunk_iterator_closes_the_view() -> None:
    store = wide(GET_INLINE_NODES + 1)
    view = view_of(store, b"/w")
    chunks = view.json_chunks(10)
    next(chunks)
    chunks.close()
    put(store, b"/w/new")
    assert not view.saved


@pytest.mark.ci
@pytest.mark.parametrize("seed", range(12))
def test_views_stay_consistent_under_random_changes(seed: int) -> None:
    """Several listings and snapshots at once, opened, read and dropped at any time."""
    rng = Random(seed)
    store = started()
    for _ in range(3000):
        random_change(store, rng)
    open_: list[tuple[Any, list[bytes], bytes]] = []
    finished = 0
    for _ in range(400):
        random_change(store, rng)
        if len(open_) < 4 and rng.random() < 0.2:
            if rng.random() < 0.5:
                expected = b"".join(chunks_of(store))
                open_.append((store.snapshot().chunks(7), [], expected))
            else:
                order = rng.random() < 0.5
                node = store.get(b"/")
                now_ns = store.now_ns
                views = [
                    DirectoryView(store._views, node, b"/", True, order, now_ns) for _ in range(2)
                ]
                for view in views:
                    assert view.open_unless_small(3) is None
                expected = b"".join(views[0].json_chunks(1000))
                open_.append((views[1].json_chunks(9), [], expected))
        for position in range(len(open_) - 1, -1, -1):
            chunks, parts, expected = open_[position]
            if rng.random() < 0.1:
                parts += [part for part in [next(chunks, None)] if part is not None]
            if sum(map(len, parts)) == len(expected):
                assert b"".join(parts) == expected, f"seed {seed}"
                del open_[position]
                finished += 1
            elif rng.random() < 0.01:
                chunks.close()
                del open_[position]
    for chunks, parts, expected in open_:
        assert b"".join([*parts, *chunks]) == expected, f"seed {seed}"
        finished += 1
    assert finished
    while store.reclaim(100):
        pass


@pytest.fixture
def filled() -> Store:
    store = Store()
    for path, value in {
        b"/a/one": b"1",
        b"/a/Two": b"one",
        b"/a/b/three": b"x" * 1000,
        b"/a/_hidden/one": b"",
        b"/one": b"",
    }.items():
        put(store, path, value)
    return store


def names(store: Store, path: bytes, query: NameQuery) -> dict[str, Any]:
    document: dict[str, Any] = json.loads(b"".join(store.names(path, query, 0).json_chunks(2)))
    return document


def found(store: Store, path: bytes, query: NameQuery) -> list[str]:
    return sorted(name for name, _, _ in names(store, path, query)["names"])


def test_name_listing_includes_sizes(filled: Store) -> None:
    document = names(filled, b"/a/", NameQuery(max_names=10))
    assert document["names"] == [["one", False, 1], ["Two", False, 3], ["b", True, 1]]
    assert (document["count"], document["complete"]) == (3, True)
    assert (document["modifiedIndex"], document["createdIndex"]) == (1, 1)


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        (NameQuery(b"ONE", recursive=True), ["a/one", "one"]),
        (NameQuery(b"one", recursive=True, in_values=True), ["a/Two", "a/one", "one"]),
        (NameQuery(b"/b/", recursive=True), ["a/b/three"]),
        (NameQuery(b"one", recursive=True, hidden=True), ["a/_hidden/one", "a/one", "one"]),
        (NameQuery(b"one"), ["one"]),
        (NameQuery(b"nowhere", recursive=True, in_values=True), []),
    ],
)
def test_name_search_matches_whole_paths(
    filled: Store, query: NameQuery, expected: list[str]
) -> None:
    assert found(filled, b"/", query._replace(max_names=10)) == expected


def test_name_listing_stops_at_max_names(filled: Store) -> None:
    document = names(filled, b"/", NameQuery(recursive=True, max_names=2))
    assert (len(document["names"]), document["count"], document["complete"]) == (2, 2, False)
    exact = names(filled, b"/a", NameQuery(max_names=3))
    assert exact["complete"]


def test_name_listing_without_max_names_only_counts(filled: Store) -> None:
    document = names(filled, b"/a", NameQuery(recursive=True, hidden=True))
    assert (document["names"], document["count"]) == ([], 4)


def test_name_listing_is_isolated_from_later_changes(filled: Store) -> None:
    listing = filled.names(b"/", NameQuery(recursive=True, max_names=10), 0)
    chunks = listing.json_chunks(1)
    first = next(chunks)
    remove(filled, b"/a", recursive=True)
    put(filled, b"/later", b"")
    document = json.loads(first + b"".join(chunks))
    assert [name for name, _, _ in document["names"]] == [
        "a",
        "a/one",
        "a/Two",
        "a/b",
        "a/b/three",
        "one",
    ]


def test_large_values_end_a_slice_early() -> None:
    store = Store()
    for number in range(8):
        put(store, b"/%d" % number, b"x" * (100 << 10))
    query = NameQuery(b"y", in_values=True, max_names=10)
    assert len(list(store.names(b"/", query, 0).json_chunks(1000))) == 3


def test_search_splits_a_long_value_across_slices() -> None:
    store = Store()
    put(store, b"/long", b"x" * (VIEW_CHUNK_BYTES - 2) + b"Needle" + b"x" * (3 * VIEW_CHUNK_BYTES))
    query = NameQuery(b"needle", in_values=True, max_names=10)
    assert found(store, b"/", query) == ["long"]
    nowhere = query._replace(text=b"haystack")
    assert found(store, b"/", nowhere) == []
    assert len(list(store.names(b"/", nowhere, 0).json_chunks(1000))) == 5


def test_search_time_does_not_depend_on_the_pattern() -> None:
    store = Store()
    for number in range(100):
        put(store, b"/%d" % number, b"a" * 2499)

    def cpu_s(text: bytes) -> float:
        start_s = time.thread_time()
        query = NameQuery(text, in_values=True, max_names=10)
        assert found(store, b"/", query) == []
        return time.thread_time() - start_s

    usual = max(cpu_s(b"zzz") for _ in range(5))
    worst_text = min(cpu_s(b"a" * 1248 + b"ba") for _ in range(5))  # one run may be disturbed
    assert worst_text < 20 * usual  # a quadratic search is hundreds of times slower


def test_name_listing_includes_the_ttl() -> None:
    store = started()
    put(store, b"/short", b"", ttl_seconds=5, directory=True)
    document = json.loads(b"".join(store.names(b"/short", NameQuery(), NOW).json_chunks(1)))
    assert document["ttl"] == 5
    assert document["expiration"].startswith("20")


def test_name_listing_of_a_file_is_rejected(filled: Store) -> None:
    with pytest.raises(StoreError) as rejected:
        filled.names(b"/one", NameQuery(), 0)
    assert rejected.value.kind is ErrorKind.NOT_A_DIRECTORY


class Value(bytes):
    """A value that counts its live instances."""

    alive = 0

    def __init__(self, _: bytes) -> None:
        type(self).alive += 1

    def __del__(self) -> None:
        type(self).alive -= 1


def fill(store: Store, count: int) -> None:
    for number in range(count):
        put(store, b"/d/%d/%d" % (number % 10, number), Value(b"v"))
    store.history.slots.clear()


def steps(store: Store, budget: int) -> int:
    count = 1
    while store.reclaim(budget):
        count += 1
    return count


def test_removed_tree_is_freed_incrementally(store: Store) -> None:
    fill(store, 500)
    remove(store, b"/d", recursive=True)
    assert Value.alive == 500
    assert store.reclaim(100)
    assert 390 <= Value.alive <= 410
    assert steps(store, 100) in (5, 6)
    assert Value.alive == 0
    assert not store.reclaim(100)


def test_expirations_below_a_removed_directory_are_cancelled(store: Store) -> None:
    put(store, b"/d/e/k", ttl_seconds=1_000_000)
    remove(store, b"/d", recursive=True)
    put(store, b"/d/e/k", ttl_seconds=1_000_000)  # the same path and moment
    steps(store, 1)
    assert store.has_ttls()
    remove(store, b"/d/e/k")
    assert not store.has_ttls()


def test_nodes_visible_to_an_open_view_are_not_freed(store: Store) -> None:
    fill(store, 50)
    expected = chunks_of(store, 1000)
    snapshot = store.snapshot()
    remove(store, b"/d", recursive=True)
    later = store.snapshot()
    steps(store, 1000)
    assert Value.alive == 50
    assert list(snapshot.chunks(1000)) == expected
    steps(store, 1000)
    assert Value.alive == 0  # the later snapshot was opened after the removal
    later.close()


@pytest.mark.parametrize("existed", [False, True])
def test_open_view_keeps_no_node_that_was_created_later(store: Store, existed: bool) -> None:
    if existed:
        put(store, b"/d/1/old")
    expected = chunks_of(store, 1000)
    snapshot = store.snapshot()
    fill(store, 50)
    remove(store, b"/d", recursive=True)
    steps(store, 1000)
    assert Value.alive == 0
    assert list(snapshot.chunks(1000)) == expected


def test_shared_child_lists_are_freed_when_the_last_view_closes(store: Store) -> None:
    fill(store, 50)
    first, second = store.snapshot(), store.snapshot()
    expected = chunks_of(store, 1000)
    put(store, b"/d/1/new")
    first.close()
    steps(store, 1000)
    assert list(second.chunks(1000)) == expected
    assert store.reclaim(1)
    remove(store, b"/d", recursive=True)
    steps(store, 1000)
    assert Value.alive == 0


def test_reclaim_backlog_is_limited() -> None:
    expirations = Expirations()
    reclaimer = Reclaimer(OpenViews(), expirations)
    for _ in range(5 * RECLAIM_BACKLOG):
        reclaimer.add(b"/d", Directory(b"d", 1, 1, 0, 0))
    assert len(reclaimer._removed) <= RECLAIM_BACKLOG


@pytest.mark.parametrize("budget", [1, 2, 3, 1000])
def test_reclaiming_deep_trees_needs_no_recursion(store: Store, budget: int) -> None:
    put(store, b"/d" * 128)
    remove(store, b"/d", recursive=True)
    assert steps(store, budget) >= 128 // budget
