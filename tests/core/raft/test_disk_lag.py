"""The exact tick at which a leader with a sick disk resigns; an election timeout is 10 ticks.

A sample describes one tick: the last index, the durable index, and the quorum index.
"""

import pytest

from kvraft.core.raft.disk_lag import BACKOFF_RESET_AFTER, NO_QUORUM, DiskLag
from kvraft.core.raft.log import RaftLog

HUNG = [(1, 0, 1)]


def verdicts(lag, samples):
    log = RaftLog(0, 0, [])
    for log.last, log.durable, quorum_index in samples:
        yield lag.tick(log, quorum_index, quorum_index)


def transfers(samples, lag=None):
    """The ticks at which the leader should resign, counted from 1."""
    return [tick for tick, sick in enumerate(verdicts(lag or DiskLag(10), samples), 1) if sick]


def steady(ticks, own, quorum=0, rate=10, after=0):
    """`rate` entries per tick, while this many wait for the own disk and for the majority."""
    durable = [rate * (after + tick + 1) for tick in range(ticks)]
    return [(index + own, index, index + own - quorum) for index in durable]


def test_wait_for_a_hung_disk_doubles_twice():
    assert transfers(HUNG * 260) == [23, 23 + 46, 69 + 92, 161 + 92]


def test_hang_counts_from_the_last_sync_and_only_while_the_majority_is_ahead():
    assert transfers(HUNG * 22 + [(1, 1, 1)] * 30 + [(2, 1, 2)] * 23) == [22 + 30 + 23]


def test_hang_must_last_twice_as_long_as_a_transfer():
    assert transfers([(1, 0, 0)] * 3 + HUNG * 40) == [3 + 2 * 15 + 1]


def test_backoff_outlasts_a_leadership_but_not_an_hour():
    lag = DiskLag(10)
    assert transfers(HUNG * 30, lag) == [23]
    lag.restart(0, 23 + 10 * BACKOFF_RESET_AFTER - 30)
    assert transfers(HUNG * 40, lag) == [31]


@pytest.mark.parametrize(
    ("quorum_indexes", "costs"),
    [
        ([0, 0, 0, 1, 1, 2, 3], [5, 10, 15, 15, 15, 7, 3]),
        ([0] * 31, [*range(5, 151, 5), 150]),
        ([0, 0, NO_QUORUM, NO_QUORUM, 0], [5, 10, 0, 0, 5]),
    ],
    ids=["halves per entry", "is limited", "ignores an absence"],
)
def test_cost_of_a_transfer_is_five_syncs_of_the_majority(quorum_indexes, costs):
    lag, samples = DiskLag(10), [(max(index, 1), 0, index) for index in quorum_indexes]
    assert [lag.transfer_cost_ticks for _ in verdicts(lag, samples)] == costs


@pytest.mark.parametrize(
    ("own", "quorum", "rate", "resigns"),
    [(3, 0, 10, False), (4, 0, 10, True)]  # the least latency
    + [(4, 1, 10, False), (5, 1, 10, True)]  # the factor
    + [(20, 2, 1, True), (20, 3, 1, False)],  # the cost
)
def test_slow_disk_causes_transfers_at_doubling_intervals(own, quorum, rate, resigns):
    assert transfers(steady(150, own, quorum, rate)) == ([50, 150] if resigns else [])


def test_slow_periods_count_only_in_a_row():
    samples = steady(40, 4) + steady(10, 0, after=40) + steady(50, 4, after=50)
    assert transfers(samples) == [100]


def test_period_lasts_until_a_sync_ends():
    samples = [(tick // 20 + 1, tick // 20, tick // 20 + 1) for tick in range(1, 101)]
    assert transfers(samples) == [100]
