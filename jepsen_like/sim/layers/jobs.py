"""Workers of a queue, whose handlers are slow, raise, or stop early once they have lost their job.

A lone worker begins with a long queue, and then others crowd it. The faults come in waves, with
calm between them. Workers are killed, cancelled and cut off, and the store loses requests, stalls
or is unreachable. One wave begins with another burst of jobs. In calm times, an operator requeues
and discards jobs, and a worker dies.

`check/jobs.py` has the rules. In addition, no two workers hold one job, no two jobs name one claim,
and the queue drains after the faults.
"""

import asyncio
import contextlib
import itertools
import math
from collections import Counter
from typing import Final

from jepsen_like.base import Violation
from jepsen_like.check.jobs import (
    DONE,
    KILLED,
    RAISED,
    JobPut,
    JobRun,
    QueueHistory,
    check_counts,
    check_jobs,
    check_lateness,
    check_order,
)
from jepsen_like.sim.layers.fakes import Link, RestorableKeys, cut_links
from jepsen_like.sim.layers.run import LayerRun, wait_until_valid
from kvraft.client.errors import ClientError, OutcomeUnknown, ReadFailed
from kvraft.client.job import Job
from kvraft.client.job_record import JobRecord
from kvraft.client.key_methods import KeyMethods
from kvraft.client.model import Result
from kvraft.client.refresher import ClockOwner
from kvraft.client.requests import Request
from kvraft.client.work_queue import Queue, QueueStats
from kvraft.testing.fakekeys import FakeWatch
from kvraft.testing.virtual import now

QUEUE: Final = "/work"
TASKS: Final = (1, 1, 2, 3)  # of each client
TTL_S: Final = 5
ATTEMPTS: Final = 4
RETRY_DELAYS_S: Final = (1, 3)  # the last one repeats
PUT_DELAYS_S: Final = (0, 0, 0, 0, 0, 0, 1, 7)
WAVES: Final = 3
FAULTS_PER_WAVE: Final = 5
BETWEEN_S: Final = 3.0
LONE_S: Final = 6.0
CALM_S: Final = 30.0
PUT_INTERVAL_S: Final = 3.0
# Clients close their watches only if about 60 jobs are free.
BURST_JOBS: Final = 100
# How long workers may skip a job that is due.
LATE_S: Final = 10.0
# A worker that goes without a job for this long is idle.
IDLE_S: Final = 2.0
SAMPLE_INTERVAL_S: Final = 1.0
# During a wave, the connection breaks right after this share of the writes.
RESET_SHARE: Final = 0.03
DRAIN_S: Final = 200.0


class Worker(KeyMethods, ClockOwner):
    """One process with its client, which its tasks share; a restart has a new object and link."""

    def __init__(self, sim: JobsSim, tasks: int) -> None:
        self.link = Link(sim.store)
        self.running: dict[Job[str], JobRun] = {}
        self._sim = sim
        self._busy_s = now()  # when a handler has last begun or ended
        self.tasks = [asyncio.create_task(self._work()) for _ in range(tasks)]

    @property
    def is_idle(self) -> bool:
        """Whether a task has no job, and is not just between two."""
        return len(self.running) < len(self.tasks) and now() > self._busy_s + IDLE_S

    def _ttl_clock(self) -> float:
        return now()

    async def _perform(self, request: Request) -> Result:
        if self.link.cut and not request.changes:
            await asyncio.sleep(1)
            raise ReadFailed("the link is cut")
        result: Result = await self.link._perform(request)
        # The store's own faults take so long that a claim is too old for reuse afterwards.
        if request.changes and self._sim.is_in_wave and self._sim.run.rng.random() < RESET_SHARE:
            raise OutcomeUnknown("the connection was reset")
        return result

    def watch(
        self,
        key: str,
        *,
        recursive: bool = False,
        after_index: int | None = None,
        initial: bool = False,
    ) -> FakeWatch:
        return self.link.watch(key, recursive=recursive, after_index=after_index, initial=initial)

    async def _work(self) -> None:
        queue, rng = _queue_of(self), self._sim.run.rng
        while True:
            # A short timeout often ends a wait in the middle of a claim.
            timeout_s = rng.choice((None, None, 0, rng.uniform(0, 0.1)))
            try:
                async with queue.take(timeout_s=timeout_s) as job:
                    self.running[job], self._busy_s = self._begin(job), now()
                    try:
                        await self._handle(job, self.running[job])
                    finally:
                        del self.running[job]
                        self._busy_s = now()
            except ClientError:
                await self._sim.run.pause(0.5)

    def _begin(self, job: Job[str]) -> JobRun:
        sim = self._sim
        for worker in sim.workers:
            if any(other.held and other.key == job.key for other in worker.running):
                sim.problems.append(f"two workers hold the job {job.value}")
        if any(backlog._unwatched_s for backlog in self._backlogs.values()):
            sim.unwatched_runs[sim.is_in_wave] += 1
        position = node.created if (node := sim.store.nodes.get(job.key)) else 0
        run = JobRun(sim.name_of(job.value), now(), job.attempt, position=position)
        sim.history.runs.append(run)
        sim.run_counts[run.job] += 1
        return run

    async def _handle(self, job: Job[str], run: JobRun) -> None:
        rng, task = self._sim.run.rng, asyncio.current_task()
        assert task is not None
        # Like a thread, half of the handlers only notice a loss, and are not interrupted.
        with contextlib.suppress(*[asyncio.CancelledError][: rng.randrange(2)]):
            await asyncio.sleep(rng.uniform(0, 2 * TTL_S if rng.random() < 0.1 else 1))
        if task.cancelling() > job._interrupted:
            raise asyncio.CancelledError
        if not job.held:
            return
        # A run beyond the attempts is a violation already, and need not repeat for ever.
        is_doomed = run.job.endswith("0") and self._sim.run_counts[run.job] <= ATTEMPTS
        fails = is_doomed or rng.random() < 0.05
        run.outcome, run.ended_s = RAISED if fails else DONE, now()
        if fails:
            raise ValueError("the handler fails")

    async def end(self) -> None:
        for task in self.tasks:
            task.cancel()
        await asyncio.wait(self.tasks)
        # A real client's watches end when it is closed.
        for backlog in self._backlogs.values():
            if backlog._watch_task is not None:
                backlog._watch_task.cancel()
        for task in self.tasks:
            if not task.cancelled():
                self._sim.problems.append(f"a worker has ended with {task.exception()!r}")


