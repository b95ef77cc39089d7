"""Turns a test run into a `Stage`. Its files are deleted if it passes, and kept otherwise."""

import itertools
import re
import shlex
import shutil
import time
import traceback
from collections.abc import Callable
from pathlib import Path
from typing import Final

from jepsen_like.base import Violation
from jepsen_like.campaign.checks import HARNESS_LOG, evidence_of, run_checks
from jepsen_like.campaign.report.result import Stage
from jepsen_like.campaign.testrun import Job, TestRun
from jepsen_like.check import perf, records
from jepsen_like.check.result import CheckResult, Verdict, worst
from jepsen_like.faults.fault import Mix, parts_of
from jepsen_like.options import run_interruptibly

COMMAND: Final = "python -m jepsen_like run"
HISTORY: Final = "history.jsonl"
"""The history file of a kept stage, for `python -m jepsen_like check`."""


def run_stage(job: Job, directory: Path, *, keep: bool = False) -> Stage:
    """Run an ordinary stage; see `run_test`."""
    return run_test(TestRun, job, directory, keep=keep)


def run_test(
    make: Callable[[Job, Path], TestRun], job: Job, directory: Path, *, keep: bool = False
) -> Stage:
    """Run a test in `directory`, which must not exist yet.

    Raises only on an interruption, which leaves nothing behind unless `keep` is set.
    """
    fault = job.fault
    stage = Stage(fault.name, fault.row, job.members, job.seed, Verdict.UNKNOWN, again=again(job))
    began_s = time.monotonic()
    directory.mkdir(parents=True)
    test_run: TestRun | None = None
    try:
        try:
            test_run = make(job, directory)
            _execute(test_run, stage, directory)
        except Exception as error:
            _harness_failed(stage, error, directory)
        finally:
            if test_run is not None:
                test_run.cluster.close()
    except KeyboardInterrupt:
        if not keep:
            shutil.rmtree(directory, ignore_errors=True)
        raise
    stage.seconds = time.monotonic() - began_s
    if keep or stage.verdict != Verdict.PASSED:
        stage.kept = str(directory)
        if test_run is not None:
            records.save(evidence_of(test_run), directory / HISTORY)
    else:
        shutil.rmtree(directory, ignore_errors=True)
    return stage


def skipped(job: Job, reason: str) -> Stage:
    return Stage(job.fault.name, job.fault.row, job.members, job.seed, Verdict.SKIPPED, reason)


def again(job: Job) -> str:
    words = [
        *("--fault", *(part.name for part in parts_of(job.fault))),
        *(("--mix",) if isinstance(job.fault, Mix) else ()),
        *("--members", str(job.members), "--seed", str(job.seed)),
        *("--seconds", f"{job.seconds:.0f}"),
        *(("--build", job.build) if job.build else ()),
        *(("--mutant", job.mutant) if job.mutant else ()),
        *(("--workload", *job.workloads) if job.workloads else ()),
    ]
    return f"{COMMAND} {shlex.join(words)}"


def stage_directory(job: Job, parent: Path) -> Path:
    """A directory for it that does not exist yet."""
    words = re.sub(r"[^a-z0-9]+", "-", job.fault.name.lower()).strip("-")
    name = f"{words}-{job.members}-{job.seed}"
    taken = (parent / (name + (f"-{number}" if number else "")) for number in itertools.count())
    return next(place for place in taken if not place.exists())


def _execute(test_run: TestRun, stage: Stage, directory: Path) -> None:
    try:
        run_interruptibly(test_run.execute())
    except* Violation as group:
        texts = [str(error) for error in _leaves(group)]
        stage.verdicts.append(CheckResult(Verdict.FAILED, "; ".join(texts), "trial"))
    except* Exception as group:
        _harness_failed(stage, group, directory)
    _fill_in(stage, test_run)
    if test_run.shown is not None:
        stage.verdicts += run_checks(test_run, directory)
    _conclude(stage)


def _harness_failed(stage: Stage, error: BaseException, directory: Path) -> None:
    with (directory / HARNESS_LOG).open("a") as log:
        traceback.print_exception(error, file=log)
    first = _leaves(error)[0] if isinstance(error, BaseExceptionGroup) else error
    text = f"the harness failed, see {HARNESS_LOG}: {first!r}"
    stage.verdicts.append(CheckResult(Verdict.FAILED, text, "harness"))
    _conclude(stage)


def _conclude(stage: Stage) -> None:
    """Give the stage the worst verdict of its checks, with the reasons."""
    stage.verdict = worst(each.verdict for each in stage.verdicts)
    if stage.verdict is not Verdict.PASSED:
        bad = [each for each in stage.verdicts if each.verdict is stage.verdict]
        reasons = "; ".join(f"{each.checker}: {each.text}" for each in bad)
        stage.reason = reasons or "no checker gave a verdict"


def _fill_in(stage: Stage, test_run: TestRun) -> None:
    operations = test_run.recorder.history.operations
    began_ns, ended_ns = test_run.began_ns or test_run.ended_ns, test_run.ended_ns
    ends = perf.acknowledged(operations, began_ns, ended_ns)
    recoveries = perf.recoveries_s(ends, test_run.healed_ns)
    stage.build = test_run.build
    stage.strikes = test_run.fault_context.injections
    stage.counts = perf.counts(operations)
    stage.counts["strikes"] = sum(injection.until_s > injection.at_s for injection in stage.strikes)
    stage.counts["slowest recovery ms"] = round(1000 * max(recoveries, default=0.0))
    stage.availability = perf.availability(ends, began_ns, ended_ns)
    stage.longest_gap_s = perf.longest_gap_s(ends, began_ns, ended_ns)
    stage.recovered_s = recoveries[-1] if recoveries else 0.0
    stage.slices = perf.slices(operations, began_ns, ended_ns)
    stage.latencies_ms = perf.latencies_ms(operations)


def _leaves(group: BaseExceptionGroup[BaseException]) -> list[BaseException]:
    found: list[BaseException] = []
    for error in group.exceptions:
        found += _leaves(error) if isinstance(error, BaseExceptionGroup) else [error]
    return found
