"""Reads that wait for a round of heartbeats."""

from kvraft.core.raft.limits import MAX_WAITING_READS
from kvraft.core.raft.read_index import ForwardedReads, LeaderReads


def test_confirming_a_read_round_also_confirms_earlier_rounds() -> None:
    reads = LeaderReads()
    reads.add(0, 1)
    assert reads.start_round(10) == 1
    reads.add(2, 7)
    assert reads.start_round(11) == 2
    reads.add(0, 3)
    done = reads.confirmed(2)
    assert [(round_.index, [tuple(r) for r in round_.requests]) for round_ in done] == [
        (10, [(0, 1)]),
        (11, [(2, 7)]),
    ]
    assert reads.local_requests() == [3]
    assert reads.confirmed(2) == []


def test_confirming_a_read_round_leaves_later_rounds_pending() -> None:
    reads = LeaderReads()
    reads.add(0, 1)
    reads.start_round(10)
    reads.add(0, 2)
    reads.start_round(10)
    assert [round_.number for round_ in reads.confirmed(1)] == [1]
    assert reads.local_requests() == [2]


def test_a_repeated_request_is_queued_once() -> None:
    reads = LeaderReads()
    reads.add(2, 7)
    reads.add(2, 7)
    reads.start_round(1)
    reads.add(2, 7)
    assert reads.waiting == []
    reads.confirmed(1)
    reads.add(2, 7)  # the reply was lost, so the retry is served again
    assert len(reads.waiting) == 1


def test_forwarded_requests_are_limited() -> None:
    reads = LeaderReads()
    for ctx in range(MAX_WAITING_READS + 5):
        reads.add(2, ctx)
    assert len(reads.waiting) == MAX_WAITING_READS
    reads.add(0, 7)
    assert reads.local_requests() == [7]


def test_forwarded_reads_share_a_request() -> None:
    reads = ForwardedReads(100)
    reads.waiting += [1, 2]
    first = reads.batch()
    reads.waiting.append(3)
    second = reads.batch()
    reads.waiting.append(4)
    assert first != second
    assert reads.take_reads(first) == [1, 2]
    assert reads.take_reads(first) == []
    assert reads.take_all() == [3, 4]
    assert reads.take_reads(second) == reads.take_all() == []
