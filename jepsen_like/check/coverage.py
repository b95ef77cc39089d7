"""The events that watchers received, and the index ranges in which they missed nothing.

Each request of a watcher is a session with a range of its own, so an event that one session
contains and another omits is found.
"""

import json
from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import Any, Final, NamedTuple

from jepsen_like.base import Violation

EVERYTHING: Final = b"/"


class ReceivedEvent(NamedTuple):
    """One event as a watcher received it."""

    change_index: int
    text: bytes
    document: dict[str, Any]
    at_ns: int = -1
    """When it arrived, by the clock of the operations; -1 if it was not noted."""

    @property
    def key(self) -> bytes:
        key: str = self.document["node"]["key"]
        return key.encode()


class Session:
    """The events of one recursive watch on a directory."""

    __slots__ = ("events", "first_index", "member", "root")

    def __init__(self, member: int, first_index: int, root: bytes = EVERYTHING) -> None:
        self.member = member
        self.first_index = first_index
        self.root = root
        self.events: list[ReceivedEvent] = []

    @property
    def last_index(self) -> int:
        """The session has shown everything up to this index."""
        return self.events[-1].change_index if self.events else self.first_index - 1


class Coverage(NamedTuple):
    events: dict[int, ReceivedEvent]
    ranges: list[tuple[int, int]]
    """Disjoint and ascending: within them nothing was missed, below any of the roots."""
    roots: tuple[bytes, ...] = ()

    def shows(self, path: bytes) -> bool:
        """Whether an event of this key would reach some watcher."""
        return any(
            below(root, path) and b"/_" not in path[len(root.rstrip(EVERYTHING)) :]
            for root in self.roots
        )

    def covers(self, index: int) -> bool:
        """Whether a change with this index would have been seen."""
        place = bisect_right(self.ranges, index, key=lambda pair: pair[0])
        return place > 0 and index <= self.ranges[place - 1][1]


def merge(sessions: Sequence[Session]) -> Coverage:
    """Put the sessions together. Raises Violation where two of them disagree."""
    roots: dict[bytes, list[Session]] = defaultdict(list)
    for session in sessions:
        roots[session.root].append(session)
        _check_ascending(session)
    events = by_index(seen for session in sessions for seen in session.events)
    for root, under in roots.items():
        _check_complete(under, sorted(i for i, seen in events.items() if below(root, seen.key)))
    joined = [join((s.first_index, s.last_index) for s in under) for under in roots.values()]
    return Coverage(events, intersect(joined), tuple(sorted(roots)))


def by_index(received: Iterable[ReceivedEvent]) -> dict[int, ReceivedEvent]:
    """The earliest copy of each event. Raises Violation if two copies differ."""
    events: dict[int, ReceivedEvent] = {}
    for seen in received:
        known = events.setdefault(seen.change_index, seen)
        if known.text != seen.text and not _same(known.document, seen.document):
            raise Violation(f"two events at one index: {known.text!r} and {seen.text!r}")
        if 0 <= seen.at_ns < known.at_ns:
            events[seen.change_index] = seen
    return events


def _check_ascending(session: Session) -> None:
    last = session.first_index - 1
    for seen in session.events:
        if seen.change_index <= last:
            raise Violation(
                f"a watch at member {session.member} from {session.first_index} received index "
                f"{seen.change_index} after {last}"
            )
        if not (below(session.root, seen.key) or below(seen.key, session.root)):
            raise Violation(f"a watch of {session.root!r} received {seen.text!r}")
        last = seen.change_index


def _check_complete(sessions: Iterable[Session], order: Sequence[int]) -> None:
    for session in sessions:
        delivered = {seen.change_index for seen in session.events}
        start = bisect_left(order, session.first_index)
        stop = bisect_right(order, session.last_index)
        missing = [index for index in order[start:stop] if index not in delivered]
        if missing:
            raise Violation(
                f"a watch at member {session.member} from {session.first_index} to "
                f"{session.last_index} left out {missing[:10]}"
            )


def below(root: bytes, path: bytes) -> bool:
    """Whether a path is `root` or lies under it."""
    return root == EVERYTHING or path == root or path.startswith(root + b"/")


def _same(one: dict[str, Any], other: dict[str, Any]) -> bool:
    """Compare all but the whole seconds of the expirations.

    Those include the clock offset, which a member that has loaded a snapshot also applies to
    earlier events. An event's `ttl` has no offset, so it shows if the deadlines differ.
    """
    return _timeless(one) == _timeless(other)


def _timeless(document: dict[str, Any]) -> str:
    def plain(node: Any) -> Any:
        fields = dict(node)
        if "expiration" in fields:
            fields["expiration"] = fields["expiration"].partition(".")[2]
        return fields

    nodes = {name: plain(document[name]) for name in ("node", "prevNode") if name in document}
    return json.dumps(document | nodes, sort_keys=True)


def join(ranges: Iterable[tuple[int, int]]) -> list[tuple[int, int]]:
    """The union of ranges; disjoint and ascending."""
    joined: list[tuple[int, int]] = []
    for first, last in sorted(pair for pair in ranges if pair[0] <= pair[1]):
        if joined and first <= joined[-1][1] + 1:
            joined[-1] = (joined[-1][0], max(last, joined[-1][1]))
        else:
            joined.append((first, last))
    return joined


def intersect(unions: Sequence[list[tuple[int, int]]]) -> list[tuple[int, int]]:
    if not unions:
        return []
    common = unions[0]
    for union in unions[1:]:
        common = join(
            (max(one[0], other[0]), min(one[1], other[1])) for one in common for other in union
        )
    return common
