"""The producer and the worker processes of one sample of `jobs.py`, for each queue library.

It also runs with the previous release, and in the peers' environment. So it imports each library
lazily, and uses only its public API.
"""

import asyncio
import contextlib
import gc
import json
import multiprocessing
import os
import signal
import struct
import sys
import time
from collections.abc import Callable, Iterable
from typing import Any, Final, NamedTuple

lazy import asyncpg
lazy import pgqueuer
lazy import redis
lazy import rq
lazy import uvloop

lazy import kvraft

# An entry of the ledger: the job's number, the worker's process ID, and the time of the start.
ENTRY: Final = struct.Struct("iid")
PRODUCERS: Final = 64  # concurrent puts; a job's place in the queue is its number, within this many
# Both are short, so that a job returns while the other jobs still keep the workers busy.
TTL_S: Final = 5
RETRY_DELAY_S: Final = 1
READY_TIMEOUT_S: Final = 60


class Plan(NamedTuple):
    """One sample. The jobs in `failing` raise in their first attempt; those in `fatal` kill."""

    library: str
    address: str
    ledger: str
    workers: int
    jobs: int
    failing: tuple[int, ...] = ()
    fatal: tuple[int, ...] = ()

    @property
    def queue(self) -> str:
        return os.path.basename(self.ledger)


type Ready = Callable[[], object]


def payload(number: int) -> str:
    return f"{number:0100}"


def handle(ledger: str, text: str) -> None:
    """The handler of every queue, which only records that the job has started."""
    with open(ledger, "ab", 0) as file:
        file.write(ENTRY.pack(int(text), os.getpid(), time.monotonic()))


async def put_jobs(queue: Any, numbers: Iterable[int]) -> None:
    remaining = iter(numbers)

    async def produce() -> None:
        for number in remaining:
            await queue.put(payload(number))

    await asyncio.gather(*(produce() for _ in range(PRODUCERS)))


async def _fill_kvraft(plan: Plan) -> None:
    async with kvraft.Client(plan.address) as client:
        await put_jobs(client.queue(plan.queue), range(plan.jobs))


async def _work_kvraft(plan: Plan, ready: Ready) -> None:
    async with kvraft.Client(plan.address) as client:
        queue = client.queue(plan.queue)
        if plan.failing or plan.fatal:
            queue = client.queue(plan.queue, ttl=TTL_S, retry_delay_s=RETRY_DELAY_S)
        await client.version()
        ready()
        while True:
            async with queue.take() as job:
                handle(plan.ledger, job.value)
                if job.attempt == 1 and int(job.value) in plan.fatal:
                    signal.raise_signal(signal.SIGKILL)
                if job.attempt == 1 and int(job.value) in plan.failing:
                    raise RuntimeError("a planned failure")


def _work_blocking(plan: Plan, ready: Ready) -> None:
    with kvraft.SyncClient(plan.address) as client:
        queue = client.queue(plan.queue)
        client.version()
        ready()
        while True:
            with queue.take() as job:
                handle(plan.ledger, job.value)


def _fill_rq(plan: Plan) -> None:
    with redis.Redis.from_url(plan.address) as connection:
        connection.flushall()
        queue = rq.Queue(plan.queue, connection=connection)
        texts = map(payload, range(plan.jobs))
        queue.enqueue_many([queue.prepare_data(handle, (plan.ledger, text)) for text in texts])


def _work_rq(kind: Any, plan: Plan, ready: Ready) -> None:
    worker = kind([plan.queue], connection=redis.Redis.from_url(plan.address))
    ready()
    worker.work(logging_level="WARNING")


async def _fill_pgqueuer(plan: Plan) -> None:
    connection = await asyncpg.connect(plan.address)
    await connection.execute("DROP SCHEMA public CASCADE; CREATE SCHEMA public")
    queries = pgqueuer.Queries(pgqueuer.AsyncpgDriver(connection))
    await queries.install()
    payloads = [payload(number).encode() for number in range(plan.jobs)]
    await queries.enqueue([plan.queue] * plan.jobs, payloads, [0] * plan.jobs)
    # Autovacuum would have done this in a database that is in use.
    await connection.execute("ANALYZE")
    await connection.close()


async def _work_pgqueuer(plan: Plan, ready: Ready, **options: int) -> None:
    driver = pgqueuer.AsyncpgDriver(await asyncpg.connect(plan.address))
    manager = pgqueuer.QueueManager(pgqueuer.Queries(driver))

    async def run_job(job: Any) -> None:
        handle(plan.ledger, job.payload.decode())

    manager.entrypoint(plan.queue)(run_job)
    # `run` begins with this slow check of the schema, which is not a cost of the jobs.
    await manager.verify_structure()
    manager.verify_structure = lambda: asyncio.sleep(0)
    ready()
    await manager.run(**options)


# How to fill a queue, and how to run a worker. Either may return a coroutine.
LIBRARIES: Final[dict[str, tuple[Callable[[Plan], Any], Callable[[Plan, Ready], Any]]]] = {
    "Client": (_fill_kvraft, _work_kvraft),
    "SyncClient": (_fill_kvraft, _work_blocking),
    "Worker": (_fill_rq, lambda *given: _work_rq(rq.Worker, *given)),
    "SimpleWorker": (_fill_rq, lambda *given: _work_rq(rq.SimpleWorker, *given)),
    "single": (_fill_pgqueuer, lambda *given: _work_pgqueuer(*given, batch_size=1)),
    "batches": (_fill_pgqueuer, _work_pgqueuer),
}


def _call(function: Callable[..., Any], *arguments: object) -> None:
    if coroutine := function(*arguments):
        uvloop.run(coroutine)


def work(plan_json: str) -> None:
    """Fill the queue, and print the workers' process IDs.

    The workers start after one line of input, and are killed at the end of the input.
    """
    plan = Plan(*json.loads(plan_json))
    fill, run_worker = LIBRARIES[plan.library]
    _call(fill, plan)
    # Forking saves the imports of each worker, which would take longer than the sample.
    context = multiprocessing.get_context("fork")
    gc.freeze()
    barrier = context.Barrier(plan.workers + 1, timeout=READY_TIMEOUT_S)

    def ready() -> None:
        barrier.wait()
        barrier.wait()

    with contextlib.ExitStack() as stack:
        pids = []
        for _ in range(plan.workers):
            worker = context.Process(target=_call, args=(run_worker, plan, ready))
            worker.start()
            stack.callback(worker.kill)
            pids.append(worker.pid)
        barrier.wait()
        print(*pids, flush=True)
        sys.stdin.readline()
        barrier.wait()
        sys.stdin.read()
