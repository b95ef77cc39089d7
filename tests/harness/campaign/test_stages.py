"""Stages on real members: verdicts, and the files that are kept."""

from collections.abc import Callable
from pathlib import Path

import pytest

from jepsen_like.base import SECOND_NS, Violation
from jepsen_like.campaign.checks import recovery
from jepsen_like.campaign.stages import run_stage, stage_directory
from jepsen_like.campaign.testrun import RECOVERY_LIMIT_S, Job
from jepsen_like.check.result import Verdict
from jepsen_like.cluster.members import ETCD
from jepsen_like.faults.registry import BY_NAME
from jepsen_like.workloads.load import DEFAULT
from tests.harness.campaign.faults import BROKEN, FakeFault

LOAD_S = 4.0


@pytest.mark.timeout(120)
def test_a_violation_fails_the_stage_and_its_files_are_kept(tmp_path: Path) -> None:
    fault = FakeFault("cause a violation", error=BROKEN)
    place = tmp_path / "stage"
    stage = run_stage(Job(fault, 1, 7, LOAD_S), place)
    assert stage.verdict == Verdict.FAILED
    assert str(BROKEN) in stage.reason
    assert stage.kept == str(place)
    assert (place / "m1.log").exists()
    assert (place / "history.jsonl").stat().st_size > 0
    assert "--fault 'cause a violation' --members 1 --seed 7" in stage.again
    assert stage.strikes[0].what == fault.name


@pytest.mark.timeout(120)
def test_harness_exception_fails_the_stage(tmp_path: Path) -> None:
    fault = FakeFault(error=ZeroDivisionError("a defect of the harness"))
    stage = run_stage(Job(fault, 1, 7, LOAD_S), tmp_path / "stage")
    assert stage.verdict == Verdict.FAILED
    assert "ZeroDivisionError" in stage.reason
    assert "a defect of the harness" in (tmp_path / "stage" / "harness.txt").read_text()


@pytest.mark.timeout(240)
def test_a_stage_that_kills_the_leader_passes(
    tmp_path: Path, seed: int, record_property: Callable[[str, object], None]
) -> None:
    stage = run_stage(Job(BY_NAME["kill the leader"], 3, seed, LOAD_S), tmp_path / "stage")
    assert stage.verdict == Verdict.PASSED, (seed, stage.reason)
    assert stage.counts["ok"] > 50
    assert 0 < stage.availability <= 1
    assert sum(part.ok for part in stage.slices) <= stage.counts["ok"]
    assert stage.strikes
    assert {f"workload {name}" for name in DEFAULT} <= {one.checker for one in stage.verdicts}
    assert not (tmp_path / "stage").exists()
    record_property("stage s", f"{stage.seconds:.1f}")


@pytest.mark.timeout(240)
def test_nothing_is_lost_while_all_members_are_replaced(tmp_path: Path, seed: int) -> None:
    stage = run_stage(Job(BY_NAME["replace all members"], 3, seed, LOAD_S), tmp_path / "stage")
    assert stage.verdict == Verdict.PASSED, (seed, stage.reason)


def test_stage_directory_is_never_reused(tmp_path: Path) -> None:
    job = Job(FakeFault("Kill  all!"), 3, 5, 1.0)
    first = stage_directory(job, tmp_path)
    first.mkdir()
    assert first.name == "kill-all-3-5"
    assert stage_directory(job, tmp_path).name == "kill-all-3-5-1"


@pytest.mark.slow
@pytest.mark.realetcd
def test_all_workloads_pass_on_real_etcd(tmp_path: Path, seed: int) -> None:
    stage = run_stage(Job(FakeFault(), 3, seed, LOAD_S, server=ETCD), tmp_path / "stage")
    assert stage.verdict == Verdict.PASSED, (seed, stage.reason)


@pytest.mark.slow
@pytest.mark.timeout(240)
def test_the_v3_workload_finds_a_mutant(tmp_path: Path) -> None:
    job = Job(FakeFault(), 1, 7, LOAD_S, "v3 watch sorts by key", workloads=("v3",))
    stage = run_stage(job, tmp_path / "stage")
    assert stage.verdict == Verdict.FAILED
    assert stage.reason.startswith("workload v3: ")
    assert (tmp_path / "stage" / "v3-history.txt").stat().st_size > 0


def test_recovery_check_reports_the_longest_recovery() -> None:
    verdict = recovery([1 * SECOND_NS, 6 * SECOND_NS], [0, 5 * SECOND_NS])
    assert "2 recoveries, the longest in 1.0 s" in verdict


def test_a_slow_recovery_is_a_violation() -> None:
    late_ns = round((RECOVERY_LIMIT_S + 0.5) * SECOND_NS)
    with pytest.raises(Violation, match="the longest in 10.5 s"):
        recovery([late_ns, late_ns + SECOND_NS], [0, late_ns])
