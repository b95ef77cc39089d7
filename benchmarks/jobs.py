"""Jobs per second of `client.queue`, beside the previous release, RQ and pgqueuer.

Each worker is a process, and its handler only appends to a ledger. The benchmark also measures how
much later than in strict order a job starts, and a job's CPU time in a short and a long queue.
It fails if a job does not run as often as planned, a peer is missing, or a target is missed.
"""

import argparse
import asyncio
import contextlib
import json
import math
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from benchmarks import jobs_peers
from benchmarks.jobs_workers import ENTRY, RETRY_DELAY_S, TTL_S, Plan, put_jobs
from benchmarks.runner import (
    MissingProgram,
    Option,
    Report,
    Servers,
    machine,
    progress,
    table,
    worker_command,
)
from jepsen_like.cluster import released
from jepsen_like.cluster.members import POLL_S, Cluster, cpu_seconds
from kvraft.client.client import Client

OURS: Final = "Client"
PREVIOUS: Final = f"Client of {released.PREVIOUS}"
RQ: Final = "RQ, Worker"
# Each row's library in `jobs_workers.py`, and a number of jobs that lasts a few seconds.
ROWS: Final = {
    OURS: ("Client", 3000),
    "SyncClient": ("SyncClient", 2000),
    PREVIOUS: ("Client", 500),
    RQ: ("Worker", 300),
    "RQ, SimpleWorker": ("SimpleWorker", 1000),
    "pgqueuer, batches of 1": ("single", 1500),
    "pgqueuer, batches of 10": ("batches", 6000),
}
# The machine's speed drifts, so the two rows with the closest target alternate this often.
ROUNDS: Final = 3
SEVERAL: Final = 8
MANY: Final = 32
ORDER_JOBS: Final = 10_000
QUEUE_LENGTHS: Final = (1000, 100_000)
CPU_WINDOW_S: Final = 8
# A sample ends if no job starts for this long. It exceeds the default `ttl`.
STALL_S: Final = 45

OPTIONS: Final = {"scale": Option(1.0, "factor for the numbers of jobs, for a trial run")}


class Start(NamedTuple):
    """An entry of the ledger."""

    job: int
    worker: int
    at_s: float


class Backend(NamedTuple):
    """A running server, and the Python and the directory of kvraft for its workers."""

    address: str
    versions: str = ""
    python: str = sys.executable
    build: Path = released.ROOT


class Sample(NamedTuple):
    """Workers that have been released on a full queue."""

    plan: Plan
    pids: Sequence[int]
    began_s: float

    def started(self) -> int:
        return os.path.getsize(self.plan.ledger) // ENTRY.size

    def starts(self) -> list[Start]:
        size = self.started() * ENTRY.size
        entries = ENTRY.iter_unpack(Path(self.plan.ledger).read_bytes()[:size])
        return sorted(map(Start._make, entries), key=lambda start: start.at_s)

    def drain(self) -> list[Start]:
        """Wait for all planned runs, or until the workers stall."""
        runs = planned_runs(self.plan).total()
        seen, deadline_s = 0, time.monotonic() + STALL_S
        while seen < runs and time.monotonic() < deadline_s:
            time.sleep(POLL_S)
            if (count := self.started()) > seen:
                seen, deadline_s = count, time.monotonic() + STALL_S
        return self.starts()


def planned_runs(plan: Plan) -> Counter[int]:
    return Counter((*range(plan.jobs), *plan.failing, *plan.fatal))


def ledger_errors(planned: Counter[int], starts: Sequence[Start]) -> list[str]:
    ran = Counter(start.job for start in starts)
    counts = {"missing runs": planned - ran, "unplanned runs": ran - planned}
    return [f"{what}: {jobs.total()}" for what, jobs in counts.items() if jobs]


def lateness_s(plan: Plan, starts: Sequence[Start]) -> dict[str, float]:
    """The most seconds that a job of each kind has started later than in strict order.

    In strict order, job N gets the Nth first attempt of the run. A job that returns is then the
    oldest, so it starts as soon as its delay or its claim has expired.
    """
    first: dict[int, float] = {}
    for start in starts:
        first.setdefault(start.job, start.at_s)
    last = {start.job: start.at_s for start in starts}
    strict = zip(sorted(first), first.values(), strict=True)
    return {
        "A first attempt": max(first[job] - due_s for job, due_s in strict),
        "A retry": max(last[job] - first[job] - RETRY_DELAY_S for job in plan.failing),
        "A killed worker's job": max(last[job] - first[job] - TTL_S for job in plan.fatal),
    }


