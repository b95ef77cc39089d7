"""All checkers and workloads on one trial, each with its answer.

All are run, also after one has found something: what a second checker says of the same history
helps to understand the first. A checker that fails itself gives no pass either.
"""

from __future__ import annotations

import json
import time
import traceback
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

from jepsen_like.base import SECOND_NS, Violation
from jepsen_like.check import perf as measures
from jepsen_like.campaign.report.result import FAILED, PASSED, SKIPPED, UNKNOWN, StageVerdict
from jepsen_like.campaign.testrun import RECOVERY_LIMIT_S, Trial
from jepsen_like.check.history import Evidence, LastLook, Moment
from jepsen_like.check.checkers import judge
from jepsen_like.cluster.members import KVRAFT
from jepsen_like.workloads.clients import ROOT

TRACEBACK: Final = "Traceback (most recent call last)"
HARNESS_LOG: Final = "harness.txt"
"""In the directory of a stage: where the harness itself failed."""
MIN_WRITES: Final = 50  # fewer prove nothing
CLOCKS_APART_NS: Final = 2 * 3600 * SECOND_NS  # where a first leader's clock may be set


def all_verdicts(trial: Trial, directory: Path) -> list[StageVerdict]:
    asked: dict[str, Callable[[], StageVerdict]] = {
        "settled": lambda: _settled(trial),
        "recovery": lambda: _recovery(trial),
        "logs": lambda: _logs(trial),
    }
    found = [verdict_of(directory, name, ask) for name, ask in asked.items()]
    return [*_checked(trial, directory), *found, *_workloads(trial, directory)]


def verdict_of(directory: Path, name: str, ask: Callable[[], StageVerdict]) -> StageVerdict:
    """Make a verdict out of any outcome, an error included."""
    try:
        return ask()
    except Violation as violation:
        return StageVerdict(name, FAILED, str(violation))
    except Exception as error:
        return _checker_failed(directory, name, error)


def _checked(trial: Trial, directory: Path) -> list[StageVerdict]:
    try:
        return [StageVerdict(*finding) for finding in judge(evidence_of(trial))]
    except Exception as error:
        return [_checker_failed(directory, "history", error)]


def _checker_failed(directory: Path, name: str, error: Exception) -> StageVerdict:
    with (directory / HARNESS_LOG).open("a") as log:
        traceback.print_exception(error, file=log)
    return StageVerdict(name, UNKNOWN, f"the checker failed: {error!r}")


def _settled(trial: Trial) -> StageVerdict:
    shown = trial.shown
    assert shown is not None
    text = (
        f"all {len(trial.cluster.servers())} show the same at store index {shown.store_index}, "
        f"{shown.seconds:.1f} s after the last write"
    )
    if shown.compared_index:
        text += f", and have the same digest at log index {shown.compared_index}"
    return StageVerdict("settled", PASSED, text)


def _recovery(trial: Trial) -> StageVerdict:
    operations = trial.recorder.history.operations
    ends = measures.acknowledged(operations, trial.began_ns, trial.ended_ns)
    return recovery(ends, trial.healed_ns)


def recovery(ends_ns: list[int], healed_ns: list[int]) -> StageVerdict:
    """Whether writes succeeded again in time, each time everything was healed.

    `ends_ns`: when writes were acknowledged. Raises Violation.
    """
    longest_s = max(measures.recoveries_s(ends_ns, healed_ns), default=0.0)
    text = (
        f"{len(ends_ns)} writes; {len(healed_ns)} times waited for, {longest_s:.1f} s at most "
        f"(promised: {RECOVERY_LIMIT_S:.0f} s)"
    )
    if longest_s > RECOVERY_LIMIT_S:
        raise Violation(text)
    return StageVerdict("recovery", PASSED, text)


def _logs(trial: Trial) -> StageVerdict:
    logs = [member.log_file for member in trial.cluster.members]
    logs += [daemon.log_file for daemon in trial.cluster.daemons]
    files = [file for file in logs if file.exists()]
    lines = 0
    for file in files:
        text = file.read_text(errors="replace")
        lines += text.count("\n")
        if TRACEBACK in text:
            begin = text.index(TRACEBACK)
            raise Violation(f"{file.name}: {text[begin : begin + 2000]}")
    return StageVerdict("logs", PASSED, f"{lines} lines of {len(files)} processes, no traceback")


def _workloads(trial: Trial, directory: Path) -> Iterator[StageVerdict]:
    try:
        findings = trial.load.check()
    except Exception as error:
        yield _checker_failed(directory, "workloads", error)
        return
    for name, finding in findings.items():
        yield StageVerdict(f"workload {name}", finding.verdict, finding.text)
    for name, reason in trial.work.skipped.items():
        yield StageVerdict(f"workload {name}", SKIPPED, reason)


def evidence_of(trial: Trial) -> Evidence:
    """All that clients and watchers know, and when faults were in force."""
    history = trial.recorder.history
    zero_ns = time.monotonic_ns() - round(trial.arena.now_s * SECOND_NS)
    moments = [
        Moment(
            zero_ns + round(strike.at_s * SECOND_NS),
            zero_ns + round(strike.until_s * SECOND_NS),
            strike.what,
        )
        for strike in trial.arena.strikes
    ]
    return Evidence(
        server="kvraft" if trial.job.kind == KVRAFT else Path(trial.job.kind[0]).name,
        command=f"{trial.job.fault.name}, {trial.job.members} members, seed {trial.job.seed}",
        operations=history.operations,
        watches=history.watches,
        sessions=[session for watcher in trial.watchers for session in watcher.sessions],
        finals=_looks(trial),
        moments=moments,
        writes_expected=MIN_WRITES,
        skew_ns=CLOCKS_APART_NS if trial.job.fault.setting.starts_under_them else 0,
    )


def _looks(trial: Trial) -> list[LastLook]:
    """All servers have shown the same; how the trial waits for that is its own matter."""
    if trial.shown is None:
        return []
    at_ns = max(operation.ended_ns for operation in trial.recorder.history.operations)
    document = json.loads(trial.shown.body)
    return [
        LastLook(number, ROOT, trial.shown.store_index, at_ns, document)
        for number in trial.cluster.servers()
    ]
