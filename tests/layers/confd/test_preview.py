"""The output of `-diff` and `-explain`."""

from __future__ import annotations

from kvraft.layers.confd.preview import difference, explain
from tests.layers.confd.fakes import FakeStore, resource


def test_a_unified_difference(tmp_path):
    old, new = tmp_path / "old", tmp_path / "new"
    new.write_text("a\nc")
    shown = f"--- {old}\n+++ {old} (new)\n"
    assert difference(str(old), str(new)) == (
        shown + "@@ -0,0 +1,2 @@\n+a\n+c\n\\ No newline at end of file\n"
    )
    old.write_text("a\nb\n")
    assert difference(str(old), str(new)) == (
        shown + "@@ -1,2 +1,2 @@\n a\n-b\n+c\n\\ No newline at end of file\n"
    )


def test_the_keys_of_a_template(tmp_path):
    store = FakeStore({"/a/name": "x", "/a/port": "1", "/b": "2"})
    wanted = resource(tmp_path, '{{getv "/a/name"}}')
    text, is_complete = explain(wanted, store)
    assert is_complete
    assert text.splitlines()[1:] == ["  /a/name", "  /a/port"]


def test_a_missing_key_has_a_neighbour(tmp_path):
    store = FakeStore({"/a/name": "x", "/a/port": "1"})
    text, is_complete = explain(resource(tmp_path, '{{getv "/a/nmae"}}'), store)
    assert not is_complete
    assert text.endswith("key does not exist: /a/nmae: is it /a/name?\n")
    text, is_complete = explain(resource(tmp_path, keys=("/a/prot",)), store)
    assert not is_complete
    assert "100: Key not found (/a/prot) [1]: is it /a/port?\n" in text
