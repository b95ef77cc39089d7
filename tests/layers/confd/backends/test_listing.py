"""Changes that are merged while nobody waits, and keys without their prefix."""

from __future__ import annotations

import pytest

from kvraft.layers.confd.backends.listing import Change, Closed, MergedChanges, without_prefix


def test_of_many_changes_the_newest_is_told_once():
    news = MergedChanges()
    assert news.wait(0) is None
    for index in (3, 7, 5):  # several watches report in any order
        news.put(Change(index))
    assert news.wait(None) == Change(7)
    assert news.wait(0) is None


def test_another_store_may_have_a_smaller_index():
    news = MergedChanges()
    news.put(Change(900))
    news.put(Change(3, is_resync=True))
    news.put(Change(4))
    assert news.wait(None) == Change(4, is_resync=True)


def test_what_was_heard_counts_before_the_end():
    news = MergedChanges()
    news.put(Change(3))
    news.fail(Closed())
    assert news.wait(None) == Change(3)
    with pytest.raises(Closed):
        news.wait(None)


@pytest.mark.parametrize(
    ("prefix", "names"), [("/", ["/app/a", "/b"]), ("/app", ["/a", "/b"]), ("/b", ["/app/a", "/"])]
)
def test_templates_do_not_see_the_prefix(prefix, names):
    assert list(without_prefix({"/app/a": "1", "/b": "2"}, prefix)) == names
