"""The simulated queue reaches the states that its checks are about."""

import re

import pytest

from jepsen_like.sim.layers.command import run_layer
from tests.harness.sim.support import SEARCHED_SEEDS


@pytest.mark.parametrize(
    "pattern", [r"without a watch: [1-9]\d* in calm times, [1-9]\d* during faults", "dies in calm"]
)
def test_some_run_reaches(pattern: str) -> None:
    runs = (run_layer("jobs", seed) for seed in SEARCHED_SEEDS)
    assert any(re.search(pattern, "\n".join(run.lines)) for run in runs)
