"""The memory that a key space needs while it frees its history."""

import tracemalloc

from kvraft.core.mvcc.keyspace import BLOCK_RECORDS, KeySpace
from kvraft.core.mvcc.messages import KeyValue


def bytes_for_trimming(count: int) -> int:
    keyspace = KeySpace()
    for number in range(count):
        keyspace.append(KeyValue(b"%06d" % number, 2, 2, 1))
    kept = [KeyValue(b"kept%d" % revision, revision, revision, 1) for revision in (3, 4, 5)]
    for record in kept:
        keyspace.append(record)
    keyspace.commit(5)
    keyspace.compact(3)

    tracemalloc.start()
    try:
        # Growing the history makes its array traced, so that shrinking it allocates nothing new.
        for number in range(count // 4):
            kept.append(KeyValue(b"later%06d" % number, 6, 6, 1))
            keyspace.append(kept[-1])
        keyspace.commit(6)
        tracemalloc.reset_peak()
        before_bytes, _ = tracemalloc.get_traced_memory()
        while not keyspace.is_trimmed(3):
            keyspace.reclaim()
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()

    assert [record for batch in keyspace.changes(3, 6) for record in batch] == kept
    return peak_bytes - before_bytes


def test_trimming_does_not_copy_the_dropped_history() -> None:
    count = 4 * BLOCK_RECORDS + 5
    bytes_for_trimming(count)  # coverage allocates memory when code first runs
    # A copy would take 8 bytes for each record.
    assert bytes_for_trimming(count) < 4 * count
