"""Runs the stages of a campaign in sequence, and prints progress and results."""

import math
import os
import platform
import sys
import threading
import time
from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Final, NamedTuple, TextIO

from jepsen_like.campaign.plan import Budget, Planned, fixed_load_s
from jepsen_like.campaign.report import formatting, page
from jepsen_like.campaign.report.result import Campaign, Stage, save
from jepsen_like.campaign.stages import run_stage, skipped, stage_directory
from jepsen_like.campaign.testrun import Job
from jepsen_like.check.result import Verdict
from jepsen_like.cluster.builds import PLAIN
from jepsen_like.options import INCOMPLETE, commit
from jepsen_like.workloads.load import V3
from kvraft import __version__

RESULT: Final = "campaign.json"
PAGE: Final = "report.html"
STAGES: Final = "stages"
BAR_WIDTH: Final = 24
REDRAW_S: Final = 0.5
INTERRUPTED: Final = 128 + 2
NOT_REACHED: Final = "not reached within the time limit"

type Runner = Callable[[Job, Path], Stage]


class CampaignSettings(NamedTuple):
    out: Path
    seed: int
    seconds: float
    """The total duration of all stages."""
    stage_seconds: float | None = None
    """The duration of each stage's load; by default a share of `seconds`."""
    mutant: str = ""
    workloads: tuple[str, ...] = ()
    keep: bool = False
    command: str = ""
    limit_s: float = math.inf
    """Stages that have not started after this time are skipped."""
    build: str = ""
    """The members' build. Stages that patch production functions run the plain one regardless."""
    seconds_per_fault: float | None = None
    """An alternative to `stage_seconds` that grows with the number of faults in a stage."""


def run_campaign(
    planned: Sequence[Planned], options: CampaignSettings, run: Runner | None = None
) -> Campaign:
    """Run all stages and save the result, which is partial after an interruption."""
    run_one = run or (lambda job, place: run_stage(job, place, keep=options.keep))
    options.out.mkdir(parents=True, exist_ok=True)
    began_s = time.monotonic()
    campaign = Campaign(
        options.command, options.seed, datetime.now(UTC).isoformat("T", "seconds"), 0.0,
        environment() | ({"build": options.build} if options.build else {}), [],
    )  # fmt: skip
    try:
        _run_all(planned, options, run_one, campaign)
    except KeyboardInterrupt:
        print("interrupted: skipping the remaining stages", flush=True)
    campaign.seconds = time.monotonic() - began_s
    _save_results(campaign, options.out)
    return campaign


def _run_all(
    planned: Sequence[Planned], options: CampaignSettings, run: Runner, campaign: Campaign
) -> None:
    reasons = {one.fault.name: one.fault.missing() for one in planned}
    able = [one for one in planned if not reasons[one.fault.name]]
    for one in planned:
        if reasons[one.fault.name]:
            job = Job(one.fault, one.members, one.seed, 0.0)
            campaign.stages.append(skipped(job, reasons[one.fault.name]))
            print(line(campaign.stages[-1]), flush=True)
    budget = Budget(options.seconds, able)
    began_s = time.monotonic()
    for number, one in enumerate(able):
        if options.seconds_per_fault:
            load_s = fixed_load_s(one.fault, options.seconds_per_fault)
        else:
            load_s = options.stage_seconds or budget.next_s()
        workloads = options.workloads or one.workloads
        build = PLAIN if options.mutant or one.fault.config.wraps_calls else options.build
        job = Job(
            one.fault, one.members, one.seed, load_s, options.mutant, workloads=workloads,
            build=build,
        )  # fmt: skip
        if time.monotonic() - began_s > options.limit_s:
            campaign.stages.append(skipped(job, NOT_REACHED))
            continue
        with ProgressBar(number, len(able), job, sys.stderr):
            stage = run(job, stage_directory(job, options.out / STAGES))
        budget.done(load_s, stage.seconds)
        campaign.stages.append(stage)
        print(line(stage), flush=True)
        for extra in _explanation(stage):
            print(f"    {extra}", flush=True)


def status(campaign: Campaign, planned: int, *, strict: bool = False) -> int:
    """The exit status. With `strict`, a campaign that skipped anything does not pass.

    Fewer stages than were planned: it was interrupted, which matters if nothing had failed.
    """
    if len(campaign.stages) < planned and campaign.verdict() != Verdict.FAILED:
        return INTERRUPTED
    if strict and (not_run(campaign) or _not_reached(campaign)):
        ran = {stage.verdict for stage in formatting.ran(campaign)}
        if ran <= {Verdict.PASSED}:
            return INCOMPLETE
    return campaign.verdict().exit_status


def _not_reached(campaign: Campaign) -> int:
    return sum(stage.reason == NOT_REACHED for stage in campaign.stages)


