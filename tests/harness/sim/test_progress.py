"""The progress phase passes with each kind of fault; mutants test its checks."""

from __future__ import annotations

import pytest

from jepsen_like.sim.config import SimConfig
from jepsen_like.sim.run import run_seed

CONFIG = SimConfig(safety_ms=500, clients=2, v3_clients=1)


@pytest.mark.parametrize(
    ("fault", "at_leader", "situation"),
    [
        ("hung disk", True, "a hung disk at the leader"),
        ("slow disk", False, "a slow disk at a follower"),
        ("pause", True, "a pause at the leader"),
        ("partition", False, "a partition at a follower"),
        ("all disks slow", True, "all disks slow"),
    ],
)
def test_majority_makes_progress_during_a_fault(fault, at_leader, situation):
    result = run_seed(1, CONFIG._replace(progress_fault=fault, progress_at_leader=at_leader))
    assert not result.failure, result.failure
    assert result.faults[f"progress with {situation}"] == 1
