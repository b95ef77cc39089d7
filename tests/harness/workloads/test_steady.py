"""What counts as a lost write, and what as a pause."""

from __future__ import annotations

import pytest

from jepsen_like.check.history import Operation, Outcome
from jepsen_like.workloads.steady import longest_pause_s, lost
from kvraft.core.store.request import Op, Request
from tests.harness.workloads.test_checks import done

SECOND_NS = 1_000_000_000


def written(at: int, outcome: Outcome = Outcome.OK, client: int = 0) -> Operation:
    """A write of a key of its own, at the index of its time."""
    operation = done(Request(Op.SET, b"/c/%d" % at, b"v%d" % at), at=at, outcome=outcome, index=at)
    operation.client = client
    return operation


def test_only_what_was_acknowledged_can_be_lost() -> None:
    operations = [written(1), written(2, Outcome.UNKNOWN), written(3, Outcome.FAILED)]
    assert lost(operations, {b"/c/1": (b"v1", 1)}) == []
    assert lost(operations, {b"/c/2": (b"v2", 2)}) == [b"/c/1"]


@pytest.mark.parametrize("there", [(b"v9", 1), (b"v1", 9), (None, 1)])
def test_a_write_that_was_replaced_is_lost(there: tuple[bytes | None, int]) -> None:
    assert lost([written(1)], {b"/c/1": there}) == [b"/c/1"]


def test_a_pause_is_one_of_a_single_client_and_ends_with_a_success() -> None:
    operations = [
        written(1 * SECOND_NS),
        written(2 * SECOND_NS, Outcome.UNKNOWN),
        written(3 * SECOND_NS, client=1),
        written(5 * SECOND_NS),
        written(6 * SECOND_NS),
    ]
    assert longest_pause_s(operations, 0, 0, 7 * SECOND_NS) == 4
    assert longest_pause_s(operations, 0, 5 * SECOND_NS, 7 * SECOND_NS) == pytest.approx(1)
    assert longest_pause_s(operations, 2, 0, 7 * SECOND_NS) == 7  # it never succeeded
