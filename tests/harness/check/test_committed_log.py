"""Checking responses against the committed log of simulated members."""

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


class ScriptedLog:
    """A log and the clients' operations, built step by step."""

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
        """A write that was applied and acknowledged correctly."""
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
        """An operation without a response."""
        operation = Operation(len(self.operations), 1, 1001, self.world.now_ns + 1)
        operation.request = request
        operation.tag = request.value if request is not None else b""
        self.operations.append(operation)
        return operation


def _set(value: bytes, path: bytes = b"/a", ttl: int | None = None) -> Request:
    return Request(Op.SET, path, value, ttl_seconds=ttl)


def _two_writes() -> ScriptedLog:
    log = ScriptedLog()
    log.write(_set(b"one"))
    log.write(_set(b"two"))
    return log


def _check_all(log: ScriptedLog) -> None:
    check_responses(log.operations, log.agreed)
    check_ttls(log.operations, log.agreed)


def test_correct_history_passes() -> None:
    _check_all(_two_writes())


def test_acknowledged_write_missing_from_the_log_is_a_violation() -> None:
    log = _two_writes()
    log.operations[1].tag = b"nowhere"
    with pytest.raises(Violation, match="in no log"):
        _check_all(log)


def test_write_applied_twice_is_a_violation() -> None:
    log = _two_writes()
    log.apply(_set(b"two"))
    with pytest.raises(Violation, match="applied 2 times"):
        _check_all(log)


def test_failed_write_that_was_applied_is_a_violation() -> None:
    log = _two_writes()
    log.operations[1].outcome = Outcome.FAILED
    with pytest.raises(Violation, match="reported as failed, yet applied"):
        _check_all(log)


def test_write_of_unknown_outcome_may_be_in_the_log_or_not() -> None:
    log = _two_writes()
    log.operations[1].outcome = Outcome.UNKNOWN
    log.begin(_set(b"lost")).outcome = Outcome.UNKNOWN
    _check_all(log)


@pytest.mark.parametrize("field", ["index", "action", "node_value", "previous"])
def test_response_that_differs_from_the_model_is_a_violation(field: str) -> None:
    log = _two_writes()
    wrong = {"index": 9, "action": "create", "node_value": b"x", "previous": (b"x", 1)}[field]
    setattr(log.operations[1], field, wrong)
    with pytest.raises(Violation, match="the model says"):
        check_responses(log.operations, log.agreed)


def test_members_applying_different_entries_is_a_violation() -> None:
    log = _two_writes()
    other = Entry(1, 2, EntryKind.NORMAL, encode_request(2, _set(b"other")))
    with pytest.raises(Violation, match="was applied before"):
        log.agreed.observe(2, 1, [other])
    with pytest.raises(Violation, match="after index 0"):
        log.agreed.observe(2, 0, [other])


def test_differing_stores_are_a_violation() -> None:
    log = _two_writes()
    log.agreed.digest(1, 2, b"x")
    with pytest.raises(Violation, match="stores of members 1 and 2 differ"):
        log.agreed.digest(2, 2, b"y")
    with pytest.raises(Violation, match="store index"):
        log.agreed.store_index(2, 2, 3)


def test_early_expiry_is_a_violation() -> None:
    log = ScriptedLog()
    log.write(_set(b"v", ttl=4))
    log.apply(Request(Op.SYNC, b"", time_ns=5 * SECOND_NS))
    with pytest.raises(Violation, match="expired after"):
        check_ttls(log.operations, log.agreed)


def test_late_expiry_is_a_violation_if_a_limit_is_set() -> None:
    log = ScriptedLog()
    log.write(_set(b"v", ttl=1))
    for _ in range(3):
        log.world.run_until(log.world.now_ns + SECOND_NS)
    log.apply(Request(Op.SYNC, b"", time_ns=5 * SECOND_NS))
    check_ttls(log.operations, log.agreed)
    with pytest.raises(Violation, match="late"):
        check_ttls(log.operations, log.agreed, 0, SECOND_NS)


def test_expiry_delayed_by_an_election_is_allowed() -> None:
    log = ScriptedLog()
    log.write(_set(b"v", ttl=1))
    log.world.run_until(log.world.now_ns + 3 * SECOND_NS)
    log.apply(Request(Op.SYNC, b"", time_ns=5 * SECOND_NS), term=2)
    check_ttls(log.operations, log.agreed, 0, SECOND_NS)


def test_missing_expiry_is_a_violation() -> None:
    log = ScriptedLog()
    log.write(_set(b"v", ttl=4))
    with pytest.raises(Violation, match="has not expired"):
        check_expired(log.agreed, [b"/a"])


def test_watch_event_for_a_hidden_key_is_a_violation() -> None:
    log = ScriptedLog()
    for path in (b"/d/a", b"/d/_h"):
        log.write(_set(b"v", path))
    watch = Watch(0, 1, b"/d")
    watch.recursive = watch.stream = True
    watch.first_index, watch.reached_index = 1, 2
    watch.events = [Delivered(1, "set", b"/d/a", None)]
    check_watch(watch, log.agreed.model)
    watch.events.append(Delivered(2, "set", b"/d/_h", None))
    with pytest.raises(Violation, match="owed is"):
        check_watch(watch, log.agreed.model)
