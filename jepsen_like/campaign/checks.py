"""All checkers and workloads on one trial, each with its answer.

All are run, also after one has found something: what a second checker says of the same history
helps to understand the first. A checker that fails itself gives no pass either.
"""

from __future__ import annotations

import json
import time
import traceback
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

from jepsen_like.base import SECOND_NS, Violation
from jepsen_like.campaign.testrun import RECOVERY_LIMIT_S, Trial
from jepsen_like.check import perf
from jepsen_like.check.checkers import judge
from jepsen_like.check.history import Evidence, LastLook, Moment
from jepsen_like.check.result import CheckResult, Verdict
from jepsen_like.cluster.members import KVRAFT
from jepsen_like.workloads.clients import ROOT

TRACEBACK: Final = "Traceback (most recent call last)"
HARNESS_LOG: Final = "harness.txt"
"""In the directory of a stage: where the harness itself failed."""
MIN_WRITES: Final = 50  # fewer prove nothing
CLOCKS_APART_NS: Final = 2 * 3600 * SECOND_NS  # where a first leader's clock may be set


def all_verdicts(trial: Trial, directory: Path) -> list[CheckResult]:
    checks: dict[str, Callable[[], list[CheckResult]]] = {
        "history": lambda: judge(evidence_of(trial)),
        "settled": lambda: [CheckResult.of(partial(_settled, trial), "settled")],
        "recovery": lambda: [CheckResult.of(partial(_recovery, trial), "recovery")],
        "logs": lambda: [CheckResult.of(partial(_logs, trial), "logs")],
        "workloads": lambda: _workloads(trial),
    }
    results = []
    for name, check in checks.items():
        try:
            results += check()
        except Exception as error:
            with (directory / HARNESS_LOG).open("a") as log:
                traceback.print_exception(error, file=log)
            results.append(CheckResult(Verdict.UNKNOWN, f"the checker failed: {error!r}", name))
    return results


def _settled(trial: Trial) -> str:
    shown = trial.shown
    assert shown is not None
    text = (
        f"all {len(trial.cluster.servers())} show the same at store index {shown.store_index}, "
        f"{shown.seconds:.1f} s after the last write"
    )
    if shown.compared_index:
        text += f", and have the same digest at log index {shown.compared_index}"
    return text


def _recovery(trial: Trial) -> str:
    operations = trial.recorder.history.operations
    ends = perf.acknowledged(operations, trial.began_ns, trial.ended_ns)
    return recovery(ends, trial.healed_ns)


def recovery(ends_ns: list[int], healed_ns: list[int]) -> str:
    """Whether writes succeeded again in time, each time everything was healed.

    `ends_ns`: when writes were acknowledged. Raises Violation.
    """
    longest_s = max(perf.recoveries_s(ends_ns, healed_ns), default=0.0)
    text = (
        f"{len(ends_ns)} writes; {len(healed_ns)} times waited for, {longest_s:.1f} s at most "
        f"(promised: {RECOVERY_LIMIT_S:.0f} s)"
    )
    if longest_s > RECOVERY_LIMIT_S:
        raise Violation(text)
    return text


def _logs(trial: Trial) -> str:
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
    return f"{lines} lines of {len(files)} processes, no traceback"


def _workloads(trial: Trial) -> list[CheckResult]:
    results = trial.load.check()
    results |= {name: CheckResult(Verdict.SKIPPED, why) for name, why in trial.work.skipped.items()}
    return [replace(result, checker=f"workload {name}") for name, result in results.items()]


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
        sessions=trial.recorder.sessions,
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
