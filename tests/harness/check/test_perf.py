"""Availability, gaps and recovery times of a handwritten history."""

from jepsen_like.check import perf
from jepsen_like.check.history import Operation, Outcome
from kvraft.core.store.request import Op, Request

MS = 1_000_000


def operation(begin_ms: int, end_ms: int, outcome: Outcome, *, read: bool = False) -> Operation:
    made = Operation(0, 0, 0, begin_ms * MS)
    made.ended_ns = end_ms * MS
    made.outcome = outcome
    made.request = None if read else Request(Op.SET, b"/c/k", b"v")
    return made


HISTORY = [
    operation(0, 10, Outcome.OK),
    operation(10, 50, Outcome.OK, read=True),
    operation(150, 160, Outcome.REFUSED),
    operation(200, 400, Outcome.UNKNOWN),
    operation(400, 401, Outcome.FAILED),
    operation(500, 550, Outcome.OK),
    operation(900, 990, Outcome.OK),
    operation(980, -1, Outcome.PENDING),
]


def test_only_acknowledged_writes_are_progress() -> None:
    ends = perf.acknowledged(HISTORY, 0, 1000 * MS)
    assert ends == [10 * MS, 550 * MS, 990 * MS]
    assert perf.availability(ends, 0, 1000 * MS) == 0.3
    assert perf.longest_gap_s(ends, 0, 1000 * MS) == 0.54
    assert perf.recoveries_s(ends, [400 * MS, 999 * MS]) == [0.15]
