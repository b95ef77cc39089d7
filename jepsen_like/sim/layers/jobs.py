"""Workers of a queue, whose handlers are slow, raise, or stop early once they have lost their job.

The faults come in waves, with calm between them. Workers are killed, cancelled and cut off, and the
store loses requests, stalls or is unreachable. `check/jobs.py` has the rules. In addition, no two
workers hold one job, and the queue drains after the faults.
"""

import asyncio
import contextlib
from typing import Final

from jepsen_like.base import Violation
from jepsen_like.check.jobs import DONE, RAISED, JobRun, check_jobs
from jepsen_like.sim.layers.fakes import Link, RestorableKeys, cut_links
from jepsen_like.sim.layers.run import LayerRun, wait_until_valid
from kvraft.client.errors import ClientError, ReadFailed
from kvraft.client.job import Job
from kvraft.client.key_methods import KeyMethods
from kvraft.client.model import Result
from kvraft.client.refresher import ClockOwner
from kvraft.client.requests import Request
from kvraft.client.work_queue import Queue
from kvraft.testing.fakekeys import FakeWatch
from kvraft.testing.virtual import now

WORKERS: Final = 4
TTL_S: Final = 5
ATTEMPTS: Final = 3
WAVES: Final = 3
FAULTS_PER_WAVE: Final = 5
BETWEEN_S: Final = 3.0
CALM_S: Final = 60.0
PUT_INTERVAL_S: Final = 1.0
DRAIN_S: Final = 600.0


class Worker(KeyMethods, ClockOwner):
    """One process with its client; a restart has a new object and link."""

    def __init__(self, sim: JobsSim) -> None:
        self.link = Link(sim.store)
        self.job: Job[str] | None = None
        self._sim = sim
        self.task = asyncio.create_task(self._work())

    def _ttl_clock(self) -> float:
        return now()

    async def _perform(self, request: Request) -> Result:
        if self.link.cut and not request.changes:
            await asyncio.sleep(1)
            raise ReadFailed("the link is cut")
        result: Result = await self.link._perform(request)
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
                async with queue.take(timeout_s=timeout_s) as self.job:
                    await self._handle(self.job)
            except ClientError:
                await self._sim.run.pause(0.5)

    async def _handle(self, job: Job[str]) -> None:
        sim, rng = self._sim, self._sim.run.rng
        for other in sim.workers:
            if other is not self and other.job and other.job.held and other.job.key == job.key:
                sim.problems.append(f"two workers hold the job {job.value}")
        sim.runs.append(run := JobRun(job.value, now()))
        # Like a thread, half of the handlers only notice a loss, and are not interrupted.
        with contextlib.suppress(*[asyncio.CancelledError][: rng.randrange(2)]):
            await asyncio.sleep(rng.uniform(0, 2 * TTL_S if rng.random() < 0.1 else 1))
        if self.task.cancelling() > job._interrupted:
            raise asyncio.CancelledError
        if not job.held:
            return
        run.outcome = RAISED if job.value.endswith("0") or rng.random() < 0.1 else DONE
        if run.outcome == RAISED:
            raise ValueError("the handler fails")

    async def end(self) -> None:
        self.task.cancel()
        await asyncio.wait((self.task,))
        # A real client's watches end when it is closed.
        for backlog in self._backlogs.values():
            if backlog._watch_task is not None:
                backlog._watch_task.cancel()
        if not self.task.cancelled():
            self._sim.problems.append(f"a worker has ended with {self.task.exception()!r}")


def _queue_of(client: KeyMethods) -> Queue[str]:
    return client.queue("work", ttl=TTL_S, attempts=ATTEMPTS, retry_delay_s=2)


class JobsSim:
    def __init__(self, run: LayerRun) -> None:
        self.run = run
        self.store = RestorableKeys()
        self.acknowledged: list[str] = []
        self.runs: list[JobRun] = []
        self.faults: list[tuple[float, float]] = []
        self.problems: list[str] = []
        self.workers = [Worker(self) for _ in range(WORKERS)]

    async def produce(self) -> None:
        number = 0
        while True:
            number += 1
            with contextlib.suppress(ClientError):
                await _queue_of(self.store).put(str(number))
                self.acknowledged.append(str(number))
            await self.run.pause(PUT_INTERVAL_S)

    async def wave(self) -> None:
        """Inject several faults, while single requests fail too."""
        began_s, first = now(), len(self.store.calls)
        faults = self.run.request_faults(20, 2000)
        self.store.faults = {first + number: fault for number, fault in faults.items()}
        for _ in range(FAULTS_PER_WAVE):
            await self.run.pause(BETWEEN_S)
            await self._inject()
        self.store.faults = {}
        self.faults.append((began_s, now()))

    async def _inject(self) -> None:
        run, rng = self.run, self.run.rng
        fault = rng.choice(("kill", "kill", "cancel", "cut", "away", "stall"))
        seconds, place = rng.uniform(0, 2 * TTL_S), rng.randrange(WORKERS)
        run.log(f"{fault}: worker {place}, {seconds:.1f} s")
        links = [worker.link for worker in self.workers]
        if fault in ("kill", "cancel"):
            links[place].cut = fault == "kill"
            await self.workers[place].end()
            self.workers[place] = Worker(self)
        elif fault == "stall":
            await self.store.stall(run, seconds)
        else:
            await cut_links(run, links if fault == "away" else [links[place]], seconds, 1)

    async def waiting_jobs(self) -> list[str]:
        failed = await _queue_of(self.store).failed()
        left = len(self.store.keys("/work")) - len(failed)
        return [f"{left} jobs or claims remain"] if left else []


async def execute(run: LayerRun) -> list[str]:
    sim = JobsSim(run)
    producer = asyncio.create_task(sim.produce())
    for _ in range(WAVES):
        await asyncio.sleep(CALM_S)
        await sim.wave()
    producer.cancel()
    run.is_empty = not any(began <= r.began_s <= end for r in sim.runs for began, end in sim.faults)
    await sim.store.settle()
    try:
        await wait_until_valid(DRAIN_S, sim.waiting_jobs)
    except Violation as violation:
        sim.problems.append(str(violation))
    await asyncio.gather(*(worker.end() for worker in sim.workers))
    set_aside = {job.value for job in await _queue_of(sim.store).failed()}
    sim.problems += check_jobs(sim.acknowledged, sim.runs, set_aside, sim.faults, ATTEMPTS)
    if sim.problems:
        raise Violation("; ".join(sim.problems[:5]))
    # The keys have random names, which would make the fingerprints of one seed differ.
    return [call.partition(" ")[0] for call in sim.store.calls]
