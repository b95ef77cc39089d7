"""Moving from a real etcd to kvraft while programs write: a short `migrate` run."""

from __future__ import annotations

import statistics
from pathlib import Path

import pytest

from jepsen_like.campaign.migrate import migrate, report

pytestmark = pytest.mark.realetcd


def test_a_live_migration_ends_with_identical_trees(tmp_path: Path, seed: int) -> None:
    outcome = migrate(tmp_path, 6, members=1, seed=seed, rate=40)
    print(report(outcome))
    assert outcome.problems == []
    assert outcome.figures["events"] > 100
    assert outcome.figures["mended"] == 0
    if outcome.differences:  # none if the machine was too busy for the writers
        assert statistics.median(outcome.differences) < 100, "it keeps up with the writers"


def test_it_survives_that_the_target_is_killed(tmp_path: Path, seed: int) -> None:
    outcome = migrate(tmp_path, 15, members=1, seed=seed, rate=40, kills=2)
    print(report(outcome))
    assert outcome.problems == []
    assert outcome.figures["retries"] > 0
