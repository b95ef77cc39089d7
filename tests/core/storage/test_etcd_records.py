"""The records of etcd's bucket `key`, against simple references."""

from operator import itemgetter
from random import Random

from kvraft.core.mvcc.index import PAGE_KEYS
from kvraft.core.mvcc.keyspace import KeySpace
from kvraft.core.mvcc.messages import KeyValue
from kvraft.core.storage.etcd_records import History, merge, record_items


def test_merging_equals_a_stable_sort(seed):
    rng, first = Random(seed), itemgetter(0)
    for _ in range(50):
        runs = [
            sorted((rng.randrange(10), rng.random()) for _ in range(rng.randint(1, 8)))
            for _ in range(rng.randrange(6))
        ]
        rows = [row for run in runs for row in run]
        assert list(filter(None, merge(runs, first))) == sorted(rows, key=first)


def random_history(rng, count):
    """Mostly new keys in random order, as after a bulk load."""
    records, live = [], {}
    for revision in range(2, count + 2):
        if rng.random() < 0.1 and (old := live.pop(rng.choice(records or [KeyValue()]).key, None)):
            record = old._replace(mod_revision=revision, version=old.version + 1)
            record = rng.choice([record, KeyValue(old.key, mod_revision=revision)])
        else:
            record = KeyValue(rng.randbytes(8), revision, revision, 1, b"v", rng.choice([0, 7]))
        records.append(record)
        if record.version:
            live[record.key] = record
    return records


def content(keyspace):
    spans = keyspace.index.spans(b"", None, PAGE_KEYS)
    return (
        [it for page, low, high in spans for it in page.records(low, high, keyspace.revision)],
        [it for batch in keyspace.changes(keyspace.compacted, keyspace.revision) for it in batch],
        keyspace.lease_keys[7].after(b"", 2 * PAGE_KEYS),
        keyspace.size_bytes,
    )


def test_records_that_were_written_are_read_into_an_equal_key_space(seed):
    rng = Random(seed)
    records = random_history(rng, 2 * PAGE_KEYS)
    revision = records[-1].mod_revision
    items = [(0, *item) for item in record_items([records], revision) if item]
    for compacted in (0, rng.randrange(2, revision), revision):
        expected, found = KeySpace(revision), KeySpace(revision, compacted)
        for record in records:
            expected.append(record)
        expected.compact(compacted)
        history = History(compacted)
        history.add(items)
        assert history.move_to(found, {7}) == []
        assert content(found) == content(expected)
        if compacted < revision:
            expected.compact(revision)
            found.compact(revision)
            assert found.size_bytes == expected.size_bytes
