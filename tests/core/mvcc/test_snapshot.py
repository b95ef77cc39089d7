"""Views keep only what they show, and corrupt sections are rejected. See also `test_model`."""

import random
from contextlib import suppress
from itertools import islice
from typing import Any

import pytest
from msgpack import packb, unpackb

from kvraft.core.mvcc import messages as m
from kvraft.core.mvcc.index import KeyIndex
from kvraft.core.mvcc.snapshot import SECTION_ROWS, MvccView
from kvraft.core.mvcc.store import MvccStore
from kvraft.core.store.errors import CorruptSnapshot
from kvraft.core.store.snapshot import PAUSE_CHUNK
from kvraft.core.store.store import Store
from tests.core.mvcc.drive import command, keys_of, with_empty_tree

HEADER, V3_HEADER, LEASES, RECORDS, V3_END, END = range(6)


def documents() -> list[Any]:
    store = MvccStore()
    command(store, grant=m.LeaseGrantRequest(5, 1))
    for key in (b"a", b"b", b"c"):
        command(store, put=m.PutRequest(key, b"v", 1))
    command(store, delete_range=m.DeleteRangeRequest(b"b"))
    command(store, compaction=m.CompactionRequest(4))
    command(store, alarm=m.AlarmRequest(m.ALARM_ACTIVATE, 7, m.NOSPACE))
    found = [unpackb(chunk) for chunk in with_empty_tree(store).snapshot().chunks(10)]
    assert len(found) == END + 1
    return found


def changed(path: tuple[int, ...], value: Any) -> list[bytes]:
    found = parent = documents()
    for position in path[:-1]:
        parent = parent[position]
    parent[path[-1]] = value
    return [packb(document) for document in found]


def overwrite_and_compact(store: Store, value: bytes) -> None:
    for number in range(SECTION_ROWS + 20):
        command(store.v3, put=m.PutRequest(b"%d" % number, value))
    command(store.v3, compaction=m.CompactionRequest(store.v3.keyspace.revision - 5))
    for _ in range(3):
        while store.reclaim(1):
            pass


@pytest.mark.ci
@pytest.mark.parametrize("chunks_read", range(4))
@pytest.mark.parametrize("is_replaced", [False, True])
def test_paused_view_does_not_keep_later_records(chunks_read: int, is_replaced: bool) -> None:
    store = with_empty_tree(MvccStore())
    overwrite_and_compact(store, b"old")
    expected = list(store.snapshot(comparable=True).chunks(10))
    chunks = store.snapshot(comparable=True).chunks(10)
    read = list(islice(chunks, chunks_read))
    if is_replaced:
        old, store = store, Store.restore(filter(None, expected))
        store.take_over(old)
    for _ in range(3):
        overwrite_and_compact(store, b"new")
    assert store.v3.keyspace.record_count == SECTION_ROWS + 20 + 5
    assert not store.v3._replaced
    assert b"".join([*read, *chunks]) == b"".join(expected)


def test_closed_view_is_freed_in_slices() -> None:
    store = with_empty_tree(MvccStore())
    overwrite_and_compact(store, b"old")
    view = store.snapshot()
    overwrite_and_compact(store, b"new")
    view.close()
    assert [store.reclaim(1) for _ in range(3)] == [True, True, False]
    assert not store.v3.views


def compacted_store() -> MvccStore:
    """Two sections of keys precede the history, and a third has both. Every tenth key is leased."""
    store = MvccStore()
    command(store, grant=m.LeaseGrantRequest(5, 1))
    for number in range(2 * SECTION_ROWS + 20):
        lease = 0 if number % 10 else 1
        store.keyspace.append(m.KeyValue(b"key%04d" % number, 2, 2, 1, b"v", lease))
    store.keyspace.commit(2)
    command(store, put=m.PutRequest(b"key0003", b"overwritten"))
    command(store, compaction=m.CompactionRequest(3))
    command(store, delete_range=m.DeleteRangeRequest(b"key0010"))
    return store


def test_compacted_keys_are_restored_without_index_insertions(monkeypatch) -> None:
    chunks = list(with_empty_tree(compacted_store()).snapshot().chunks(10))
    added, add = [], KeyIndex.add
    monkeypatch.setattr(KeyIndex, "add", lambda *args: added.append(args) or add(*args))
    Store.restore(chunks)
    assert len(added) == 21  # the third section


def test_store_restored_in_pages_behaves_like_the_original() -> None:
    original = compacted_store()
    restored = Store.restore(with_empty_tree(original).snapshot().chunks(10)).v3
    assert restored.keyspace.index.live_count() == original.keyspace.index.live_count()
    for request in (
        {"put": m.PutRequest(b"before all keys", b"v")},
        {"put": m.PutRequest(b"key0500", b"first of a page", prev_kv=True)},
        {"revoke": m.LeaseRef(1)},
        {"compaction": m.CompactionRequest(6)},
    ):
        assert command(restored, **request) == command(original, **request)
        assert keys_of(restored) == keys_of(original)
        assert restored.keyspace.size_bytes == original.keyspace.size_bytes
    assert with_empty_tree(restored).digest() == with_empty_tree(original).digest()


