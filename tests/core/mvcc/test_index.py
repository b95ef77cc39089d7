"""Finding keys in pages. `test_model` compares whole stores with a model."""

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
