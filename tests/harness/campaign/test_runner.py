"""A campaign of fake stages: its verdict, its interruption and its plan."""

from collections.abc import Callable
from datetime import date, timedelta
from pathlib import Path

import pytest

from jepsen_like.campaign import runner
from jepsen_like.campaign.plan import SIZES, Part, Planned, stages
from jepsen_like.campaign.report.result import Stage, load
from jepsen_like.campaign.stages import again
from jepsen_like.campaign.testrun import Job
from jepsen_like.check.result import CheckResult, Verdict
from jepsen_like.faults.fault import ROWS, parts_of
from jepsen_like.faults.registry import BY_NAME, FAULTS
from tests.harness.campaign.faults import FakeFault

REASON = "\n".join(["because", *["m3| starts"] * 100, "m3| empty segment"])


def fake_runner(verdict: str, seen: list[Job]) -> Callable[[Job, Path], Stage]:

    def run(job: Job, place: Path) -> Stage:
        seen.append(job)
        counts = {"ok": 100, "unknown": 2, "strikes": 1}
        return Stage(
            job.fault.name, job.fault.row, job.members, job.seed, verdict, REASON, 1.0,
            counts=counts, kept=str(place),
        )  # fmt: skip

    return run


def planned(*faults: FakeFault) -> list[Planned]:
    return [Planned(fault, 3, 1) for fault in faults]


