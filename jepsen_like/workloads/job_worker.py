"""A program that works on a queue, and prints the beginning and the outcome of each run.

    python -m jepsen_like.workloads.job_worker async|sync URL...

Lines are `WORD JOB SECONDS`, with the time of the run's beginning on the system-wide clock.
"""

import asyncio
import logging
import random
import signal
import sys
import time
from typing import Final

from jepsen_like.check.jobs import DONE, RAISED
from kvraft.client.client import Client
from kvraft.client.sync import SyncClient

QUEUE: Final = "/jepsen-jobs"
TTL_S: Final = 5
ATTEMPTS: Final = 3
BEGAN: Final = "began"
WORK_S: Final = 0.5  # the longest handler


class HandlerFailed(Exception):
    """The failure of a job that always fails."""


def is_unexpected(record: logging.LogRecord) -> bool:
    """A traceback in a log fails the stage, so the expected ones are dropped."""
    return not (record.exc_info and record.exc_info[0] is HandlerFailed)


def begin(job: str) -> float:
    began_s = time.monotonic()
    print(BEGAN, job, began_s, flush=True)
    return began_s


def end(job: str, began_s: float) -> None:
    """Every tenth job always fails."""
    print(RAISED if job.endswith("0") else DONE, job, began_s, flush=True)
    if job.endswith("0"):
        raise HandlerFailed


async def work(urls: list[str]) -> None:
    async with Client(urls) as client:
        queue = client.queue(QUEUE, ttl=TTL_S, attempts=ATTEMPTS, retry_delay_s=1)
        while True:
            async with queue.take() as job:
                began_s = begin(job.value)
                await asyncio.sleep(random.uniform(0, WORK_S))
                end(job.value, began_s)


def work_sync(urls: list[str]) -> None:
    with SyncClient(urls) as client:
        queue = client.queue(QUEUE, ttl=TTL_S, attempts=ATTEMPTS, retry_delay_s=1)
        while True:
            with queue.take() as job:
                began_s = begin(job.value)
                time.sleep(random.uniform(0, WORK_S))
                if job.held:
                    end(job.value, began_s)


def main() -> None:
    """Work until SIGTERM, which releases the current job."""
    kind, *urls = sys.argv[1:]
    logging.getLogger("kvraft.client.job").addFilter(is_unexpected)
    signal.signal(signal.SIGTERM, lambda *_: signal.raise_signal(signal.SIGINT))
    try:
        if kind == "sync":
            work_sync(urls)
        else:
            asyncio.run(work(urls))
    except KeyboardInterrupt:
        pass


if __name__ == "__main__":
    main()
