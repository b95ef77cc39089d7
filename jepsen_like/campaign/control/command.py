"""`python -m jepsen_like control`: what the harness finds on a real etcd, and on kvraft."""

import argparse
import sys
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Final, cast

from jepsen_like.campaign import experiment, plan
from jepsen_like.campaign.control import etcd_defects
from jepsen_like.campaign.experiment import Result
from jepsen_like.campaign.testrun import Job, TestRun
from jepsen_like.check.result import Verdict
from jepsen_like.cluster import etcd35
from jepsen_like.cluster.members import ETCD, KVRAFT
from jepsen_like.faults.fault import Fault
from jepsen_like.options import (
    NO_VERDICT,
    PROGRAM,
    USAGE_ERROR,
    positive,
)
from jepsen_like.workloads.load import V3
from jepsen_like.workloads.stale_reads import StaleReads
from jepsen_like.workloads.v3 import Defect, V3Workload
from jepsen_like.workloads.workload import always

MEMBERS: Final = 3
# etcd 3.4 has more v3 defects, so a run on it shows that the v3 checkers find real bugs.
SERVERS: Final = {"kvraft": KVRAFT, "etcd": etcd35.COMMAND, "etcd-3.4": ETCD}
DEFAULT_SERVERS: Final = ("kvraft", "etcd")
KNOWN_DEFECTS: Final[dict[tuple[str, ...], dict[str, Defect]]] = {
    etcd35.COMMAND: etcd_defects.DEFECTS_35,
    ETCD: etcd_defects.DEFECTS,
}
WORKLOADS: Final = ("register", "watch", V3)
STALE_RATE_PER_S: Final = 120.0
SECONDS: Final = 20.0
FAULTS: Final = (
    *("kill the leader", "kill all", "pause one", "pause the leader"),
    *("isolate the leader", "partition into halves"),
)
STALE_KEYS: Final = "stale keys"
"""The number of keys whose local reads are not linearizable; this is allowed, and expected."""
KVRAFT_ONLY_CHECKS: Final = ("settled", "recovery", "logs")
"""Further verdicts of a stage, which do not apply to a real etcd."""


class ControlRun(TestRun):
    """A test run with stale reads in addition to its workloads."""

    def add_workloads(self) -> None:
        super().add_workloads()
        self.stale = self.load.add(
            "stale", StaleReads, may_continue=always, rate_per_s=STALE_RATE_PER_S
        )
        self.v3 = cast(V3Workload, self.load.workloads[V3])
        self.v3.known_defects = KNOWN_DEFECTS.get(self.job.server, {})

    def figures(self) -> dict[str, object]:
        defects = ", ".join(self.v3.defects) or "-"
        return {STALE_KEYS: self.stale.stale_keys(), "known v3 defects": defects}


def run_control(server: str, fault: Fault, options: argparse.Namespace, directory: Path) -> Result:
    """Run one fault on one server."""
    job = Job(
        fault, MEMBERS, options.seed, options.seconds, server=SERVERS[server], workloads=WORKLOADS
    )
    result = experiment.run_job(ControlRun, job, server, directory, keep=options.keep)
    for checker in KVRAFT_ONLY_CHECKS:
        result.findings.pop(checker, None)
    if "harness" in result.findings:
        result.findings["harness"] = Verdict.UNKNOWN, result.findings["harness"][1]
    result.figures.setdefault(STALE_KEYS, 0)
    return result


def add_arguments(parser: argparse.ArgumentParser) -> None:
    experiment.add_arguments(
        parser,
        "Run the same workloads and faults on etcd 3.5 and on kvraft.\nLocal reads may be "
        "stale on both. If the harness finds no stale read, it gives no verdict.",
        {
            "control": "test six faults on both servers",
            "control --fault 'pause one' --seconds 6": "one",
        },
    )
    add = parser.add_argument
    add(
        "--seconds",
        type=positive,
        default=SECONDS,
        help="duration of the load in each run in seconds (default: %(default)g)",
    )
    add(
        "--fault",
        action="append",
        metavar="NAME",
        help=f"inject this fault; repeatable (default: {', '.join(FAULTS)})",
    )
    add(
        "--server",
        action="append",
        choices=sorted(SERVERS),
        help=f"test this server; repeatable (default: {', '.join(DEFAULT_SERVERS)})",
    )


def run(options: argparse.Namespace) -> int:
    try:
        faults = plan.chosen(options.fault or FAULTS)
    except plan.UnknownNameError as error:
        print(f"{error}; `{PROGRAM} faults` lists them all", file=sys.stderr)
        return USAGE_ERROR
    servers = options.server or DEFAULT_SERVERS
    if "etcd" in servers and (reason := etcd35.missing()):
        print(reason, file=sys.stderr)
        return USAGE_ERROR
    if "etcd-3.4" in servers and experiment.etcd_is_missing():
        return USAGE_ERROR
    runs = []
    for fault in faults:
        if reason := fault.missing():
            print(f"{fault.name}: skipped: {reason}", flush=True)
        else:
            runs += [partial(run_control, one, fault, options) for one in servers]
    return status(experiment.run_all(runs, options))


def status(results: Sequence[Result]) -> int:
    """The usual exit status, but a pass also needs a stale read on every server."""
    found = {result.server for result in results if result.figures[STALE_KEYS]}
    without = sorted({result.server for result in results} - found)
    for server in without:
        print(f"{server}: expected stale reads, but found none")
    return experiment.status(results) or (NO_VERDICT if without else 0)
