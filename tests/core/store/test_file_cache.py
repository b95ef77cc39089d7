"""The cache of encoded files changes no document, and is bounded."""

import json
import random

import pytest

from kvraft.core.store.event import node_json
from kvraft.core.store.file_cache import MAX_CACHE_BYTES, FileCache
from kvraft.core.store.node import File
from kvraft.core.store.request import Op, Request
from kvraft.core.store.store import Store
from kvraft.lib.go.json_encoding import escape

SECOND = 10**9


def test_a_cached_file_is_encoded_as_in_an_event_at_any_time():
    rng, cache = random.Random(1), FileCache()
    for index in range(100):
        expiration_ns = rng.choice([0, rng.randrange(5 * SECOND)])
        file = File(rng.randbytes(3), rng.randbytes(index % 9), index, 1, expiration_ns)
        for now_ns in range(0, 7 * SECOND, SECOND):
            expected = node_json(escape(b"/d/" + file.name), file, now_ns)
            assert cache.json(b"/d/", file, now_ns) == expected


def test_the_cache_is_emptied_when_it_is_full():
    cache, value = FileCache(), b"v" * 50_000
    first = File(b"a", value, 1, 1, 0)
    text = cache.json(b"/", first, 0)
    assert cache.json(b"/", first, 0) is text
    for index in range(MAX_CACHE_BYTES // (2 * len(value))):
        cache.json(b"/", File(b"a", value, index, 1, 0), 0)
        assert cache.size_bytes <= MAX_CACHE_BYTES
    assert cache.json(b"/", first, 0) is not text


def test_an_overwrite_has_the_same_document_and_replaces_its_entry():
    rng, store, cache = random.Random(1), Store(), FileCache()
    store.apply(Request(Op.SET, b"/<d>/k", b""))
    for _ in range(100):
        op, ttl = rng.choice([Op.SET, Op.UPDATE]), rng.choice([None, 5])
        refresh = ttl is not None and rng.random() < 0.5
        event = store.apply(
            Request(op, b"/<d>/k", rng.randbytes(9), refresh=refresh, ttl_seconds=ttl)
        )
        assert event.body_from(cache) == b"".join(event.body_slices())
        assert 0 < cache.size_bytes < 600


def test_sorting_follows_overwritten_added_and_removed_names():
    rng, cache, children = random.Random(1), FileCache(), {}
    for index in range(500):
        name = b"%d" % rng.randrange(60)
        if rng.random() < 0.2:
            children.pop(name, None)
        else:
            children[name] = File(name, b"", index, index, 0)
        assert cache.sort(list(children.values())) == [children[n] for n in sorted(children)]
    assert cache.size_bytes > 0


def test_orders_count_towards_the_limit_of_the_cache():
    cache, sizes = FileCache(), []
    for index in range(30):
        cache.sort([File(b"%5000d" % (index + n), b"", 1, 1, 0) for n in range(100)])
        sizes.append(cache.size_bytes)
    assert MAX_CACHE_BYTES / 2 < max(sizes) <= MAX_CACHE_BYTES
    cache.sort([File(b"%50000d" % n, b"", 1, 1, 0) for n in range(100)])
    assert cache.size_bytes == sizes[-1]


@pytest.mark.parametrize("ttl", [None, 5])
def test_a_listing_beyond_the_cache_has_the_same_document_and_evicts_nothing(ttl):
    store, value = Store(), b"v" * 20_000
    store.set_offset(3 * SECOND)
    paths = [b"/%d/<%02d>" % (n // 40, 39 - n % 40) for n in range(MAX_CACHE_BYTES // 30_000)]
    for path in paths:
        store.apply(Request(Op.SET, path, value, ttl_seconds=ttl))
    cache, other = store.views.file_cache, File(b"a", b"v", 1, 1, 0)
    text, sizes = cache.json(b"/", other, 0), set()
    for _ in range(2):
        document = b"".join(store.get_body(b"/", True, True, SECOND).json_chunks(100))
        sizes.add(cache.size_bytes)
    assert cache.json(b"/", other, 0) is text
    assert MAX_CACHE_BYTES / 2 < sizes.pop() < MAX_CACHE_BYTES
    assert not sizes
    nodes = [node for each in json.loads(document)["node"]["nodes"] for node in each["nodes"]]
    bodies = [store.get_body(path, False, False, SECOND) for path in sorted(paths)]
    assert nodes == [json.loads(body)["node"] for body in bodies]
