"""`python -m jepsen_like control`: what the harness finds on a real etcd, and on kvraft."""

from __future__ import annotations

import argparse
import json
import shutil
import sys
from collections.abc import Sequence
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Final

from benchmarks.runner import aligned
from jepsen_like.campaign import plan
from jepsen_like.campaign.report.formatting import OUTCOMES
from jepsen_like.campaign.stages import run_test
from jepsen_like.campaign.testrun import Job, TestRun
from jepsen_like.check.result import Verdict, worst
from jepsen_like.cluster.members import ETCD, KVRAFT
from jepsen_like.faults.fault import Fault
from jepsen_like.faults.registry import BY_NAME
from jepsen_like.options import (
    NO_VERDICT,
    PROGRAM,
    USAGE_ERROR,
    add_seed,
    output,
    output_directory,
    positive,
    set_help,
)
from jepsen_like.workloads.stale_reads import StaleReads
from jepsen_like.workloads.workload import always

MEMBERS: Final = 3
SERVERS: Final = {"kvraft": KVRAFT, "etcd": ETCD}
WORKLOADS: Final = ("register", "watch")
STALE_RATE_PER_S: Final = 120.0
KVRAFT_ONLY_CHECKS: Final = ("settled", "recovery", "logs")
"""Further verdicts of a stage, which do not apply to a real etcd."""


@dataclass
class ControlOutcome:
    server: str
    fault: str
    verdict: str = Verdict.UNKNOWN
    findings: dict[str, list[str]] = field(default_factory=dict)
    """Checker -> verdict and text."""
    operations: dict[str, int] = field(default_factory=dict)
    stale_keys: int = 0
    """Keys whose local reads are not linearizable; this is allowed, and expected."""
    longest_gap_s: float = 0.0
    """Without an acknowledged write."""
    kept: str = ""


class ControlRun(TestRun):
    """A test run with stale reads in addition to its workloads."""

    def add_workloads(self) -> None:
        super().add_workloads()
        self.stale = self.load.add(
            "stale", StaleReads, may_continue=always, rate_per_s=STALE_RATE_PER_S
        )


def run_control(
    server: str, fault: Fault, seed: int, seconds: float, directory: Path
) -> ControlOutcome:
    """Run one fault on one server. Keeps the data unless it passes; raises only if interrupted."""
    job = Job(fault, MEMBERS, seed, seconds, server=SERVERS[server], workloads=WORKLOADS)
    stage, test_run = run_test(ControlRun, job, directory)
    outcome = ControlOutcome(server, fault.name, longest_gap_s=stage.longest_gap_s)
    for one in stage.verdicts:
        if one.checker not in KVRAFT_ONLY_CHECKS:
            verdict = Verdict.UNKNOWN if one.checker == "harness" else one.verdict
            outcome.findings[one.checker] = [verdict, one.text]
    outcome.operations = {name: stage.counts.get(name, 0) for name in OUTCOMES}
    outcome.stale_keys = 0 if test_run is None else test_run.stale.stale_keys()
    outcome.verdict = worst(Verdict(verdict) for verdict, _ in outcome.findings.values())
    if outcome.verdict == Verdict.PASSED:
        shutil.rmtree(directory, ignore_errors=True)
    else:
        outcome.kept = stage.kept
    return outcome


SECONDS: Final = 20.0
FAULTS: Final = (
    *("kill the leader", "kill all", "pause one", "pause the leader"),
    *("the leader alone", "two halves"),
)
HEAD: Final = (
    *("fault", "server", "one order", "quorum reads", "watches", "plain reads"),
    *("stale keys", "ok", "unknown", "longest gap"),
)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    set_help(
        parser,
        "The same work and the same faults on a real etcd and on kvraft, side by side.\n"
        "Plain reads may be stale on both: a harness that finds none gives no verdict.",
        {
            "control": "six faults on both",
            "control --fault 'pause one' --seconds 6": "one",
        },
    )
    add = parser.add_argument
    add("--seconds", type=positive, default=SECONDS, help="of load, each time (%(default)g)")
    add_seed(parser)
    add(
        "--fault",
        action="append",
        metavar="NAME",
        help=f"repeatable; instead of {', '.join(FAULTS)}",
    )
    add("--server", action="append", choices=sorted(SERVERS), help="only this one")
    parser.add_argument(
        "--json", type=output, metavar="FILE", help="write everything that was found to this file"
    )


def run(options: argparse.Namespace) -> int:
    try:
        plan.chosen(options.fault or ())
    except plan.UnknownNameError as error:
        print(f"{error}; `{PROGRAM} faults` lists them all", file=sys.stderr)
        return USAGE_ERROR
    if shutil.which(ETCD[0]) is None:
        print("there is no etcd here (Debian: etcd-server)", file=sys.stderr)
        return USAGE_ERROR
    print(f"seed {options.seed}", flush=True)
    names = options.fault or FAULTS
    servers = options.server or list(SERVERS)
    outcomes = []
    with output_directory("kvraft-control-") as place:
        for name in names:
            reason = BY_NAME[name].missing()
            if reason:
                print(f"{name}: left out, {reason}", flush=True)
                continue
            for server in servers:
                directory = place / f"{name.replace(' ', '-')}-{server}"
                outcome = run_control(
                    server, BY_NAME[name], options.seed, options.seconds, directory
                )
                outcomes.append(outcome)
                print(f"{name}, {server}: {outcome.verdict}", flush=True)
    print(table(outcomes))
    for line in unexpected_results(outcomes):
        print(line)
    if options.json is not None:
        found = {"seed": options.seed, "outcomes": [asdict(outcome) for outcome in outcomes]}
        options.json.write_text(json.dumps(found, indent=1) + "\n")
    return status(outcomes)


def status(outcomes: Sequence[ControlOutcome]) -> int:
    """0 if nothing but stale reads was found, and these on both servers; 1 for a broken promise."""
    if any(outcome.verdict == Verdict.FAILED for outcome in outcomes):
        return 1
    return NO_VERDICT if unexpected_results(outcomes) or not outcomes else 0


def table(outcomes: Sequence[ControlOutcome]) -> str:
    rows = [
        (
            *(outcome.fault, outcome.server),
            _worst(outcome, "watchers", "order", "sight", "replay", "real time", "final state"),
            _worst(outcome, "registers", "workload register"),
            _worst(outcome, "watches", "workload watch"),
            _worst(outcome, "reads", "local reads"),
            str(outcome.stale_keys),
            str(outcome.operations.get("ok", 0)),
            str(outcome.operations.get("unknown", 0)),
            f"{outcome.longest_gap_s:.1f} s",
        )
        for outcome in outcomes
    ]
    return "\n".join(aligned([HEAD, *rows]))


def _worst(outcome: ControlOutcome, *checkers: str) -> str:
    return worst(Verdict(outcome.findings.get(name, ["unknown"])[0]) for name in checkers)


def unexpected_results(outcomes: Sequence[ControlOutcome]) -> list[str]:
    """Unexpected results: a broken promise, no verdict, or no stale read anywhere."""
    found = [
        f"{outcome.server} under `{outcome.fault}`: {checker} {verdict}: {text} "
        f"(kept: {outcome.kept})"
        for outcome in outcomes
        for checker, (verdict, text) in outcome.findings.items()
        if verdict != Verdict.PASSED
    ]
    for server in dict.fromkeys(outcome.server for outcome in outcomes):
        if not any(outcome.stale_keys for outcome in outcomes if outcome.server == server):
            found.append(f"{server}: no stale read was found, although they must be there")
    return found