def missed_targets(
    rates: Mapping[str, Mapping[int, float]], late_s: Mapping[str, float], cpu_growth: float
) -> list[str]:
    ours = rates[OURS]
    met = {
        f"{factor} times the jobs per second of {row}": ours[SEVERAL]
        >= factor * rates[row][SEVERAL]
        for row, factor in ((PREVIOUS, 4), (RQ, 2))
        if row in rates
    } | {
        f"no fewer jobs per second with {MANY} workers": ours[MANY] >= ours[SEVERAL],
        "no job more than 10 s late": max(late_s.values(), default=math.inf) <= 10,
        "at most twice the CPU time in the long queue": cpu_growth <= 2,
    }
    return [f"target missed: {target}" for target, is_met in met.items() if not is_met]


def _address(cluster: Cluster) -> str:
    return ",".join(member.client_url for member in (cluster.leader(), *cluster.followers()))


class Benchmark:
    """The measurements, which collect their failures."""

    def __init__(self, servers: Servers, place: Path, scale: float) -> None:
        self.failures: list[str] = []
        self.versions: set[str] = set()
        self._servers, self._place, self._scale = servers, place, scale

    def scaled(self, jobs: int) -> int:
        return max(10, round(jobs * self._scale))

    @contextlib.contextmanager
    def _backend(self, row: str) -> Iterator[Backend]:
        """Start a new server, so that no row pays for the cleanup of another."""
        if row.startswith(("RQ", "pgqueuer")):
            peer = jobs_peers.redis if row.startswith("RQ") else jobs_peers.postgresql
            with peer(self._servers.directory) as (address, versions):
                yield Backend(address, versions, str(jobs_peers.PYTHON))
            return
        build = released.ROOT
        if row == PREVIOUS:
            if reason := released.missing():
                raise MissingProgram(reason)
            released.unpack(build := self._place / "previous")
        with self._servers.cluster("kvraft", 3) as cluster:
            yield Backend(_address(cluster), build=build)

    def _plan(self, backend: Backend, library: str, workers: int, jobs: int) -> Plan:
        (ledger := self._place / f"q{os.urandom(4).hex()}").touch()
        return Plan(library, backend.address, str(ledger), workers, self.scaled(jobs))

    @contextlib.contextmanager
    def _sample(self, backend: Backend, plan: Plan) -> Iterator[Sample]:
        command = worker_command(
            backend.build, "jobs_workers", json.dumps(plan), python=backend.python
        )
        log_file, pipe = self._place / "workers.log", subprocess.PIPE
        with (
            log_file.open("wb") as log,
            subprocess.Popen(command, bufsize=0, stdin=pipe, stdout=pipe, stderr=log) as parent,
        ):
            assert parent.stdin is not None
            assert parent.stdout is not None
            if pids := list(map(int, parent.stdout.readline().split())):
                sample = Sample(plan, pids, time.monotonic())
                parent.stdin.write(b"\n")
                yield sample
        if not pids or not sample.started():
            raise RuntimeError(f"no job has started:\n{log_file.read_text()}")

    def _verify(self, what: str, planned: Counter[int], starts: Sequence[Start]) -> bool:
        errors = ledger_errors(planned, starts)
        self.failures += [f"{what}: {error}" for error in errors]
        return not errors

    def rates(self, row: str) -> dict[int, float]:
        """Jobs per second by the number of workers, from their release to the last job's start."""
        library, jobs = ROWS[row]
        rates = {}
        with self._backend(row) as backend:
            self.versions.add(backend.versions)
            for workers in (1, SEVERAL, MANY):
                progress(what := f"{row}, {workers} workers")
                plan = self._plan(backend, library, workers, jobs)
                with self._sample(backend, plan) as sample:
                    starts = sample.drain()
                self._verify(what, planned_runs(plan), starts)
                rates[workers] = len(starts) / (starts[-1].at_s - sample.began_s)
        return rates

    def order(self) -> dict[str, float]:
        """The result of `lateness_s`; empty if the ledger is wrong."""
        progress("order")
        with self._backend(OURS) as backend:
            plan = self._plan(backend, "Client", MANY, ORDER_JOBS)
            tenth = plan.jobs // 10
            plan = plan._replace(failing=tuple(range(0, plan.jobs, 2 * tenth)), fatal=(tenth,))
            with self._sample(backend, plan) as sample:
                starts = sample.drain()
        return lateness_s(plan, starts) if self._verify("order", planned_runs(plan), starts) else {}

    def cpu_ms(self, length: int) -> dict[str, float]:
        """CPU time per job, while a producer keeps the queue at this length."""
        progress(what := f"CPU time with {self.scaled(length):,} waiting jobs")
        with self._servers.cluster("kvraft", 3) as cluster:
            backend = Backend(_address(cluster))
            plan = self._plan(backend, "Client", SEVERAL, length)
            with self._sample(backend, plan) as sample:
                members = [member.pid for member in cluster.members]
                figures = asyncio.run(_steady_cpu_ms(sample, members, min(self._scale, 1)))
        # Most jobs still wait, so the ledger can show only repetitions.
        starts = sample.starts()
        self._verify(what, Counter({start.job for start in starts}), starts)
        return figures


