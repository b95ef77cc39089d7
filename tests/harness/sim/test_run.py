"""Whole runs: a few seeds pass, runs are deterministic, and a failure prints how to repeat it."""

import json
import os
import re
import subprocess
import sys

import pytest

from jepsen_like.__main__ import main
from jepsen_like.base import MILLISECOND_NS, Violation
from jepsen_like.check.committed_log import CommittedLog
from jepsen_like.mutants import situations
from jepsen_like.sim.auth import RECORDS
from jepsen_like.sim.config import FAULTS, OBSERVER_FAULTS, SimConfig, draw_config
from jepsen_like.sim.nemesis import Action
from jepsen_like.sim.run import SETTLE_NS, Run, run_seed
from jepsen_like.sim.world import World
from kvraft.core.replica.changes import LeaderChanges
from kvraft.core.replica.reads import Barrier
from kvraft.core.replica.replica import Replica
from tests.harness.sim.support import run_that_reaches

SEEDS = (2, 3, 5, 6, 7, 8, 9, 11, 12)  # short runs; `make sim` has thousands
FULL = SimConfig(members=3, faults=FAULTS, fault_every_ms=150, safety_ms=4000)
OBSERVED = FULL._replace(
    faults=FAULTS + OBSERVER_FAULTS, observers=5, feeds_of_member=1, safety_ms=6000
)


@pytest.mark.parametrize("seed", SEEDS)
def test_simulation_passes_with_fixed_seeds(seed: int) -> None:
    result = run_seed(seed)
    assert not result.failure, f"seed {seed}: {result.failure}"
    assert result.counts["ok"] > 20


def test_simulation_passes_with_every_fault_at_once() -> None:
    result = run_seed(5, SimConfig(members=3, faults=FAULTS, fault_every_ms=150, safety_ms=8000))
    assert not result.failure, result.failure
    assert len(result.faults) > 15


def test_observers_recover_from_replaced_histories_and_stale_sources() -> None:
    config = SimConfig(observers=4, feeds_of_member=1, safety_ms=1000, replacements=4)
    events = {"observer exited after a replacement", "disk of an observer's source filled"}
    _, result = run_that_reaches(lambda _, result: result.faults.keys() >= events, config)
    assert all(result.faults[event] > 0 for event in events)


def test_locks_and_watches_outlast_a_forced_new_cluster() -> None:
    config = SimConfig(clients=1, v3_clients=1, observers=2, safety_ms=500, replacements=2)
    event = "locks and watches outlasted a forced new cluster"
    _, result = run_that_reaches(lambda _, result: event in result.faults, config)
    assert result.faults[event] > 0


@pytest.mark.parametrize("seed", [1, 2])
def test_simulation_passes_with_observers_of_observers(seed: int) -> None:
    run = Run(seed, OBSERVED)
    result = run.execute()
    assert not result.failure, result.failure
    assert result.faults["observer redirected"] > 0
    assert any(len(observer.feeds) for observer in run.cluster.observers.values())


def test_no_auth_change_is_in_progress_at_the_end() -> None:
    run = Run(5, SimConfig(members=3, auth_every_ms=50, safety_ms=2000))
    result = run.execute()
    assert not result.failure, result.failure
    entries = run.cluster.agreed.entries
    changes = [each.at_ns for each in entries if each.request and each.request.path in RECORDS]
    assert len(changes) > 20
    assert result.virtual_ns - changes[-1] > SETTLE_NS / 2


def test_the_configs_of_a_few_seeds_differ() -> None:
    shapes = {draw_config(World(seed).rng("shape")) for seed in range(20)}
    assert len(shapes) == 20
    assert {config.members for config in shapes} == {1, 3, 5}


def test_run_does_not_depend_on_the_python_hash_seed() -> None:
    script = (
        "from jepsen_like.sim.run import run_seed\n"
        "for seed in (2, 3): v = run_seed(seed); print(v.fingerprint, v.events, v.counts)"
    )
    outputs = set()
    for hash_seed in ("0", "1", "4242"):
        environment = {**os.environ, "PYTHONHASHSEED": hash_seed}
        done = subprocess.run(
            [sys.executable, "-c", script],
            env=environment, capture_output=True, text=True, check=True,
        )  # fmt: skip
        outputs.add(done.stdout)
    assert len(outputs) == 1


def test_skipping_frame_encoding_does_not_change_the_run() -> None:
    as_bytes = run_seed(5, FULL._replace(change_every_ms=400))
    as_objects = run_seed(5, FULL._replace(change_every_ms=400, encoded=False))
    assert as_bytes == as_objects._replace(config=as_bytes.config)