@pytest.mark.parametrize(
    ("verdict", "status"), [(Verdict.PASSED, 0), (Verdict.FAILED, 1), (Verdict.UNKNOWN, 3)]
)
def test_campaign_verdict_is_that_of_its_worst_stage(
    verdict: str, status: int, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    seen: list[Job] = []
    options = runner.CampaignSettings(tmp_path / "out", 1, 60.0)
    campaign = runner.run_campaign(
        planned(FakeFault("one"), FakeFault("two", lacks="no such thing")), options,
        fake_runner(verdict, seen),
    )  # fmt: skip
    assert campaign.verdict() == verdict
    assert runner.status(campaign, 2) == status
    assert [job.fault.name for job in seen] == ["one"]
    assert {stage.fault: stage.verdict for stage in campaign.stages} == {
        "one": verdict,
        "two": Verdict.SKIPPED,
    }
    text = capsys.readouterr().out
    assert "no such thing" in text
    for words in ("because", "m3| empty segment"):  # the end of a long log is shown
        assert (words in text) == (verdict != Verdict.PASSED)
    assert load(tmp_path / "out" / runner.RESULT).verdict() == verdict


def test_an_interruption_saves_the_partial_result(tmp_path: Path) -> None:
    seen: list[Job] = []
    good = fake_runner(Verdict.PASSED, seen)

    def run(job: Job, place: Path) -> Stage:
        if len(seen) == 1:
            raise KeyboardInterrupt
        return good(job, place)

    options = runner.CampaignSettings(tmp_path, 1, 60.0)
    faults = planned(FakeFault("one"), FakeFault("two"), FakeFault("three"))
    campaign = runner.run_campaign(faults, options, run)
    assert [stage.fault for stage in campaign.stages] == ["one"]
    assert len(load(tmp_path / runner.RESULT).stages) == 1
    assert runner.status(campaign, 3) == runner.INTERRUPTED
    campaign.stages[0].verdict = Verdict.FAILED
    assert runner.status(campaign, 3) == 1


def test_plan_includes_every_fault() -> None:
    assert len(BY_NAME) == len(FAULTS)
    assert {fault.row for fault in FAULTS} <= set(ROWS)
    found = stages(FAULTS, (3, 5), 1, 10.0, mix=True)
    pairs = {(part.name, one.members) for one in found for part in parts_of(one.fault)}
    assert pairs == {(one.name, size) for one in FAULTS for size in (3, 5) if one.smallest <= size}
    for has_v3 in (False, True):
        chosen = [one for one in found if ("v3" in one.workloads) is has_v3]
        missing = set(FAULTS).difference(*(parts_of(one.fault) for one in chosen))
        assert {one.name for one in missing} <= {
            "mixed versions",
            "partition the leader into a minority",
        }


@pytest.mark.parametrize("total", [2, 3])
def test_split_campaign_runs_each_stage_in_exactly_one_part(total: int) -> None:
    def names(seed: int, part: Part) -> list[tuple[str, int]]:
        return [(one.fault.name, one.members) for one in stages(FAULTS, SIZES, seed, 0, part=part)]

    parts = [names(7 * number, Part(number, total)) for number in range(1, total + 1)]
    assert sorted(name for part in parts for name in part) == sorted(names(1, Part()))
    assert max(map(len, parts)) < 1.5 * min(map(len, parts))


@pytest.mark.parametrize("first", [date(2027, 1, 1), date(2027, 1, 28), date(2027, 2, 26)])
def test_alternating_halves_run_every_stage_with_and_without_v3_in_a_week(first: date) -> None:
    faults = [fault for fault in FAULTS if not fault.config.released]
    seen = set()
    for day in (first + timedelta(days) for days in range(7)):
        part = Part(day.toordinal() % 2 + 1, 2)
        found = stages(faults, SIZES, int(f"{day:%Y%m%d}"), 0, part=part)
        seen |= {(one.fault.name, one.members, "v3" in one.workloads) for one in found}
    assert len(seen) == 2 * len(stages(faults, SIZES, 1, 0))


@pytest.mark.parametrize(
    ("verdict", "status"), [(Verdict.PASSED, 77), (Verdict.FAILED, 1), (Verdict.UNKNOWN, 3)]
)
def test_strict_status_reports_a_skipped_stage_unless_another_is_worse(
    verdict: str, status: int, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    faults = planned(FakeFault("one"), FakeFault("two", lacks="no such thing"))
    options = runner.CampaignSettings(tmp_path, 1, 60.0)
    campaign = runner.run_campaign(faults, options, fake_runner(verdict, []))
    assert runner.status(campaign, 2, strict=True) == status
    assert capsys.readouterr().out.endswith("; not run: 'two' on 3 (no such thing)\n")


def test_strict_status_reports_a_skipped_workload(tmp_path: Path) -> None:
    options = runner.CampaignSettings(tmp_path, 1, 60.0)
    campaign = runner.run_campaign(planned(FakeFault()), options, fake_runner(Verdict.PASSED, []))
    assert runner.status(campaign, 1, strict=True) == 0
    campaign.stages[0].verdicts.append(CheckResult(Verdict.SKIPPED, "no root", "workload flannel"))
    assert runner.status(campaign, 1, strict=True) == 77


def test_seconds_per_fault_fix_the_load_whatever_time_is_left(tmp_path: Path) -> None:
    seen: list[Job] = []
    options = runner.CampaignSettings(tmp_path, 1, 0.0, seconds_per_fault=4.0)
    found = stages([BY_NAME["kill one"], BY_NAME["kill the leader"]], (3,), 1, 0, mix=True)
    found += planned(FakeFault())
    runner.run_campaign(found, options, fake_runner(Verdict.PASSED, seen))
    assert [job.seconds for job in seen] == [12.0, 8.0]


def test_stages_after_the_time_limit_are_skipped(tmp_path: Path) -> None:
    options = runner.CampaignSettings(tmp_path, 1, 60.0, limit_s=-1.0)
    campaign = runner.run_campaign(planned(FakeFault()), options, fake_runner(Verdict.PASSED, []))
    assert [stage.reason for stage in campaign.stages] == [runner.NOT_REACHED]
    assert runner.summary(campaign)[-1].endswith("; 1 not reached within the time limit")
    assert runner.status(campaign, 1, strict=True) == 77


@pytest.mark.parametrize(
    ("fault", "mutant", "build"),
    [
        ("kill one", "", "compiled"),
        ("sync fails", "", "compiled"),
        ("kill one", "no sync", "plain"),
        ("kill in the Ready loop", "", "plain"),
    ],
)
def test_only_stages_that_patch_functions_fall_back_to_the_plain_build(
    fault: str, mutant: str, build: str, tmp_path: Path
) -> None:
    seen: list[Job] = []
    options = runner.CampaignSettings(tmp_path, 1, 60.0, mutant=mutant, build="compiled")
    runner.run_campaign([Planned(BY_NAME[fault], 3, 1)], options, fake_runner(Verdict.PASSED, seen))
    assert f"--build {build}" in again(seen[0])
