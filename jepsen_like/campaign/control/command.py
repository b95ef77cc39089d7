"""`python -m jepsen_like control`: what the harness finds on a real etcd, and on kvraft."""

from __future__ import annotations

import argparse
import asyncio
import json
import random
import shutil
import sys
from collections.abc import Sequence
from dataclasses import asdict, dataclass, field
from functools import partial
from pathlib import Path
from typing import Final

from benchmarks.runner import aligned
from jepsen_like.campaign import plan
from jepsen_like.campaign.report.formatting import OUTCOMES
from jepsen_like.campaign.stages import run_stage
from jepsen_like.campaign.testrun import Job, Trial
from jepsen_like.check.registers import judge_registers
from jepsen_like.check.result import CheckResult, Verdict, worst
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
from jepsen_like.workloads.clients import Client
from jepsen_like.workloads.load import Load, always
from jepsen_like.workloads.workload import Context, work
from kvraft.core.store.request import Op, Request

MEMBERS: Final = 3
SERVERS: Final = {"kvraft": KVRAFT, "etcd": ETCD}
WORKLOADS: Final = ("register", "watch")
ROOT: Final = b"/c/stale"
STALE_RATE_PER_S: Final = 120.0
OWN_PROMISES: Final = ("settled", "recovery", "logs")
"""Further verdicts of a stage, which do not apply to a real etcd."""
WRITERS: Final = 2
READERS_PER_MEMBER: Final = 2
WRITES_PER_KEY: Final = 40
READ_TIMEOUT_S: Final = 0.5
CALLS_MAX: Final = 3000  # on one key; while writes stand still readers go on, and that is the point


@dataclass
class ControlOutcome:
    server: str
    fault: str
    verdict: str = Verdict.UNKNOWN
    findings: dict[str, list[str]] = field(default_factory=dict)
    """Checker -> verdict and text."""
    operations: dict[str, int] = field(default_factory=dict)
    stale_keys: int = 0
    """Keys whose plain reads no order explains; allowed, and to be found."""
    longest_gap_s: float = 0.0
    """Without an acknowledged write."""
    kept: str = ""


class Compared(Trial):
    """A trial with stale reads beside its load."""

    def __init__(self, job: Job, directory: Path) -> None:
        super().__init__(job, directory)
        rng = random.Random(f"{job.seed}/stale")
        self.stale = StaleReads(
            Context(self.cluster, self.recorder, rng, ROOT, always, rate_per_s=STALE_RATE_PER_S)
        )
        assert isinstance(self.load, Load)
        self.load.workloads[self.stale.name] = self.stale


def run_trial(
    server: str, fault: Fault, seed: int, seconds: float, directory: Path
) -> ControlOutcome:
    """Keeps the data of a run that found something. Raises nothing but an interruption."""
    trials: list[Compared] = []

    def make(job: Job, place: Path) -> Trial:
        trials.append(Compared(job, place))
        return trials[0]

    job = Job(fault, MEMBERS, seed, seconds, kind=SERVERS[server], workloads=WORKLOADS)
    stage = run_stage(job, directory, make=make)
    outcome = ControlOutcome(server, fault.name, longest_gap_s=stage.longest_gap_s)
    for one in stage.verdicts:
        if one.checker not in OWN_PROMISES:
            verdict = Verdict.UNKNOWN if one.checker == "harness" else one.verdict
            outcome.findings[one.checker] = [verdict, one.text]
    outcome.operations = {name: stage.counts.get(name, 0) for name in OUTCOMES}
    outcome.stale_keys = sum(trial.stale.stale_keys() for trial in trials)
    outcome.verdict = worst(Verdict(verdict) for verdict, _ in outcome.findings.values())
    if outcome.verdict == Verdict.PASSED:
        shutil.rmtree(directory, ignore_errors=True)
    else:
        outcome.kept = stage.kept
    return outcome


class StaleReads:
    """Plain reads at every member while others write: stale ones are allowed, and looked for.

    A reader stays at its member whatever happens, and asks again when it is not answered. While the
    member is stopped, requests wait in the kernel; when it goes on it answers them from what it
    knew before, unless it hears of the newer writes first. A key is given up for a fresh one after
    some writes, so that the search stays short.
    """

    name = "stale"

    def __init__(self, context: Context) -> None:
        self._context = context
        cluster, recorder, rng = context.cluster, context.recorder, context.rng
        self._writers = [Client(cluster, recorder, rng, context.timeout_s) for _ in range(WRITERS)]
        self._readers = [
            (number, Client(cluster, recorder, rng, READ_TIMEOUT_S))
            for number in cluster.numbers()
            for _ in range(READERS_PER_MEMBER)
        ]
        self._writes = 0

    @property
    def _path(self) -> bytes:
        return b"%b/g%d" % (self._context.root, self._writes // WRITES_PER_KEY)

    async def run(self, stopped: asyncio.Event) -> None:
        steps = [partial(self._write, client) for client in self._writers]
        reads = [partial(self._read, number, client) for number, client in self._readers]
        await work(self._context, [*steps, *reads], stopped)
        for client in (*self._writers, *(client for _, client in self._readers)):
            client.change_member()

    async def finish(self) -> None:
        await self._writers[0].last_read(self._path)

    def check(self) -> CheckResult:
        """The checkers of the whole history find all that can be wrong here."""
        return CheckResult(
            Verdict.PASSED, f"{self._writes} writes; {self.stale_keys()} keys read stale"
        )

    def stale_keys(self) -> int:
        """How many keys have plain reads that no linearizable order explains."""
        clients = {client.number for client in self._writers}
        clients |= {client.number for _, client in self._readers}
        mine = [o for o in self._context.recorder.history.operations if o.client in clients]
        results = judge_registers(mine, local=True, clients_max=len(clients), calls_max=CALLS_MAX)
        return sum(result.verdict is Verdict.FAILED for result in results.values())

    async def _write(self, client: Client) -> None:
        self._writes += 1
        await client.write(Request(Op.SET, self._path, client.value()))

    async def _read(self, number: int, client: Client) -> None:
        client.go_to(number)
        await client.read(self._path)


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
    names = options.fault or [name for name in FAULTS if name in BY_NAME]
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
                outcome = run_trial(server, BY_NAME[name], options.seed, options.seconds, directory)
                outcomes.append(outcome)
                print(f"{name}, {server}: {outcome.verdict}", flush=True)
    print(table(outcomes))
    for line in objections(outcomes):
        print(line)
    if options.json is not None:
        found = {"seed": options.seed, "outcomes": [asdict(outcome) for outcome in outcomes]}
        options.json.write_text(json.dumps(found, indent=1) + "\n")
    return status(outcomes)


def status(outcomes: Sequence[ControlOutcome]) -> int:
    """0 if nothing but stale reads was found, and these on both servers; 1 for a broken promise."""
    if any(outcome.verdict == Verdict.FAILED for outcome in outcomes):
        return 1
    return NO_VERDICT if objections(outcomes) or not outcomes else 0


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
    verdicts = {outcome.findings.get(checker, ["unknown"])[0] for checker in checkers}
    return next((one for one in ("failed", "unknown") if one in verdicts), Verdict.PASSED)


def objections(outcomes: Sequence[ControlOutcome]) -> list[str]:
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
