"""Finding keys in pages. `test_model` compares whole stores with a model."""

import random

from kvraft.core.mvcc import index
from kvraft.core.mvcc.messages import KeyValue


def test_keys_with_equal_fingerprints_are_distinguished(monkeypatch):
    monkeypatch.setattr(index, "_fingerprint", lambda key: "x")
    keys = index.KeyIndex()
    records = [KeyValue(key, 2, 2, 1) for key in (b"c", b"a", b"b")]
    for record in records:
        keys.add(record)
    assert [keys.get(record.key, 2) for record in records] == records
    assert keys.get(b"d", 2) is None


def test_a_short_interval_has_few_keys_of_one_page():
    keys = index.KeyIndex()
    for number in range(1100):
        keys.add(KeyValue(b"%04d" % number, 2, 2, 1))
    for start, end in [(b"0010", b"0020"), (b"0505", b"0512"), (b"1090", None)]:
        assert keys.is_short(start, end, 10)
    for start, end in [(b"0010", b"0021"), (b"0505", b"0513"), (b"0505", None), (b"1089", None)]:
        assert not keys.is_short(start, end, 10)


def test_a_lookup_finds_its_key_after_the_pages_have_changed(monkeypatch):
    """The index remembers its last position; splits and removed pages must not mislead it."""
    monkeypatch.setattr(index, "PAGE_KEYS", 4)
    chooser, keys, model = random.Random(1), [b"%02d" % n for n in range(24)], {}
    known = index.KeyIndex()
    for revision in range(1, 2000):
        key = chooser.choice(keys)
        assert known.get(key, revision) == model.get(key)
        if model.pop(key, None):
            known.add(KeyValue(key, 0, revision))
            known.trim(key, revision + 1)
        else:
            model[key] = KeyValue(key, revision, revision, 1)
            known.add(model[key])
        for each in (key, *keys[keys.index(key) + 1 :][:2]):
            assert known.get(each, revision) == model.get(each)


def test_an_absent_key_is_found_once_a_page_has_brought_it():
    keys = index.KeyIndex()
    records = [KeyValue(b"%04d" % number, 2, 2, 1) for number in range(index.PAGE_KEYS)]
    assert keys.get(records[7].key, 2) is None
    assert keys.append_page(records)
    assert keys.get(records[7].key, 2) == records[7]
