"""Moving from a real etcd to kvraft while clients write: a short `migrate` run."""

from pathlib import Path

import pytest

from jepsen_like.campaign.migrate import migrate
from jepsen_like.check.result import Verdict

pytestmark = pytest.mark.realetcd


def test_a_live_migration_ends_with_identical_trees(tmp_path: Path, seed: int) -> None:
    outcome = migrate(tmp_path, 6, members=1, seed=seed, rate=40)
    assert outcome.verdict is Verdict.PASSED, outcome
    assert outcome.figures["sync events"] > 100
    assert outcome.figures["sync repaired"] == 0
    assert outcome.figures["median difference"] < 100, "the sync keeps up with the writers"


def test_migration_survives_kills_of_the_target(tmp_path: Path, seed: int) -> None:
    outcome = migrate(tmp_path, 15, members=1, seed=seed, rate=40, kills=2)
    assert outcome.verdict is Verdict.PASSED, outcome
    assert outcome.figures["sync retries"] > 0