def _queue_of(client: KeyMethods) -> Queue[str]:
    return client.queue(QUEUE, ttl=TTL_S, attempts=ATTEMPTS, retry_delay_s=RETRY_DELAYS_S)


class JobsSim:
    def __init__(self, run: LayerRun) -> None:
        self.run = run
        self.store = RestorableKeys()
        self.queue = _queue_of(self.store)
        self.history = QueueHistory(TTL_S, ATTEMPTS, RETRY_DELAYS_S)
        self.problems: list[str] = []
        self.workers: list[Worker] = []
        self.run_counts: Counter[str] = Counter()
        self.is_in_wave = False
        self.unwatched_runs = {False: 0, True: 0}  # by `is_in_wave`
        self.idle_s: list[float] = []
        self.counts: dict[float, tuple[int, ...]] = {}
        self._numbers = itertools.count(1)
        self._requeued: set[str] = set()

    def name_of(self, value: str) -> str:
        """The history treats a requeued job as a new one."""
        return f"{value} (requeued)" if value in self._requeued else value

    async def put(self) -> None:
        value, put = str(next(self._numbers)), JobPut(now(), self.run.rng.choice(PUT_DELAYS_S))
        with contextlib.suppress(ClientError):
            await self.queue.put(value, delay_s=put.delay_s)
            self.history.puts[value] = put

    async def burst(self) -> None:
        self.run.log(f"a burst of {BURST_JOBS} jobs")
        await asyncio.gather(*(self.put() for _ in range(BURST_JOBS)))

    async def produce(self) -> None:
        while True:
            await self.put()
            await self.run.pause(PUT_INTERVAL_S)

    async def sample(self) -> None:
        while True:
            await asyncio.sleep(SAMPLE_INTERVAL_S)
            if any(worker.is_idle for worker in self.workers):
                self.idle_s.append(now())
            if not self.history.faults and not self.is_in_wave:
                with contextlib.suppress(ReadFailed):
                    stats = await self.queue.stats()
                    self.counts[now()] = stats.waiting, stats.running, stats.delayed, stats.failed

    async def calm(self) -> None:
        await asyncio.sleep(CALM_S / 2)
        await self._kill_during_job()
        await self._operate()
        await asyncio.sleep(CALM_S / 2)

    async def _kill_during_job(self) -> None:
        """Kill a client that has no write under way, so that its jobs' fate is known."""
        for place, worker in enumerate(self.workers):
            runs = list(worker.running.values())
            if len(runs) == len(worker.tasks) and all(run.attempt < ATTEMPTS for run in runs):
                self.run.log(f"worker {place} dies in calm times")
                for run in runs:
                    run.outcome, run.ended_s = KILLED, now()
                await self._restart(place, is_killed=True)
                return

    async def _operate(self) -> None:
        """Requeue or discard some failed jobs. Neither may touch a running one."""
        for action in (self.queue.requeue, self.queue.discard):
            running = (job for worker in self.workers for job in worker.running)
            if job := next((job for job in running if job.attempt < ATTEMPTS), None):
                with contextlib.suppress(KeyError):
                    await action(job.key)
                    self.problems.append(f"the running job {job.value} counts as failed")
        for failed in (await self.queue.failed())[:4]:
            self.history.set_aside[self.name_of(failed.value)] = now()
            if failed.value in self._requeued or self.run.rng.random() < 0.5:
                await self.queue.discard(failed.key)
            else:
                self._requeued.add(failed.value)
                self.history.puts[self.name_of(failed.value)] = JobPut(now())
                await self.queue.requeue(failed.key)

    async def wave(self, *, has_burst: bool) -> None:
        """Inject several faults, while single requests fail too."""
        began_s, first = now(), len(self.store.calls)
        faults = self.run.request_faults(20, 2000)
        self.store.faults = {first + number: fault for number, fault in faults.items()}
        self.is_in_wave = True
        if has_burst:
            await self.burst()
        for _ in range(FAULTS_PER_WAVE):
            await self.run.pause(BETWEEN_S)
            await self._inject()
        self.store.faults, self.is_in_wave = {}, False
        self.history.faults.append((began_s, now()))

    async def _inject(self) -> None:
        run, rng = self.run, self.run.rng
        fault = rng.choice(("kill", "kill", "cancel", "cut", "away", "stall"))
        seconds, place = rng.uniform(0, 2 * TTL_S), rng.randrange(len(TASKS))
        run.log(f"{fault}: worker {place}, {seconds:.1f} s")
        links = [worker.link for worker in self.workers]
        if fault in ("kill", "cancel"):
            await self._restart(place, is_killed=fault == "kill")
        elif fault == "stall":
            await self.store.stall(run, seconds)
        else:
            await cut_links(run, links if fault == "away" else [links[place]], seconds, 1)

    async def _restart(self, place: int, *, is_killed: bool) -> None:
        worker, self.workers[place] = self.workers[place], Worker(self, TASKS[place])
        worker.link.cut = is_killed
        await worker.end()

    async def waiting_jobs(self) -> list[str]:
        left = len(self.store.keys(QUEUE)) - len(await self.queue.failed())
        return [f"{left} jobs or claims remain"] if left else []

    async def check_failed_jobs(self) -> None:
        """Record the jobs that remain after the queue has drained."""
        names = [self.name_of(job.value) for job in await self.queue.failed()]
        for name in names:
            if self.history.set_aside.setdefault(name, math.inf) != math.inf:
                self.problems.append(f"the discarded job {name} is still there")
        if (stats := await self.queue.stats()) != QueueStats(0, 0, 0, len(names), None):
            self.problems.append(f"in the end, the statistics show {stats}")

    def check_claims(self) -> None:
        """A job that shares a claim with another cannot return while that one runs."""
        claims: dict[str, str] = {}  # by the job's key
        for event in self.store.events:
            claims.pop(event.key, None)
            if (record := JobRecord.parse(event.node.value)) and record.claim:
                if record.claim in claims.values():
                    self.problems.append(f"the job {record.value} names the claim of another job")
                claims[event.key] = record.claim


