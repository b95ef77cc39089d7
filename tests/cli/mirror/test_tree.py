"""Trees as plain values, and their differences."""

from hypothesis import given
from hypothesis import strategies as st

from kvraft.client.model import KeyNode
from kvraft_cli.mirror.tree import (
    Difference,
    DifferenceKind,
    Entry,
    clean_key,
    compare,
    flatten,
    is_hidden,
    parents_of,
    replaced_keys,
)

NODE = KeyNode(
    "",
    dir=True,
    nodes=(
        KeyNode("/b", "2", modified_index=7),
        KeyNode("/a", dir=True, ttl=5, expiration="soon", nodes=(KeyNode("/a/x", ""),)),
        KeyNode("/over", "gone", expiration="a moment ago"),
    ),
)


def test_a_listing_becomes_a_tree_without_its_root():
    assert flatten(NODE, 100.0) == {
        "/b": Entry("2", None, 7),
        "/a": Entry(None, 105.0),
        "/a/x": Entry(""),
        "/over": Entry("gone", 100.0),
    }
    assert flatten(None, 0) == {}


def test_remaining_ttl_is_rounded_up_to_at_least_one_second():
    assert Entry("", 105.2).ttl_s(100.0) == 6
    assert Entry("", 99.0).ttl_s(100.0) == 1
    assert Entry("").ttl_s(100.0) is None


def test_tree_comparison_reports_every_kind_of_difference():
    source = {
        "/same": Entry("1", 50.0),
        "/missing": Entry("1"),
        "/changed": Entry("1"),
        "/type": Entry(None),
        "/ttl": Entry("1", 50.0),
        "/only-here": Entry("1", 50.0),
    }
    target = {
        "/same": Entry("1", 52.0),
        "/changed": Entry("2"),
        "/type": Entry(""),
        "/ttl": Entry("1", 53.1),
        "/only-here": Entry("1"),
        "/extra": Entry("1"),
    }
    found = list(compare(source, target, 2.0))
    assert [(each.key, each.kind) for each in found] == [
        ("/missing", DifferenceKind.MISSING),
        ("/changed", DifferenceKind.CHANGED),
        ("/type", DifferenceKind.TYPE),
        ("/ttl", DifferenceKind.TTL),
        ("/only-here", DifferenceKind.TTL),
        ("/extra", DifferenceKind.EXTRA),
    ]
    assert found[1] == Difference("/changed", DifferenceKind.CHANGED, Entry("1"), Entry("2"))


def test_key_helpers_clean_paths_list_parents_and_detect_hidden_keys():
    assert [clean_key(key) for key in ("", "/", "a", "/a//b/", "/./a")] == [
        "/", "/", "/a", "/a/b", "/a",
    ]  # fmt: skip
    assert list(parents_of("/a/b/c")) == ["/a/b", "/a"]
    assert is_hidden("/a/_b/c", "/a")
    assert is_hidden("/_a", "/")
    assert not is_hidden("/_a/b", "/_a")


def test_entries_with_invalid_utf8_are_counted():
    tree = {"/a": Entry("\ufffd"), "/b": Entry("x"), "/d\ufffd": Entry(None)}
    assert replaced_keys(tree) == ["/a", "/d\ufffd"]


@given(st.dictionaries(st.sampled_from("abcdef"), st.sampled_from("123")))
def test_a_tree_does_not_differ_from_itself(content):
    tree = {f"/{key}": Entry(value) for key, value in content.items()}
    assert not list(compare(tree, dict(tree), 0.0))
