"""What daemons take at rest, and when that counts as growth."""

from __future__ import annotations

import pytest

from jepsen_like.campaign.idle_cost import (
    GROWN_DESCRIPTORS,
    GROWN_MB,
    ProcessUsage,
    growth,
)

BEFORE = ProcessUsage(40.0, 20, 1.0)


def test_a_daemon_that_takes_a_little_more_has_not_grown() -> None:
    after = ProcessUsage(BEFORE.megabytes + GROWN_MB, BEFORE.descriptors + GROWN_DESCRIPTORS, 9.0)
    assert growth({"d": BEFORE}, {"d": after}) == []


@pytest.mark.parametrize("after", [ProcessUsage(51.0, 20, 1.0), ProcessUsage(40.0, 31, 1.0)])
def test_a_daemon_that_has_grown_is_named(after: ProcessUsage) -> None:
    assert growth({"c": BEFORE, "d": BEFORE}, {"c": BEFORE, "d": after})[0].startswith(
        "d has grown"
    )
