"""What daemons take at rest, and when that counts as growth."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from jepsen_like.campaign.idle_cost import (
    GROWN_DESCRIPTORS,
    GROWN_MB,
    ProcessUsage,
    growth,
    rows,
    usage_of,
)
from jepsen_like.cluster.daemon import Daemon

BEFORE = ProcessUsage(40.0, 20, 1.0)


def test_a_daemon_that_takes_a_little_more_has_not_grown() -> None:
    after = ProcessUsage(BEFORE.megabytes + GROWN_MB, BEFORE.descriptors + GROWN_DESCRIPTORS, 9.0)
    assert growth({"d": BEFORE}, {"d": after}) == []


@pytest.mark.parametrize("after", [ProcessUsage(51.0, 20, 1.0), ProcessUsage(40.0, 31, 1.0)])
def test_a_daemon_that_has_grown_is_named(after: ProcessUsage) -> None:
    assert growth({"c": BEFORE, "d": BEFORE}, {"c": BEFORE, "d": after})[0].startswith(
        "d has grown"
    )


def test_a_row_has_the_mean_of_all_daemons_of_a_kind(tmp_path: Path) -> None:
    command = (sys.executable, "-c", "import time; time.sleep(600)")
    daemons = [Daemon("confd", name, command, tmp_path / name) for name in ("c1", "c2")]
    try:
        for daemon in daemons:
            daemon.start()
        [row] = rows(12.0, daemons, {daemon.name: BEFORE for daemon in daemons}, 60.0)
        assert row.split()[:4] == ["12", "s", "confd", "2"]
        usage = usage_of(daemons[0])
        assert (usage.megabytes > 0, usage.descriptors > 2) == (True, True)
    finally:
        for daemon in daemons:
            daemon.kill()
