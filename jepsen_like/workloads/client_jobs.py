"""Processes that work on one queue of the client library; `check/jobs.py` has the rules.

They are killed and paused like daemons. After the faults, the queue must drain.
"""

import asyncio
import contextlib
import itertools
import math
import re
import sys
import time
from typing import Final

from jepsen_like.base import Violation
from jepsen_like.check.jobs import DONE, RAISED, JobPut, JobRun, QueueHistory, check_jobs
from jepsen_like.check.result import CheckResult
from jepsen_like.cluster.daemon import Daemon, retire
from jepsen_like.cluster.deadline import Deadline
from jepsen_like.workloads.job_worker import ATTEMPTS, BEGAN, QUEUE, RETRY_DELAYS_S, TTL_S
from jepsen_like.workloads.workload import BEGIN_S, Context, set_within
from kvraft.client.client import Client
from kvraft.client.errors import ClientError

PROGRAM: Final = (sys.executable, "-m", "jepsen_like.workloads.job_worker")
KINDS: Final = ("async", "async", "sync")
PUT_INTERVAL_S: Final = 0.2
PUT_DELAYS_S: Final = (0, 0, 1, 0, 0, 0, 4)  # in turn
DRAIN_S: Final = 90.0
POLL_S: Final = 0.2
_LINE: Final = re.compile(rf"^({BEGAN}|{DONE}|{RAISED}) (\S+) (\d+) ([\d.]+)$", re.MULTILINE)


class ClientJobs:
    name = "jobs"

    def __init__(self, context: Context) -> None:
        cluster = context.cluster
        self._context = context
        self._urls = cluster.client_urls()
        self._programs = [
            Daemon(
                self.name,
                f"worker{number}",
                (*PROGRAM, kind, *self._urls),
                cluster.directory / f"worker{number}.log",
            )
            for number, kind in enumerate(KINDS)
        ]
        cluster.daemons += self._programs
        self._history = QueueHistory(TTL_S, ATTEMPTS, RETRY_DELAYS_S)
        self._problems: list[str] = []

    async def run(self, stopped: asyncio.Event) -> None:
        for program in self._programs:
            program.start()
        async with Client(self._urls) as client, asyncio.TaskGroup() as group:
            group.create_task(self._produce(client, stopped))
            deadline = Deadline(BEGIN_S, POLL_S)
            while not (stopped.is_set() or all(map(read_runs, self._programs))):
                await deadline.wait("some workers never get a job")
            for program in self._programs:
                program.active = True

    async def _produce(self, client: Client, stopped: asyncio.Event) -> None:
        for number, delay_s in enumerate(itertools.cycle(PUT_DELAYS_S), 1):
            job, put = str(number), JobPut(time.monotonic(), delay_s)
            with contextlib.suppress(ClientError):
                await client.queue(QUEUE).put(job, delay_s=delay_s)
                self._history.puts[job] = put
            if await set_within(stopped, PUT_INTERVAL_S):
                return

    async def finish(self) -> None:
        """Wait until only the jobs that were set aside remain."""
        deadline = Deadline(DRAIN_S, POLL_S)
        async with Client(self._urls) as client:
            try:
                while not await self._has_drained(client):
                    await deadline.wait("the queue does not drain after all faults ended")
            except Violation as violation:
                self._problems.append(str(violation))
        await retire(self._programs)

    async def _has_drained(self, client: Client) -> bool:
        with contextlib.suppress(ClientError):
            failed = await client.queue(QUEUE).failed()
            self._history.set_aside = {job.value: math.inf for job in failed}
            jobs = await client.get(f"{QUEUE}/jobs", quorum=True)
            return len(jobs.node.nodes) == len(self._history.set_aside)
        return False

    def check(self) -> CheckResult:
        history = self._history
        history.runs = runs = [run for each in self._programs for run in read_runs(each)]
        history.faults = self._context.fault_times()
        text = (
            f"{len(history.puts)} jobs in {len(runs)} runs; "
            f"{sum(not run.outcome for run in runs)} cut short, "
            f"{len(history.set_aside)} set aside"
        )
        return CheckResult.from_problems(self._problems + check_jobs(history), text, runs)


def read_runs(worker: Daemon) -> list[JobRun]:
    """Return the runs in the output of a worker, which has one job at a time."""
    text = worker.log_file.read_text(errors="replace") if worker.log_file.exists() else ""
    runs: list[JobRun] = []
    for word, job, attempt, time_s in _LINE.findall(text):
        if word == BEGAN:
            runs.append(JobRun(job, float(time_s), int(attempt)))
        else:
            runs[-1].outcome, runs[-1].ended_s = word, float(time_s)
    return runs
