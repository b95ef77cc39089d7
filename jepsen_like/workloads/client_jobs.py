"""Processes that work on one queue of the client library; `check/jobs.py` has the rules.

They are killed and paused like daemons. After the faults, the queue must drain.
"""

import asyncio
import contextlib
import itertools
import re
import sys
from typing import Final

from jepsen_like.base import Violation
from jepsen_like.check.jobs import DONE, RAISED, JobRun, check_jobs
from jepsen_like.check.result import CheckResult
from jepsen_like.cluster.daemon import Daemon, retire
from jepsen_like.cluster.deadline import Deadline
from jepsen_like.workloads.job_worker import ATTEMPTS, BEGAN, QUEUE
from jepsen_like.workloads.workload import BEGIN_S, Context, set_within
from kvraft.client.client import Client
from kvraft.client.errors import ClientError

PROGRAM: Final = (sys.executable, "-m", "jepsen_like.workloads.job_worker")
KINDS: Final = ("async", "async", "sync")
PUT_INTERVAL_S: Final = 0.2
DRAIN_S: Final = 90.0
POLL_S: Final = 0.2
_LINE: Final = re.compile(rf"^({BEGAN}|{DONE}|{RAISED}) (\d+) ([\d.]+)$", re.MULTILINE)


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
        self._acknowledged: list[str] = []
        self._set_aside: set[str] = set()
        self._problems: list[str] = []

    async def run(self, stopped: asyncio.Event) -> None:
        for program in self._programs:
            program.start()
        async with Client(self._urls) as client, asyncio.TaskGroup() as group:
            group.create_task(self._produce(client, stopped))
            deadline = Deadline(BEGIN_S, POLL_S)
            while not (stopped.is_set() or all(map(self._runs_of, self._programs))):
                await deadline.wait("some workers never get a job")
            for program in self._programs:
                program.active = True

    async def _produce(self, client: Client, stopped: asyncio.Event) -> None:
        for job in map(str, itertools.count(1)):
            with contextlib.suppress(ClientError):
                await client.queue(QUEUE).put(job)
                self._acknowledged.append(job)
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
            self._set_aside = {job.value for job in await client.queue(QUEUE).failed()}
            jobs = await client.get(f"{QUEUE}/jobs", quorum=True)
            return len(jobs.node.nodes) == len(self._set_aside)
        return False

    def check(self) -> CheckResult:
        runs = [run for program in self._programs for run in self._runs_of(program)]
        faults = self._context.fault_times()
        problems = check_jobs(self._acknowledged, runs, self._set_aside, faults, ATTEMPTS)
        text = (
            f"{len(self._acknowledged)} jobs in {len(runs)} runs; "
            f"{sum(not run.outcome for run in runs)} cut short, {len(self._set_aside)} set aside"
        )
        return CheckResult.from_problems(self._problems + problems, text, runs)

    def _runs_of(self, program: Daemon) -> list[JobRun]:
        text = program.log_file.read_text(errors="replace") if program.log_file.exists() else ""
        # The line of an outcome replaces that of its beginning.
        words = {(job, began): word for word, job, began in _LINE.findall(text)}
        return [
            JobRun(job, float(began), "" if word == BEGAN else word)
            for (job, began), word in words.items()
        ]
