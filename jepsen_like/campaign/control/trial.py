"""One fault on three members of one server, and what was found."""

from __future__ import annotations

import asyncio
import random
import shutil
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Final

from jepsen_like.campaign.report.result import FAILED, PASSED, UNKNOWN
from jepsen_like.campaign.report.formatting import OUTCOMES
from jepsen_like.campaign.stages import run_stage
from jepsen_like.campaign.testrun import Job, Trial
from jepsen_like.check.linearizability import SearchVerdict
from jepsen_like.check.registers import judge_registers
from jepsen_like.cluster.members import ETCD, KVRAFT
from jepsen_like.faults.fault import Fault
from jepsen_like.workloads.clients import Client
from jepsen_like.workloads.load import Load, always
from jepsen_like.workloads.pace import work
from jepsen_like.workloads.workload import Context, WorkloadVerdict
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
    verdict: str = UNKNOWN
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
            verdict = UNKNOWN if one.checker == "harness" else one.verdict
            outcome.findings[one.checker] = [verdict, one.text]
    outcome.operations = {name: stage.counts.get(name, 0) for name in OUTCOMES}
    outcome.stale_keys = sum(trial.stale.stale_keys() for trial in trials)
    verdicts = {verdict for verdict, _ in outcome.findings.values()} or {UNKNOWN}
    outcome.verdict = next((one for one in (FAILED, UNKNOWN) if one in verdicts), PASSED)
    if outcome.verdict == PASSED:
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

    def check(self) -> WorkloadVerdict:
        """The checkers of the whole history find all that can be wrong here."""
        return WorkloadVerdict(
            "passed", f"{self._writes} writes; {self.stale_keys()} keys read stale"
        )

    def stale_keys(self) -> int:
        """How many keys have plain reads that no linearizable order explains."""
        clients = {client.number for client in self._writers}
        clients |= {client.number for _, client in self._readers}
        mine = [o for o in self._context.recorder.history.operations if o.client in clients]
        results = judge_registers(mine, local=True, clients_max=len(clients), calls_max=CALLS_MAX)
        return sum(result.verdict is SearchVerdict.VIOLATION for result in results.values())

    async def _write(self, client: Client) -> None:
        self._writes += 1
        await client.write(Request(Op.SET, self._path, client.value()))

    async def _read(self, number: int, client: Client) -> None:
        client.go_to(number)
        await client.read(self._path)