@pytest.mark.ci
@pytest.mark.parametrize("is_compacted", [False, True])
def test_history_restored_in_bulk_behaves_like_the_original(seed: int, is_compacted: bool) -> None:
    rng, original = random.Random(seed), compacted_store() if is_compacted else MvccStore()
    command(original, grant=m.LeaseGrantRequest(5, 2))
    for number in rng.sample(range(5 * SECTION_ROWS), 5 * SECTION_ROWS):
        command(original, put=m.PutRequest(b"new%04d" % number, b"v", rng.choice([0, 2])))
        key = b"key%04d" % rng.randrange(20)
        if number % 10 == 0:
            command(original, put=m.PutRequest(key, bytes(number), rng.choice([0, 2])))
        elif number % 100 == 1:
            command(original, delete_range=m.DeleteRangeRequest(key, b"key0020"))
    restored = Store.restore(with_empty_tree(original).snapshot().chunks(10)).v3
    assert with_empty_tree(restored).digest() == with_empty_tree(original).digest()
    assert restored.keyspace.index.live_count() == original.keyspace.index.live_count()
    for store in original, restored:
        command(store, revoke=m.LeaseRef(2))
    assert keys_of(restored) == keys_of(original)
    for revision in range(4, original.keyspace.revision + 1):
        original.keyspace.compact(revision)
        restored.keyspace.compact(revision)
        assert restored.size_bytes == original.size_bytes


@pytest.mark.parametrize("fault", ["swapped keys", "swapped sections"])
def test_unsorted_keys_are_restored_in_order(fault: str) -> None:
    original = compacted_store()
    chunks = with_empty_tree(original).snapshot().chunks(10)
    found = [unpackb(chunk) for chunk in chunks if chunk != PAUSE_CHUNK]
    items = found[RECORDS][1][1] if fault == "swapped keys" else found
    items[RECORDS], items[RECORDS + 1] = items[RECORDS + 1], items[RECORDS]
    assert keys_of(Store.restore(map(packb, found)).v3) == keys_of(original)


def test_record_order_matches_the_documented_example() -> None:
    store = MvccStore()
    for key in (b"b", b"a", b"c"):
        command(store, put=m.PutRequest(key))
    command(store, delete_range=m.DeleteRangeRequest(b"c"))
    command(store, put=m.PutRequest(b"b"))
    command(store, compaction=m.CompactionRequest(5))
    _header, (_, records), _end = MvccView(store).sections()
    found = [(record.key, record.mod_revision) for record in records]
    assert found == [(b"a", 3), (b"b", 2), (b"c", 5), (b"b", 6)]


def test_restore_skips_pause_chunks() -> None:
    chunks = [packb(document) for document in documents()]
    paused = [*chunks[:RECORDS], PAUSE_CHUNK, *chunks[RECORDS:]]
    assert list(Store.restore(paused).snapshot().chunks(10)) == chunks


@pytest.mark.parametrize("first", range(V3_HEADER, END))
def test_missing_and_repeated_sections_are_rejected(first: int) -> None:
    chunks = [packb(document) for document in documents()]
    variants = [chunks[:first] + chunks[end:] for end in range(first + 1, END + 1)]
    for variant in [*variants, chunks[: first + 1] + chunks[first:]]:
        with pytest.raises(CorruptSnapshot):
            Store.restore(variant)


@pytest.mark.parametrize(
    ("path", "value"),
    [
        pytest.param((HEADER, 1), 1, id="v3 data in format 1"),
        pytest.param((HEADER, 1), 3, id="a later format"),
        pytest.param((V3_HEADER, 1, 1), 4, id="a record beyond the revision"),
        pytest.param((V3_HEADER, 1, 2), 6, id="compacted beyond the revision"),
        pytest.param((LEASES, 1, 1, 0, 1), 2, id="a key without its lease"),
        pytest.param((RECORDS, 1, 1, 0, 0), b"", id="an empty key"),
        pytest.param((RECORDS, 1, 1, 0, 4), "v", id="a value that is text"),
        pytest.param((RECORDS, 1, 1, 0, 3), 1.0, id="a version that is a float"),
        pytest.param((RECORDS, 1, 1, 0), [b"a", 2, 2, 1, b"v"], id="a record without its lease"),
        pytest.param((RECORDS, 1, 1, 0, 2), 5, id="history out of order"),
        pytest.param((RECORDS, 1, 1, -1, 5), 1, id="a tombstone with a lease"),
    ],
)
def test_inconsistent_sections_are_rejected(path: tuple[int, ...], value: Any) -> None:
    with pytest.raises(CorruptSnapshot):
        Store.restore(changed(path, value))


@pytest.mark.ci
def test_corrupt_field_is_rejected_or_restores_a_usable_store(seed: int) -> None:
    rng, intact = random.Random(seed), documents()
    for _ in range(400):
        path = [rng.randrange(V3_HEADER, END)]
        part = intact[path[0]]
        while isinstance(part, list) and rng.random() < 0.95:
            path.append(rng.randrange(len(part)))
            part = part[path[-1]]
        value = rng.choice([None, -1, 0, 1, 3, 5, 2**63, 1.5, "text", b"", b"a", b"b", [], [[]]])
        with suppress(CorruptSnapshot):
            store: Any = Store.restore(changed(tuple(path), value))
            keys_of(store.v3)
            command(store.v3, revoke=m.LeaseRef(1))
            command(store.v3, compaction=m.CompactionRequest(store.v3.keyspace.revision))
            for _ in range(3):
                store.reclaim(1)
            store.digest()
