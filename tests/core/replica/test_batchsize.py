"""Small batches of requests wait for clients that will ask again, but never for long."""

from __future__ import annotations

from kvraft.core.replica.limits import BATCH_WAIT_ITERATIONS
from kvraft.core.replica.proposals import BatchSize


def test_half_of_the_clients_wait_for_the_others() -> None:
    batches = BatchSize()
    batches.expect(32)
    batches.begin_iteration()
    assert batches.holds(16)
    batches.begin_iteration()
    assert not batches.holds(32)


def test_a_lone_client_does_not_wait() -> None:
    batches = BatchSize()
    batches.expect(1)
    batches.begin_iteration()
    assert not batches.holds(1)


def test_nothing_waits_where_no_turn_will_come() -> None:
    batches = BatchSize()
    batches.expect(2)
    assert not batches.holds(1)


def test_clients_that_have_gone_are_waited_for_once_and_not_for_long() -> None:
    batches = BatchSize()
    batches.expect(2)
    for _ in range(BATCH_WAIT_ITERATIONS):
        batches.begin_iteration()
        assert batches.holds(1)
    batches.begin_iteration()
    assert not batches.holds(1)
    batches.begin_iteration()
    assert not batches.holds(1), "one write after the other would wait in vain"
