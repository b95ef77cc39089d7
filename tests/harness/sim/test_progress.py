"""The progress phase passes with each kind of fault; mutants test its checks."""

import pytest

from jepsen_like.sim.config import MIXED_FAULTS, SimConfig
from jepsen_like.sim.progress import IDLE_FAULTS
from jepsen_like.sim.run import Run, run_seed
from jepsen_like.sim.slow_elections import ALL_RESTARTED, BOOTSTRAP, LEADER_KILLED, SlowElection

CONFIG = SimConfig(safety_ms=500, clients=2, v3_clients=1)


@pytest.mark.parametrize(
    ("fault", "at_leader", "situation"),
    [
        ("hung disk", True, "a hung disk at the leader"),
        ("slow disk", False, "a slow disk at a follower"),
        ("pause", True, "a pause at the leader"),
        ("partition", False, "a partition at a follower"),
        ("all disks slow", True, "all disks slow"),
        ("the slowest disk at the leader", True, "the slowest disk at the leader"),
        (ALL_RESTARTED, True, ALL_RESTARTED),
        (MIXED_FAULTS, True, MIXED_FAULTS),
    ],
)
def test_majority_makes_progress_during_a_fault(fault, at_leader, situation):
    result = run_seed(1, CONFIG._replace(progress_fault=fault, progress_at_leader=at_leader))
    assert not result.failure, result.failure
    assert result.faults[f"progress with {situation}"] == 1


@pytest.mark.ci
@pytest.mark.parametrize("fault", IDLE_FAULTS)
def test_key_of_an_idle_cluster_expires_on_time(fault):
    config = SimConfig(safety_ms=500, clients=2, snapshot_keep_entries=0, progress_fault=fault)
    result = run_seed(1, config)
    assert not result.failure, result.failure
    assert result.faults[f"progress with {fault}"] == 1


@pytest.mark.ci
@pytest.mark.parametrize("members", [3, 5])
@pytest.mark.parametrize("situation", [BOOTSTRAP, LEADER_KILLED, ALL_RESTARTED])
def test_slow_disks_elect_a_leader(situation, members):
    for seed in range(3):
        run = Run(seed, SimConfig(members=members, refusals=seed % 2 == 0, encoded=False))
        cluster = run.cluster
        if situation != BOOTSTRAP:
            cluster.start()
            run.world.run_until(5 * cluster.config.election_ns)
        SlowElection(cluster, list(cluster.members.values())).run(situation, members // 2)
        assert cluster.leader().replica.core.commit > members
