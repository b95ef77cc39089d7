"""A watcher that receives other events than the rest is found, however the stream is split."""

import pytest

from jepsen_like.base import Violation
from jepsen_like.workloads.fanout.holder import MAX_STEPS, ChangeSequence, Progress
from tests.harness.workloads.scripted import chunk


def test_each_watcher_advances_from_its_own_position() -> None:
    sequence = ChangeSequence(4)
    assert sequence.advance(4, chunk(5)) == Progress(5, 1)
    assert sequence.advance(5, chunk(7) + chunk(9)) == Progress(9, 2)
    assert sequence.advance(4, b"a head\r\n\r\n" + chunk(5) + chunk(7)) == Progress(7, 2)
    assert sequence.advance(7, b"0\r\n\r\n") == Progress(7, 0)
    assert sequence.advance(7, chunk(9)) == Progress(9, 1)
    assert sequence.indexes() == [5, 7, 9]


@pytest.mark.parametrize(
    ("position", "lines", "why"),
    [
        (4, chunk(7), "after 4 one watcher received 5, another 7"),
        (5, chunk(5), "at 5 received 5 again"),
        (7, chunk(5), "at 7 received 5 again"),
        (5, chunk(6) + chunk(7), "after 5 one watcher received 7, another 6"),
        (5, chunk(7, "something else"), "index 7 was delivered as"),
    ],
)
def test_events_that_differ_from_the_sequence_are_a_violation(
    position: int, lines: bytes, why: str
) -> None:
    sequence = ChangeSequence(4)
    sequence.advance(4, chunk(5) + chunk(7))
    with pytest.raises(Violation, match=why):
        sequence.advance(position, lines)


def test_sequence_works_beyond_the_step_cache_limit() -> None:
    sequence = ChangeSequence(0)
    for _ in range(2):
        position = 0
        for index in range(1, MAX_STEPS + 10):
            position = sequence.advance(position, chunk(index)).position
    assert sequence.indexes() == list(range(1, MAX_STEPS + 10))
