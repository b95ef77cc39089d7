"""Merging the sessions of watchers of several directories."""

import pytest

from jepsen_like.base import Violation
from jepsen_like.check.coverage import (
    Coverage,
    ReceivedEvent,
    Session,
    below,
    by_index,
    intersect,
    join,
    merge,
)


def seen(index: int, key: str, at_ns: int = -1) -> ReceivedEvent:
    return ReceivedEvent(
        index, b"%d" % index, {"node": {"key": key, "modifiedIndex": index}}, at_ns
    )


def session(root: bytes, first: int, *events: ReceivedEvent) -> Session:
    made = Session(0, first, root)
    made.events = list(events)
    return made


def test_index_is_covered_only_if_every_directory_was_watched() -> None:
    coverage = merge(
        [
            session(b"/a", 1, seen(4, "/a/x"), seen(9, "/a/y")),
            session(b"/b", 3, seen(5, "/b/x"), seen(12, "/b/y")),
        ]
    )
    assert coverage.ranges == [(3, 9)]
    assert [coverage.covers(index) for index in (2, 3, 9, 10)] == [False, True, True, False]
    assert coverage.shows(b"/b/new")
    assert not coverage.shows(b"/c/new")
    assert not coverage.shows(b"/a/_hidden")


def test_an_event_below_one_directory_is_not_missed_by_watchers_of_another() -> None:
    both = [session(b"/a", 1, seen(4, "/a/x"), seen(9, "/a/y")), session(b"/b", 1, seen(5, "/b/x"))]
    assert sorted(merge(both).events) == [4, 5, 9]


def test_event_on_a_parent_of_the_watched_directory_is_kept() -> None:
    assert sorted(merge([session(b"/a/b", 1, seen(4, "/a"))]).events) == [4]


def test_event_outside_the_watched_directory_is_a_violation() -> None:
    with pytest.raises(Violation, match="received"):
        merge([session(b"/a", 1, seen(4, "/b/x"))])


def test_merged_event_has_the_earliest_receive_time() -> None:
    sessions = [session(b"/", 1, seen(4, "/a", 700)), session(b"/", 1, seen(4, "/a", 500))]
    assert merge(sessions).events[4].at_ns == 500


def test_copies_of_an_event_must_have_the_same_ttl() -> None:
    events = [seen(4, "/a"), seen(4, "/a")]
    events[1].document["node"]["ttl"] = 7
    sessions = [session(b"/", 1, event._replace(text=b"%d" % n)) for n, event in enumerate(events)]
    with pytest.raises(Violation, match="two events at one index"):
        merge(sessions)


def test_session_without_events_covers_nothing() -> None:
    assert merge([session(b"/", 1)]) == Coverage({}, [], (b"/",))


def test_below_matches_a_directory_and_its_descendants() -> None:
    assert below(b"/", b"/a")
    assert below(b"/a", b"/a")
    assert below(b"/a", b"/a/b")
    assert not below(b"/a", b"/ab")


def test_ranges_are_joined_and_intersected() -> None:
    assert join([(5, 9), (1, 4), (20, 19)]) == [(1, 9)]
    assert join([(12, 20), (16, 20), (1, 9)]) == [(1, 9), (12, 20)]
    assert intersect([[(1, 5), (8, 12)], [(4, 9)]]) == [(4, 5), (8, 9)]
    assert intersect([]) == []


def test_copies_of_an_event_may_differ_by_a_clock_offset_but_not_in_their_deadline() -> None:
    def expiring(seconds: str, ttl: int = 60) -> ReceivedEvent:
        node = {"key": "/a", "expiration": f"2027-01-05T21:51:{seconds}Z", "ttl": ttl}
        return ReceivedEvent(1, seconds.encode(), {"node": node})

    assert list(by_index([expiring("29.695821187"), expiring("32.695821187")])) == [1]
    for other in (expiring("29.695821188"), expiring("32.695821187", 63), seen(1, "/a")):
        with pytest.raises(Violation, match="two events at one index"):
            by_index([expiring("29.695821187"), other])