async def execute(run: LayerRun) -> list[str]:
    sim = JobsSim(run)
    history = sim.history
    await sim.burst()
    sim.workers.append(Worker(sim, TASKS[0]))
    producer, sampler = asyncio.create_task(sim.produce()), asyncio.create_task(sim.sample())
    await asyncio.sleep(LONE_S)
    crowded_s = now()
    sim.workers += [Worker(sim, tasks) for tasks in TASKS[1:]]
    wave_with_burst = run.rng.randrange(WAVES)
    for number in range(WAVES):
        await sim.calm()
        await sim.wave(has_burst=number == wave_with_burst)
    producer.cancel()
    run.is_empty = not any(
        began <= each.began_s <= end for each in history.runs for began, end in history.faults
    )
    await sim.store.settle()
    try:
        await wait_until_valid(DRAIN_S, sim.waiting_jobs)
    except Violation as violation:
        sim.problems.append(str(violation))
    sampler.cancel()
    await asyncio.gather(*(worker.end() for worker in sim.workers))
    in_calm, in_waves = sim.unwatched_runs.values()
    run.log(f"jobs taken without a watch: {in_calm} in calm times, {in_waves} during faults")
    await sim.check_failed_jobs()
    sim.check_claims()
    findings = (
        sim.problems,
        check_jobs(history),
        check_order(history, crowded_s),
        check_lateness(history, sim.idle_s, LATE_S),
        check_counts(history, sim.counts),
    )
    if problems := [problem for found in findings for problem in found[:3]]:
        raise Violation("; ".join(problems))
    # The keys have random names, which would make the fingerprints of one seed differ.
    return [call.partition(" ")[0] for call in sim.store.calls]
