"""Which keys are registers, and how conditions on indexes reach the search."""

from typing import Any

import pytest

from jepsen_like.base import Violation
from jepsen_like.check.history import Operation, Outcome
from jepsen_like.check.linearizability import KEEP, Precondition
from jepsen_like.check.registers import check_registers, registers_of, search_registers
from jepsen_like.check.result import Verdict
from kvraft.core.store.request import Op, Request


class HistoryBuilder:
    def __init__(self) -> None:
        self.operations: list[Operation] = []

    def write(self, op: Op, path: bytes, value: bytes = b"", **more: Any) -> Operation:
        operation = self.begin(path)
        operation.request = Request(op, path, value, **more)
        operation.node_value = value
        return operation

    def read(self, path: bytes, value: bytes | None, *, quorum: bool = True) -> Operation:
        operation = self.begin(path)
        operation.node_value, operation.quorum = value, quorum
        if value is None:
            operation.outcome, operation.error = Outcome.REFUSED, "KEY_NOT_FOUND"
        return operation

    def begin(self, path: bytes) -> Operation:
        number = len(self.operations)
        operation = Operation(number, 0, 0, 10 * number)
        operation.node_path, operation.ended_ns = path, 10 * number + 5
        operation.outcome = Outcome.OK
        self.operations.append(operation)
        return operation


def test_ttl_directory_and_queue_keys_are_not_registers() -> None:
    history = HistoryBuilder()
    history.write(Op.SET, b"/plain", b"1")
    history.write(Op.SET, b"/fleeting", b"1", ttl_seconds=5)
    history.write(Op.CREATE, b"/directory", directory=True)
    history.write(Op.SET, b"/tree/leaf", b"1")
    history.write(Op.DELETE, b"/tree", directory=True, recursive=True)
    history.write(Op.CREATE_IN_ORDER, b"/queue", b"1").node_path = b"/queue/%020d" % 7
    history.write(Op.DELETE, b"/queue/%020d" % 7)
    rejected = history.write(Op.SET, b"/in-the-way", b"1")
    rejected.outcome, rejected.error = Outcome.REFUSED, "NOT_A_FILE"
    assert set(registers_of(history.operations)) == {b"/plain"}


def test_prev_index_condition_requires_an_existing_key() -> None:
    history = HistoryBuilder()
    swap = history.write(Op.COMPARE_AND_SWAP, b"/a", b"2", prev_index=7)
    swap.outcome = Outcome.UNKNOWN
    rejected = history.write(Op.COMPARE_AND_SWAP, b"/a", b"3", prev_index=7)
    rejected.outcome, rejected.error = Outcome.REFUSED, "COMPARE_FAILED"
    calls = registers_of(history.operations)[b"/a"]
    assert [(call.needs, call.value, call.leaves) for call in calls] == [
        (Precondition.OTHER, None, b"2"),
        (Precondition.OTHER, None, KEEP),
    ]
    assert [call.ended_ns for call in calls] == [None, 15]


def test_wrong_previous_value_in_a_response_is_not_linearizable() -> None:
    history = HistoryBuilder()
    history.write(Op.SET, b"/a", b"1")
    history.write(Op.SET, b"/a", b"2").previous = (b"something else", 1)
    assert search_registers(history.operations)[b"/a"].verdict is Verdict.FAILED


def test_local_reads_are_checked_only_on_request() -> None:
    history = HistoryBuilder()
    history.write(Op.SET, b"/a", b"1")
    history.write(Op.SET, b"/a", b"2").previous = (b"1", 1)
    history.read(b"/a", b"1", quorum=False)
    assert search_registers(history.operations)[b"/a"].verdict is Verdict.PASSED
    assert search_registers(history.operations, local=True)[b"/a"].verdict is Verdict.FAILED


def test_reading_a_deleted_value_is_not_linearizable() -> None:
    history = HistoryBuilder()
    history.write(Op.SET, b"/a", b"1")
    history.write(Op.DELETE, b"/a").previous = (b"1", 1)
    history.read(b"/a", None)
    assert search_registers(history.operations)[b"/a"].verdict is Verdict.PASSED
    check_registers(history.operations)
    history.read(b"/a", b"1")
    assert search_registers(history.operations)[b"/a"].verdict is Verdict.FAILED
    with pytest.raises(Violation, match="/a is not linearizable: the longest explanation"):
        check_registers(history.operations)
