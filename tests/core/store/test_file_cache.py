"""The cache of encoded files changes no document, and is bounded."""

import random

from kvraft.core.store.event import node_json
from kvraft.core.store.file_cache import MAX_CACHE_BYTES, FileCache
from kvraft.core.store.node import File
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
