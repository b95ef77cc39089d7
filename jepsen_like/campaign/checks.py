"""Runs all checkers and all workload checks on one test run.

Every check runs even after another has failed, since a second view of the same history helps to
understand the first. A checker that raises an unexpected error yields `unknown`, never a pass.
"""

import json
import time
import traceback
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

from jepsen_like.base import SECOND_NS, Violation
from jepsen_like.campaign.testrun import RECOVERY_LIMIT_S, TestRun
from jepsen_like.check import perf
from jepsen_like.check.checkers import check_history
from jepsen_like.check.history import Evidence, FinalRead, Moment
from jepsen_like.check.result import CheckResult, Verdict
from jepsen_like.cluster.members import KVRAFT
from jepsen_like.cluster.process_cluster import STARTS_PER_MEMBER
from jepsen_like.workloads.clients import ROOT

TRACEBACK: Final = "Traceback (most recent call last)"
# No fault lets a second history begin, so this message is always a false alarm.
HISTORY_MISMATCH: Final = "history mismatch"
HARNESS_LOG: Final = "harness.txt"
"""The file in a stage's directory that receives the harness's own tracebacks."""
MIN_WRITES: Final = 50  # fewer prove nothing
CLOCKS_APART_NS: Final = 2 * 3600 * SECOND_NS  # where a first leader's clock may be set


def run_checks(test_run: TestRun, directory: Path) -> list[CheckResult]:
    checks: dict[str, Callable[[], list[CheckResult]]] = {
        "history": lambda: check_history(evidence_of(test_run)),
        "settled": lambda: [CheckResult.of(partial(_settled, test_run), "settled")],
        "recovery": lambda: [CheckResult.of(partial(_recovery, test_run), "recovery")],
        "logs": lambda: [CheckResult.of(partial(_logs, test_run), "logs")],
        "workloads": lambda: _workloads(test_run),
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


def _settled(test_run: TestRun) -> str:
    shown = test_run.shown
    assert shown is not None
    text = (
        f"all {len(test_run.cluster.servers())} servers agree at store index {shown.store_index}, "
        f"{shown.seconds:.1f} s after the last write"
    )
    if shown.compared_index:
        text += f", and have the same digest at log index {shown.compared_index}"
    return text


def _recovery(test_run: TestRun) -> str:
    operations = test_run.recorder.history.operations
    ends = perf.acknowledged(operations, test_run.began_ns, test_run.ended_ns)
    return recovery(ends, test_run.healed_ns)


def recovery(ends_ns: list[int], healed_ns: list[int]) -> str:
    """Check that writes succeeded again in time after each heal.

    `ends_ns`: when writes were acknowledged. Raises Violation.
    """
    longest_s = max(perf.recoveries_s(ends_ns, healed_ns), default=0.0)
    text = (
        f"{len(ends_ns)} writes; {len(healed_ns)} recoveries, the longest in {longest_s:.1f} s "
        f"(limit: {RECOVERY_LIMIT_S:.0f} s)"
    )
    if longest_s > RECOVERY_LIMIT_S:
        raise Violation(text)
    return text


def _logs(test_run: TestRun) -> str:
    logs = [member.log_file for member in test_run.cluster.members]
    logs += [daemon.log_file for daemon in test_run.cluster.daemons]
    return check_logs([file for file in logs if file.exists()])


def check_logs(files: list[Path]) -> str:
    """Raise Violation if a process has logged a traceback or a history mismatch."""
    lines = 0
    for file in files:
        text = file.read_text(errors="replace")
        lines += text.count("\n")
        for finding in (TRACEBACK, HISTORY_MISMATCH):
            if (begin := text.find(finding)) >= 0:
                raise Violation(f"{file.name}: {text[begin : begin + 2000]}")
    return f"{lines} lines of {len(files)} processes, no traceback"


def _workloads(test_run: TestRun) -> list[CheckResult]:
    results = test_run.load.check()
    results |= {
        name: CheckResult(Verdict.SKIPPED, why) for name, why in test_run.work.skipped.items()
    }
    return [replace(result, checker=f"workload {name}") for name, result in results.items()]


def evidence_of(test_run: TestRun) -> Evidence:
    """Collect what clients and watchers recorded, and when faults were active."""
    history, job = test_run.recorder.history, test_run.job
    for operation in history.operations:
        operation.at_observer = operation.member // STARTS_PER_MEMBER in test_run.cluster.observers
        operation.staleness_ns = test_run.staleness.staleness_ns(operation)
    zero_ns = time.monotonic_ns() - round(test_run.fault_context.now_s * SECOND_NS)
    moments = [
        Moment(
            zero_ns + round(injection.at_s * SECOND_NS),
            zero_ns + round(injection.until_s * SECOND_NS),
            injection.what,
        )
        for injection in test_run.fault_context.injections
    ]
    return Evidence(
        server="kvraft" if job.server == KVRAFT else Path(job.server[0]).name,
        command=f"{job.fault.name}, {job.members} members, seed {job.seed}",
        operations=history.operations,
        watches=history.watches,
        sessions=test_run.recorder.sessions,
        finals=_final_reads(test_run),
        moments=moments,
        writes_expected=MIN_WRITES,
        skew_ns=CLOCKS_APART_NS if job.fault.config.starts_with_skew else 0,
    )


def _final_reads(test_run: TestRun) -> list[FinalRead]:
    """The final state, once per server; `Convergence` has verified that all show the same."""
    if test_run.shown is None:
        return []
    at_ns = max(operation.ended_ns for operation in test_run.recorder.history.operations)
    document = json.loads(test_run.shown.body)
    return [
        FinalRead(number, ROOT, test_run.shown.store_index, at_ns, document)
        for number in test_run.cluster.servers()
    ]
