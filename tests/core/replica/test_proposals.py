"""Pending writes: completed once, proposed again only when safe, and batched briefly."""

import pytest

from kvraft.core.replica import limits
from kvraft.core.replica.limits import BATCH_WAIT_ITERATIONS
from kvraft.core.replica.outcomes import Unavailable
from kvraft.core.replica.proposals import NOT_SENT, BatchDelay, Outcome, PendingWrite, ProposalTable

LOST = Unavailable("gone")


class Writers:
    """A proposal table and the outcomes it delivered, by request ID."""

    def __init__(self) -> None:
        self.table = ProposalTable()
        self.outcomes: dict[int, list[Outcome]] = {}

    def add(
        self, request_id: int, size: int = 10, *, timed: bool = False, created_ns: int = 0
    ) -> PendingWrite:
        outcomes = self.outcomes.setdefault(request_id, [])
        payload = b"%d" % request_id + b"x" * size
        pending = PendingWrite(payload, timed, outcomes.append, created_ns)
        self.table.add(request_id, pending)
        return pending


@pytest.fixture
def writers() -> Writers:
    return Writers()


def test_batches_are_limited_by_entries_and_bytes(writers: Writers) -> None:
    added = [writers.add(request_id) for request_id in range(1, 8)]
    assert writers.table.take_batch(3, 10_000) == (added[:3], False)
    assert writers.table.take_batch(10, 15) == (added[3:5], False), "the last may overshoot"
    assert writers.table.take_batch(10, 10_000) == (added[5:], False)
    assert writers.table.take_batch(10, 10_000) == ([], False)


def test_batch_needs_a_timestamp_if_any_of_its_writes_does(writers: Writers) -> None:
    writers.add(1)
    writers.add(2, timed=True)
    writers.add(3)
    assert writers.table.take_batch(1, 1000)[1] is False
    assert writers.table.take_batch(2, 1000)[1] is True


def test_an_entry_of_another_member_with_the_same_id_completes_no_write(writers: Writers) -> None:
    pending = writers.add(1)
    writers.table.complete(1, LOST, b"what another member asked for")
    assert writers.outcomes == {1: []}
    writers.table.complete(1, LOST, pending.payload)
    assert writers.outcomes == {1: [LOST]}


def test_each_writer_is_completed_once(writers: Writers) -> None:
    writers.add(1)
    for _ in range(2):
        writers.table.complete(1, LOST)
    writers.table.complete(99, LOST)
    writers.table.fail_all(LOST)
    assert writers.outcomes == {1: [LOST]}
    assert len(writers.table) == 0


def test_completed_writes_are_not_proposed(writers: Writers) -> None:
    writers.add(1)
    second = writers.add(2)
    writers.table.complete(1, LOST)
    assert writers.table.take_batch(10, 1000)[0] == [second]


def test_put_back_keeps_the_order_and_forgets_completed_writes(writers: Writers) -> None:
    added = [writers.add(request_id) for request_id in range(1, 5)]
    batch, _ = writers.table.take_batch(3, 1000)
    for pending in batch:
        pending.term = 7
    writers.table.complete(2, LOST)
    writers.table.put_back(batch)
    assert [pending.term for pending in (added[0], added[2])] == [NOT_SENT, NOT_SENT]
    assert writers.table.take_batch(10, 1000)[0] == [added[0], added[2], added[3]]


def test_requeue_lost_requeues_only_writes_sent_in_earlier_terms(writers: Writers) -> None:
    unsent, old, present, later = (writers.add(request_id) for request_id in range(1, 5))
    writers.table.take_batch(4, 1000)
    writers.table.put_back([unsent])
    old.term, present.term, later.term = 4, 5, 6
    writers.table.requeue_lost(5)
    assert list(writers.table.queue) == [old, unsent]
    assert (old.term, present.term, later.term) == (NOT_SENT, 5, 6)
    writers.table.requeue_lost(5)
    assert list(writers.table.queue) == [old, unsent], "nothing is queued twice"


def test_snapshot_fails_only_writes_sent_up_to_its_term(writers: Writers) -> None:
    added = [writers.add(request_id) for request_id in range(1, 5)]
    for pending, term in zip(added, (NOT_SENT, 4, 5, 6), strict=True):
        pending.term = term
    writers.table.fail_uncertain(5, LOST)
    assert writers.outcomes == {1: [], 2: [LOST], 3: [LOST], 4: []}


def test_overdue_writes_are_returned_oldest_first(writers: Writers) -> None:
    for request_id in range(1, 6):
        writers.add(request_id, created_ns=request_id * 100)
    overdue = []
    for request_id, _ in writers.table.overdue(300):
        overdue.append(request_id)
        writers.table.complete(request_id, LOST)
    assert overdue == [1, 2, 3]
    assert list(writers.table.overdue(300)) == []


@pytest.mark.parametrize(("limit", "value"), [("PROPOSALS", 2), ("BYTES", 20)])
def test_pending_writes_are_limited_by_count_and_bytes(
    writers: Writers, monkeypatch: pytest.MonkeyPatch, limit: str, value: int
) -> None:
    monkeypatch.setattr(limits, f"MAX_PENDING_{limit}", value)
    writers.add(1)
    assert not writers.table.is_full()
    writers.add(2)
    assert writers.table.is_full()
    writers.table.complete(1, LOST)
    assert not writers.table.is_full()


def test_batch_waits_until_all_expected_clients_have_written() -> None:
    batches = BatchDelay()
    batches.expect(32)
    batches.begin_iteration()
    assert batches.should_wait(16)
    batches.begin_iteration()
    assert not batches.should_wait(32)


def test_a_lone_client_does_not_wait() -> None:
    batches = BatchDelay()
    batches.expect(1)
    batches.begin_iteration()
    assert not batches.should_wait(1)


def test_batch_does_not_wait_outside_an_event_loop_iteration() -> None:
    batches = BatchDelay()
    batches.expect(2)
    assert not batches.should_wait(1)


def test_batch_waits_once_and_briefly_for_departed_clients() -> None:
    batches = BatchDelay()
    batches.expect(2)
    for _ in range(BATCH_WAIT_ITERATIONS):
        batches.begin_iteration()
        assert batches.should_wait(1)
    batches.begin_iteration()
    assert not batches.should_wait(1)
    batches.begin_iteration()
    assert not batches.should_wait(1), "sequential writes must not each wait"


def test_aborted_writes_leave_the_queue_but_a_callbacks_new_write_stays(writers: Writers) -> None:
    retries = []
    writers.add(1)
    writers.table.add(2, PendingWrite(b"2", False, lambda _: retries.append(writers.add(3)), 0))
    writers.table.abort_all("full")
    assert writers.outcomes == {1: [Unavailable("full", definite=True)], 3: []}
    assert list(writers.table.queue) == retries != []
