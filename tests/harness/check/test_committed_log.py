"""What clients were told, against the one log that simulated members agree on."""

from __future__ import annotations

import pytest

from jepsen_like.base import SECOND_NS, Violation
from jepsen_like.check.committed_log import CommittedLog, TagOf
from jepsen_like.check.history import Delivered, Operation, Outcome, Watch
from jepsen_like.check.responses import check_responses
from jepsen_like.check.ttls import check_expired, check_ttls
from jepsen_like.check.watches import check_watch
from jepsen_like.sim.world import World
from kvraft.core.raft.entry import Entry, EntryKind
from kvraft.core.store.request import Op, Request, encode_request


class Story:
    """A log and what clients said about it, written step by step."""

    def __init__(self) -> None:
        self.world = World(1)
        self.agreed = CommittedLog(TagOf(), lambda: self.world.now_ns)
        self.operations: list[Operation] = []

    def apply(self, request: Request, term: int = 1) -> None:
        """One more entry is applied, one second after the last."""
        self.world.run_until(self.world.now_ns + SECOND_NS)
        index = len(self.agreed.entries) + 1
        entry = Entry(1, index, EntryKind.NORMAL, encode_request(index, request))
        self.agreed.observe(1, index - 1, [entry], term)

    def write(self, request: Request) -> Operation:
        """A write that was applied and acknowledged rightly."""
        operation = self.begin(request)
        self.apply(request)
        change = self.agreed.entries[-1].changes[0]
        operation.outcome = Outcome.OK
        operation.index, operation.action = change.index, change.action
        operation.node_path = change.path
        operation.node_value = change.node.value if change.node is not None else None
        if change.previous is not None:
            operation.previous = (change.previous.value, change.previous.modified)
        operation.ended_ns = self.world.now_ns
        return operation

    def begin(self, request: Request | None) -> Operation:
        """An operation without an answer."""
        operation = Operation(len(self.operations), 1, 1001, self.world.now_ns + 1)
        operation.request = request
        operation.tag = request.value if request is not None else b""
        self.operations.append(operation)
        return operation


def _set(value: bytes, path: bytes = b"/a", ttl: int | None = None) -> Request:
    return Request(Op.SET, path, value, ttl_seconds=ttl)


def _reported() -> Story:
    story = Story()
    story.write(_set(b"one"))
    story.write(_set(b"two"))
    return story


def _check_all(story: Story) -> None:
    check_responses(story.operations, story.agreed)
    check_ttls(story.operations, story.agreed)


def test_a_right_history_passes() -> None:
    _check_all(_reported())


def test_an_acknowledged_write_that_is_in_no_log() -> None:
    story = _reported()
    story.operations[1].tag = b"nowhere"
    with pytest.raises(Violation, match="in no log"):
        _check_all(story)


def test_a_write_applied_twice() -> None:
    story = _reported()
    story.apply(_set(b"two"))
    with pytest.raises(Violation, match="applied 2 times"):
        _check_all(story)


def test_a_failed_write_that_took_effect() -> None:
    story = _reported()
    story.operations[1].outcome = Outcome.FAILED
    with pytest.raises(Violation, match="answered failed, yet applied"):
        _check_all(story)


def test_an_unknown_write_may_have_happened_or_not() -> None:
    story = _reported()
    story.operations[1].outcome = Outcome.UNKNOWN
    story.begin(_set(b"lost")).outcome = Outcome.UNKNOWN
    _check_all(story)


@pytest.mark.parametrize("field", ["index", "action", "node_value", "previous"])
def test_an_answer_that_the_model_does_not_give(field: str) -> None:
    story = _reported()
    wrong = {"index": 9, "action": "create", "node_value": b"x", "previous": (b"x", 1)}[field]
    setattr(story.operations[1], field, wrong)
    with pytest.raises(Violation, match="the model says"):
        check_responses(story.operations, story.agreed)


def test_members_that_apply_different_entries() -> None:
    story = _reported()
    other = Entry(1, 2, EntryKind.NORMAL, encode_request(2, _set(b"other")))
    with pytest.raises(Violation, match="was applied before"):
        story.agreed.observe(2, 1, [other])
    with pytest.raises(Violation, match="after index 0"):
        story.agreed.observe(2, 0, [other])


def test_stores_that_differ() -> None:
    story = _reported()
    story.agreed.digest(1, 2, b"x")
    with pytest.raises(Violation, match="stores of members 1 and 2 differ"):
        story.agreed.digest(2, 2, b"y")
    with pytest.raises(Violation, match="store index"):
        story.agreed.store_index(2, 2, 3)


def test_a_key_that_expires_early() -> None:
    story = Story()
    story.write(_set(b"v", ttl=4))
    story.apply(Request(Op.SYNC, b"", time_ns=5 * SECOND_NS))
    with pytest.raises(Violation, match="expired after"):
        check_ttls(story.operations, story.agreed)


def test_a_key_that_expires_late() -> None:
    story = Story()
    story.write(_set(b"v", ttl=1))
    for _ in range(3):
        story.world.run_until(story.world.now_ns + SECOND_NS)
    story.apply(Request(Op.SYNC, b"", time_ns=5 * SECOND_NS))
    check_ttls(story.operations, story.agreed)
    with pytest.raises(Violation, match="late"):
        check_ttls(story.operations, story.agreed, 0, SECOND_NS)


def test_a_key_that_expires_late_since_its_end_had_to_wait_for_an_election() -> None:
    story = Story()
    story.write(_set(b"v", ttl=1))
    story.world.run_until(story.world.now_ns + 3 * SECOND_NS)
    story.apply(Request(Op.SYNC, b"", time_ns=5 * SECOND_NS), term=2)
    check_ttls(story.operations, story.agreed, 0, SECOND_NS)


def test_a_key_that_does_not_expire() -> None:
    story = Story()
    story.write(_set(b"v", ttl=4))
    with pytest.raises(Violation, match="still there"):
        check_expired(story.agreed, [b"/a"])


def test_a_watch_is_not_shown_hidden_keys() -> None:
    story = Story()
    for path in (b"/d/a", b"/d/_h"):
        story.write(_set(b"v", path))
    watch = Watch(0, 1, b"/d")
    watch.recursive = watch.stream = True
    watch.first_index, watch.reached_index = 1, 2
    watch.events = [Delivered(1, "set", b"/d/a", None)]
    check_watch(watch, story.agreed.model)
    watch.events.append(Delivered(2, "set", b"/d/_h", None))
    with pytest.raises(Violation, match="owed is"):
        check_watch(watch, story.agreed.model)
