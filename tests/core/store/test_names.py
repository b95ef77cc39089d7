"""Names below a directory: which are told, and that they are those of one moment."""

from __future__ import annotations

import json
import time
from typing import Any

import pytest

from kvraft.core.store.errors import ErrorKind, StoreError
from kvraft.core.store.limits import VIEW_CHUNK_BYTES
from kvraft.core.store.store import Store
from kvraft.core.store.view import NameQuery
from tests.core.store.drive import NOW, put, remove, started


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


def test_the_names_of_a_directory_come_with_their_sizes(filled: Store) -> None:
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
def test_a_text_is_looked_for_in_whole_paths(
    filled: Store, query: NameQuery, expected: list[str]
) -> None:
    assert found(filled, b"/", query._replace(max_names=10)) == expected


def test_no_more_than_wanted_are_told(filled: Store) -> None:
    document = names(filled, b"/", NameQuery(recursive=True, max_names=2))
    assert (len(document["names"]), document["count"], document["complete"]) == (2, 2, False)
    exact = names(filled, b"/a", NameQuery(max_names=3))
    assert exact["complete"]


def test_they_can_be_counted_only(filled: Store) -> None:
    document = names(filled, b"/a", NameQuery(recursive=True, hidden=True))
    assert (document["names"], document["count"]) == ([], 6)


def test_they_are_those_of_the_moment_when_it_was_asked(filled: Store) -> None:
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


def test_a_slice_ends_within_a_long_value() -> None:
    store = Store()
    put(store, b"/long", b"x" * (VIEW_CHUNK_BYTES - 2) + b"Needle" + b"x" * (3 * VIEW_CHUNK_BYTES))
    query = NameQuery(b"needle", in_values=True, max_names=10)
    assert found(store, b"/", query) == ["long"]
    nowhere = query._replace(text=b"haystack")
    assert found(store, b"/", nowhere) == []
    assert len(list(store.names(b"/", nowhere, 0).json_chunks(1000))) == 5


def test_a_search_takes_as_long_for_every_text() -> None:
    store = Store()
    for number in range(100):
        put(store, b"/%d" % number, b"a" * 2499)

    def cpu_s(text: bytes) -> float:
        begun = time.thread_time()
        query = NameQuery(text, in_values=True, max_names=10)
        assert found(store, b"/", query) == []
        return time.thread_time() - begun

    usual = max(cpu_s(b"zzz") for _ in range(5))
    assert cpu_s(b"a" * 1248 + b"ba") < 20 * usual  # hundreds of times with a step for each pair


def test_a_lifetime_is_told() -> None:
    store = started()
    put(store, b"/short", b"", ttl_seconds=5, directory=True)
    document = json.loads(b"".join(store.names(b"/short", NameQuery(), NOW).json_chunks(1)))
    assert document["ttl"] == 5
    assert document["expiration"].startswith("20")


def test_a_value_has_no_names(filled: Store) -> None:
    with pytest.raises(StoreError) as refused:
        filled.names(b"/one", NameQuery(), 0)
    assert refused.value.kind is ErrorKind.NOT_A_DIRECTORY
