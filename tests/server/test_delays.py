"""The cause of delays that explains a slow request."""

from __future__ import annotations

import pytest

from kvraft.server.metrics import DELAYS_KEPT, DelayCause, Delays


@pytest.fixture
def delays() -> Delays:
    return Delays()


def longest(
    delays: Delays, began_s: float, ended_s: float, *, local: bool
) -> tuple[DelayCause, float] | None:
    """As the method, with the time rounded."""
    found = delays.longest(began_s, ended_s, local)
    return None if found is None else (found[0], round(found[1], 9))


def test_the_cause_is_the_one_that_covers_most(delays: Delays) -> None:
    delays.record(DelayCause.DISK, 10.0, 10.4)
    delays.record(DelayCause.LOOP, 10.4, 10.5)
    delays.record(DelayCause.DISK, 10.5, 10.9)
    assert longest(delays, 10.0, 11.0, local=False) == (DelayCause.DISK, 0.8)


def test_only_the_time_of_the_request_counts(delays: Delays) -> None:
    delays.record(DelayCause.DISK, 0.0, 10.3)
    delays.record(DelayCause.LEADER, 10.4, 99.0)
    assert longest(delays, 10.0, 11.0, local=False) == (DelayCause.LEADER, 0.6)


def test_a_short_delay_explains_nothing(delays: Delays) -> None:
    delays.record(DelayCause.DISK, 10.0, 10.1)
    assert delays.longest(10.0, 11.0, local=False) is None
    assert delays.longest(20.0, 21.0, local=False) is None


def test_other_members_do_not_delay_a_local_read(delays: Delays) -> None:
    delays.record(DelayCause.LEADER, 10.0, 11.0)
    delays.record(DelayCause.LOOP, 10.0, 10.6)
    assert longest(delays, 10.0, 11.0, local=True) == (DelayCause.LOOP, 0.6)


def test_a_cause_that_still_lasts_counts(delays: Delays) -> None:
    delays.set(DelayCause.LEADER, True, 10.0)
    delays.set(DelayCause.LEADER, True, 10.5)
    assert longest(delays, 9.0, 11.0, local=False) == (DelayCause.LEADER, 1.0)
    delays.set(DelayCause.LEADER, False, 10.8)
    delays.set(DelayCause.LEADER, False, 99.0)
    assert longest(delays, 9.0, 11.0, local=False) == (DelayCause.LEADER, 0.8)


def test_short_and_old_ones_are_forgotten(delays: Delays) -> None:
    delays.record(DelayCause.DISK, 1.0, 2.0)
    for _ in range(10 * DELAYS_KEPT):
        delays.record(DelayCause.LOOP, 3.0, 3.01)
    assert delays.longest(1.0, 2.0, local=False) is not None
    for _ in range(DELAYS_KEPT):
        delays.record(DelayCause.LOOP, 3.0, 4.0)
    assert delays.longest(1.0, 2.0, local=False) is None