@pytest.mark.parametrize(
    ("build", "variables"), [("plain", ""), ("compiled", "PYTHONSAFEPATH=1 PYTHONPATH=/.+ ")]
)
def test_a_failure_prints_seed_reason_events_and_the_command(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], build: str, variables: str
) -> None:
    def wrong_index(agreed: CommittedLog, member: int, applied: int, index: int) -> None:
        if applied > 20:
            raise Violation("injected")

    monkeypatch.setattr(CommittedLog, "store_index", wrong_index)
    monkeypatch.setattr("jepsen_like.options.BUILD", build)
    status = main(["sim", "--seed", "3", "--safety-ms", "3000"])
    output = capsys.readouterr().out
    assert status == 1
    assert "FAILED: Violation: injected" in output
    assert re.search(
        f"again: {variables}python -m jepsen_like sim --seed 3 --safety-ms 3000", output
    )
    events = output.partition("last events:")[2].partition("shape:")[0].strip().splitlines()
    assert len(events) == 100
    assert output.endswith("1 run, 1 failed [3]\n")


def test_the_summary_counts_the_faults(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["sim", "--seed", "8", "--runs", "2", "--jobs", "1"]) == 0
    output = capsys.readouterr().out
    assert "injected faults and changes:" in output
    assert "simulated hours" in output
    assert "2 runs, 0 failed" in output


def test_too_little_progress_is_a_failure() -> None:
    run = Run(1, SimConfig(clients=1, think_ms=60_000, safety_ms=1000))
    assert "writes succeeded" in run.execute().failure


def test_a_member_that_serves_no_client_is_a_failure(monkeypatch: pytest.MonkeyPatch) -> None:
    original = Replica.read_barrier

    def read_barrier(replica: Replica, done: Barrier) -> None:
        if replica.core.member_id != 2 or not replica.readiness.accepting():
            original(replica, done)

    monkeypatch.setattr(Replica, "read_barrier", read_barrier)
    failure = run_seed(1, SimConfig(safety_ms=1000)).failure
    assert "members [2] did not serve, [] got no vote" in failure


def test_a_new_member_that_never_gets_a_vote_is_a_failure(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(LeaderChanges, "_promote_learner", lambda queue: None)
    started = situations.at(2100, "start member", member=situations.NEWCOMER)
    run = Run(1, SimConfig(safety_ms=3000), (situations.add(1500, "http://m9:2380"), started))
    assert f"[] did not serve, [{situations.NEWCOMER}] got no vote" in run.execute().failure


def test_a_new_member_is_given_only_the_other_members() -> None:
    started = situations.at(2100, "start member", member=situations.NEWCOMER)
    run = Run(1, SimConfig(safety_ms=3000), (situations.add(1500, "http://m9:2380"), started))
    assert not run.execute().failure
    assert run.cluster.members[situations.NEWCOMER].known == {1, 2, 3}


@pytest.mark.parametrize("seed", [1, 2, 3])
def test_replaying_recorded_actions_repeats_the_run(seed: int) -> None:
    drawn = Run(seed, OBSERVED._replace(change_every_ms=400 if seed % 2 else 0))
    first = drawn.execute()
    text = json.dumps(drawn.actions)
    script = [Action(*fields) for fields in json.loads(text)]
    repeated = Run(seed, drawn.config, script)
    again = repeated.execute()
    assert len(drawn.actions) > 10
    assert (again.failure, again.fingerprint, again.counts) == (
        first.failure, first.fingerprint, first.counts,
    )  # fmt: skip
    assert repeated.actions == drawn.actions


def test_script_with_a_subset_of_actions_passes() -> None:
    drawn = Run(1, FULL)
    drawn.execute()
    half = Run(1, FULL, drawn.actions[::2])
    assert not half.execute().failure
    assert half.actions == drawn.actions[::2]
    assert not Run(1, FULL, ()).execute().faults.keys() & set(FAULTS)


def test_all_members_exit_when_all_are_removed() -> None:
    config = SimConfig(members=3, strict_reconfig=False, safety_ms=4000, tick_ms=50, clients=2)
    script = [
        Action((2000 + ms) * MILLISECOND_NS, "remove member", {"ask": ask, "member": member})
        for ms, ask, member in ((0, 1, 1), (0, 2, 2), (0, 3, 3), (1, 1, 2), (1, 2, 3), (1, 3, 1))
    ]
    # The seed decides which of the six requests are applied.
    run, result = run_that_reaches(
        lambda _, result: "all members removed" in result.faults, config, script
    )
    assert result.faults["removed member exited"] == 3
    assert not run.cluster.running()


def test_shape_option_prints_the_config(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["sim", "--seed", "8", "--shape"]) == 0
    assert capsys.readouterr().out.startswith("8 SimConfig(members=")
