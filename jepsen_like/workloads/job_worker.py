"""A program that works on a queue, and prints the beginning and the outcome of each run.

    python -m jepsen_like.workloads.job_worker async|sync URL...

Lines are `WORD JOB ATTEMPT SECONDS`, with the time on the system-wide clock.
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
RETRY_DELAYS_S: Final = (1, 2)
BEGAN: Final = "began"
WORK_S: Final = 0.5  # the longest handler


class HandlerFailed(Exception):
    """The failure of a job that always fails."""


def is_unexpected(record: logging.LogRecord) -> bool:
    """A traceback in a log fails the stage, so the expected ones are dropped."""
    return not (record.exc_info and record.exc_info[0] is HandlerFailed)


def report(word: str, job: str, attempt: int) -> None:
    print(word, job, attempt, time.monotonic(), flush=True)


def end(job: str, attempt: int) -> None:
    """Every tenth job always fails."""
    report(RAISED if job.endswith("0") else DONE, job, attempt)
    if job.endswith("0"):
        raise HandlerFailed


async def work(urls: list[str]) -> None:
    async with Client(urls) as client:
        queue = client.queue(QUEUE, ttl=TTL_S, attempts=ATTEMPTS, retry_delay_s=RETRY_DELAYS_S)
        while True:
            async with queue.take() as job:
                report(BEGAN, job.value, job.attempt)
                await asyncio.sleep(random.uniform(0, WORK_S))
                end(job.value, job.attempt)


def work_sync(urls: list[str]) -> None:
    with SyncClient(urls) as client:
        queue = client.queue(QUEUE, ttl=TTL_S, attempts=ATTEMPTS, retry_delay_s=RETRY_DELAYS_S)
        while True:
            with queue.take() as job:
                report(BEGAN, job.value, job.attempt)
                time.sleep(random.uniform(0, WORK_S))
                if job.held:
                    end(job.value, job.attempt)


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
