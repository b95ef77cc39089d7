"""The order in which sources are tried, and detection of a replaced cluster."""

import pytest

from kvraft.server.observer.search import SourceSearch
from kvraft.server.proxy.cluster_check import is_outvoted


@pytest.mark.parametrize(
    ("responses", "replaced"),
    [
        ({"a": False, "b": False, "c": False}, True),
        ({"a": False}, True),
        ({"a": False, "b": True}, True),
        ({"a": False, "b": True, "an observer": True, "another observer": True}, True),
        ({"a": False, "b": True, "c": True}, False),
        ({"a": True, "an observer": False}, False),
        ({}, False),
    ],
)
def test_other_cluster_is_detected_unless_the_original_may_have_a_quorum(
    responses: dict[str, bool], replaced: bool
) -> None:
    search = SourceSearch(lambda: ["a", "b", "c"])
    search.begin()
    for url, same_cluster in responses.items():
        search.record_cluster(url, same_cluster=same_cluster)
    assert search.found_other_cluster() == replaced
    search.begin()
    assert not search.found_other_cluster()


def test_the_source_that_was_lost_is_tried_last() -> None:
    search = SourceSearch(lambda: ["a", "b", "c"])
    search.accepted("a")
    search.lost()
    search.begin()
    assert list(iter(search.next, None)) == ["b", "c", "a"]


@pytest.mark.parametrize(
    ("reported", "outvoted"),
    [
        (["f", "1", "1"], True),
        ([None, "1", "1"], True),
        (["f", "f", "1"], False),
        (["f", "1", None], False),
        (["f", "1", "2"], False),
        (["f", None, None], False),
        (["f", "1"], False),
        ([], False),
    ],
)
def test_only_a_majority_outvotes_a_cluster(reported: list[str | None], outvoted: bool) -> None:
    assert is_outvoted("f", reported) == outvoted