async def _steady_cpu_ms(sample: Sample, members: Sequence[int], scale: float) -> dict[str, float]:
    """The window opens when every worker has started a job, and so has read the queue.

    One unlucky worker delays it by at most `STALL_S`.
    """
    length = put = sample.plan.jobs
    async with Client(sample.plan.address) as client:
        queue = client.queue(sample.plan.queue)

        async def refill() -> None:
            nonlocal put
            await asyncio.sleep(POLL_S)
            numbers = range(put, length + sample.started())
            await put_jobs(queue, numbers)
            put += len(numbers)

        def usage() -> list[float]:
            return [sum(map(cpu_seconds, pids)) for pids in (sample.pids, members)]

        idle = set(sample.pids)
        while idle and time.monotonic() < sample.began_s + STALL_S:
            await refill()
            idle -= {start.worker for start in sample.starts()}
        async with asyncio.timeout(STALL_S):
            opened_s, count, before = time.monotonic(), sample.started(), usage()
            while time.monotonic() < opened_s + CPU_WINDOW_S * scale or sample.started() == count:
                await refill()
        jobs = sample.started() - count
        workers, servers = (
            1000 * (new - old) / jobs for new, old in zip(usage(), before, strict=True)
        )
    return {
        "Workers, ms": workers,
        "Members, ms": servers,
        "Total, ms": workers + servers,
        "Start of all workers, s": opened_s - sample.began_s,
    }


def _rates_table(benchmark: Benchmark, rates: Mapping[str, Mapping[int, float]]) -> str:
    header = ["Queue", "Jobs", "1 worker", "Ratio", f"{SEVERAL} workers", "Ratio"]
    header += [f"{MANY} workers", "Ratio"]
    rows = []
    for row, (_, jobs) in ROWS.items():
        cells = [row, f"{benchmark.scaled(jobs):,}" if row in rates else "not run"]
        for workers, ours in rates[OURS].items():
            rate = rates.get(row, {}).get(workers)
            cells += [f"{rate:,.0f}", f"{ours / rate:.2f}"] if rate else ["", ""]
        rows.append(cells)
    return table(header, rows, 1)


def run(options: argparse.Namespace, servers: Servers) -> Report:
    samples: dict[str, list[dict[int, float]]] = {}
    with tempfile.TemporaryDirectory(dir=servers.directory) as place:
        benchmark = Benchmark(servers, Path(place), options.scale)
        for row in (*(OURS, PREVIOUS) * (ROUNDS - 1), *ROWS):
            try:
                sample = benchmark.rates(row)
                samples.setdefault(row, []).append(sample)
            except MissingProgram as error:
                benchmark.failures.append(f"not run: {row}: {error}")
        late_s = benchmark.order()
        cpu = {benchmark.scaled(length): benchmark.cpu_ms(length) for length in QUEUE_LENGTHS}
    rates = {
        row: {workers: statistics.median(each[workers] for each in own) for workers in own[0]}
        for row, own in samples.items()
    }
    short, long = cpu[min(cpu)], cpu[max(cpu)]
    growth = long["Total, ms"] / short["Total, ms"] if short["Total, ms"] else math.inf
    facts = machine(servers)
    del facts["etcd"]
    versions = sorted(filter(None, benchmark.versions))
    late_rows = [(kind, f"{seconds:.1f}") for kind, seconds in late_s.items()]
    cpu_rows = [(f"{n:,}", *(f"{each:.2f}" for each in row.values())) for n, row in cpu.items()]
    parts = (
        "; ".join((*map(" ".join, facts.items()), *versions)),
        _rates_table(benchmark, rates),
        table(("Job", "Longest delay, s"), late_rows, 1),
        table(("Waiting jobs", *short), cpu_rows, 1),
        f"A job costs {growth:.2f} times as much CPU time in the long queue.",
    )
    figures = {"machine": facts, "peers": versions, "rates": rates, "late_s": late_s, "cpu": cpu}
    figures["samples"] = samples
    failures = [*benchmark.failures, *missed_targets(rates, late_s, growth)]
    return Report("\n\n".join(parts), figures, failures)