def not_run(campaign: Campaign) -> str:
    """The stages and workloads that cannot run here, grouped by reason; empty if there are none."""
    reasons: dict[str, list[str]] = {}
    for stage in campaign.stages:
        name = f"'{stage.fault}' on {stage.members}"
        if stage.verdict == Verdict.SKIPPED and stage.reason != NOT_REACHED:
            reasons.setdefault(stage.reason, []).append(name)
        for check in stage.verdicts:
            if check.verdict == Verdict.SKIPPED:
                reasons.setdefault(check.text, []).append(f"{check.checker} of {name}")
    text = "; ".join(f"{', '.join(names)} ({reason})" for reason, names in reasons.items())
    return " ".join(text.split())


def line(stage: Stage) -> str:
    head = f"{stage.fault:<43} {formatting.members(stage.members):<9}  {stage.verdict:<8}"
    if stage.verdict == Verdict.SKIPPED:
        return f"{head} {stage.reason}"
    outcomes = " ".join(f"{stage.counts.get(name, 0):>5} {name}" for name in formatting.OUTCOMES)
    return (
        f"{head} {outcomes}  available {stage.availability:6.1%}  "
        f"longest gap {stage.longest_gap_s:4.1f} s  recovered {stage.recovered_s:4.1f} s"
        f"{f'  {stage.build} build' if stage.build else ''}"
        f"{'  with v3' if _has_v3(stage) else ''}"
    )


def _has_v3(stage: Stage) -> bool:
    return any(one.checker == f"workload {V3}" for one in stage.verdicts)


def _explanation(stage: Stage) -> list[str]:
    if stage.verdict == Verdict.PASSED:
        left_out = [each for each in stage.verdicts if each.verdict == Verdict.SKIPPED]
        return [f"{each.checker} is skipped: {each.text}" for each in left_out]
    return [formatting.gist(stage.reason), f"kept: {stage.kept}", f"again: {stage.again}"]


def summary(campaign: Campaign) -> list[str]:
    verdicts = formatting.verdicts(campaign.stages)
    each = ", ".join(
        f"{verdicts[one]} {one}"
        for one in (Verdict.PASSED, Verdict.FAILED, Verdict.UNKNOWN, Verdict.SKIPPED)
    )
    responses = ", ".join(
        f"{count} {name}" for name, count in formatting.operations(campaign).items()
    )
    injections = sum(stage.counts.get("strikes", 0) for stage in campaign.stages)
    slowest_s = max((stage.recovered_s for stage in formatting.ran(campaign)), default=0.0)
    stages = f"{len(campaign.stages)} stages in {campaign.seconds / 60:.1f} min: {each}"
    stages += f"; builds: {formatting.builds(campaign)}"
    if unreached := _not_reached(campaign):
        stages += f"; {unreached} {NOT_REACHED}"
    if missing := not_run(campaign):
        stages += f"; not run: {missing}"
    return [
        f"operations: {responses}; {injections} strikes",
        f"stages with v3 clients: {sum(map(_has_v3, campaign.stages))}",
        f"slowest recovery after the last fault of a stage: {slowest_s:.1f} s",
        f"verdict: {campaign.verdict()}; {stages}",
    ]


def environment() -> dict[str, str]:
    """The machine and the versions that a result belongs to."""
    found = {
        "kvraft": __version__,
        "commit": commit(),
        "python": f"{platform.python_implementation()} {platform.python_version()}",
        "system": f"{platform.system()} {platform.release()} {platform.machine()}",
        "processors": str(os.cpu_count()),
    }
    return {name: text for name, text in found.items() if text}


def _save_results(campaign: Campaign, out: Path) -> None:
    save(campaign, out / RESULT)
    (out / PAGE).write_text(page.render(campaign), "utf-8")
    print(f"result: {out / RESULT}, page: {out / PAGE}")
    print(*summary(campaign), sep="\n", flush=True)


class ProgressBar:
    """Shows the campaign's progress on a terminal, redrawn twice a second."""

    def __init__(
        self, done: int, total: int, job: Job, stream: TextIO, more: Callable[[], str] = str
    ) -> None:
        """`more`: further text about the job."""
        self._more = more
        self._done = done
        self._total = max(1, total)
        self._job = job
        self._stream = stream
        self._over = threading.Event()
        self._began_s = time.monotonic()
        self._thread = threading.Thread(target=self._draw, name="bar", daemon=True)

    def __enter__(self) -> None:
        if self._stream.isatty():
            self._thread.start()

    def __exit__(self, *_: object) -> None:
        self._over.set()
        if self._thread.is_alive():
            self._thread.join()
            self._stream.write("\r\x1b[K")
            self._stream.flush()

    def _draw(self) -> None:
        while True:
            gone_s = time.monotonic() - self._began_s
            width = BAR_WIDTH * self._done // self._total
            self._stream.write(
                f"\r\x1b[K[{'#' * width:<{BAR_WIDTH}}] {self._done}/{self._total}  "
                f"{self._job.fault.name}, {self._job.members} members, "
                f"{gone_s:.0f} of {self._job.seconds:.0f} s{self._more()}"
            )
            self._stream.flush()
            if self._over.wait(REDRAW_S):
                return
