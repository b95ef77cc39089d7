"""Merged changes, keys without their prefix, and keys from environment variables."""

import pytest

from kvraft.layers.confd.backends.environment import Environment, select
from kvraft.layers.confd.backends.listing import (
    Change,
    Closed,
    Listing,
    MergedChanges,
    without_prefix,
)


def test_only_the_newest_of_many_changes_is_reported():
    changes = MergedChanges()
    assert changes.wait(0) is None
    for index in (3, 7, 5):  # several watches report in any order
        changes.put(Change(index))
    assert changes.wait(None) == Change(7)
    assert changes.wait(0) is None


def test_merged_change_takes_the_lower_index_after_a_resync():
    changes = MergedChanges()
    changes.put(Change(900))
    changes.put(Change(3, is_resync=True))
    changes.put(Change(4))
    assert changes.wait(None) == Change(4, is_resync=True)


def test_pending_changes_are_reported_before_closed_is_raised():
    changes = MergedChanges()
    changes.put(Change(3))
    changes.fail(Closed())
    assert changes.wait(None) == Change(3)
    with pytest.raises(Closed):
        changes.wait(None)


@pytest.mark.parametrize(
    ("prefix", "names"), [("/", ["/app/a", "/b"]), ("/app", ["/a", "/b"]), ("/b", ["/app/a", "/"])]
)
def test_prefix_is_stripped_from_keys(prefix, names):
    assert list(without_prefix({"/app/a": "1", "/b": "2"}, prefix)) == names


VARIABLES = {
    "APP_DB_HOST": "h",
    "APP__X": "x",
    "APPLE": "a",
    "app_low": "l",
    "APP_A-B.C": "s",
    "OTHER": "o",
}


@pytest.mark.parametrize(
    ("prefixes", "expected"),
    [
        (["/app/db"], {"/app/db/host": "h"}),
        (["/app"], {"/app/db/host": "h", "/app/x": "x", "/apple": "a", "/app/a-b.c": "s"}),
        (["/nope"], {}),
        ([], {}),
        (["/apple", "/other"], {"/apple": "a", "/other": "o"}),
    ],
)
def test_environment_variables_are_mapped_to_keys(prefixes, expected):
    assert select(VARIABLES, prefixes) == expected


def test_environment_backend_never_reports_a_change():
    backend = Environment(VARIABLES)
    assert backend.read(["/other"]) == Listing({"/other": "o"})
    with backend.follow(["/other"], 0) as next_change:
        assert next_change(0) is None
        backend.close()
        with pytest.raises(Closed):
            next_change(None)


@pytest.mark.parametrize(
    ("first", "second", "confirms"),
    [
        ({"/a": 1}, {"/b": 2, "/missing": None}, True),
        ({"/a": 9}, {"/b": 2}, False),
        ({"/a": 1}, {"/a": None}, False),
        (None, {"/a": 1}, False),
        ({"/a": 1}, None, False),
    ],
)
def test_resync_without_a_change_does_not_hide_another_change(first, second, confirms):
    changes = MergedChanges()
    for digests in (first, second):
        changes.put(Change(5, digests is not None, digests))
    assert changes.wait(0).confirms({"/a": 1, "/b": 2}) == confirms
