"""A producer or worker of a queue, which runs with the client library of any release.

    queue_worker.py URL put JOB...
    queue_worker.py URL work         fails in a job once for each `!` in it
    queue_worker.py URL hold TTL     takes one job, and never finishes it
    queue_worker.py URL failed       prints the error of each failed job by its key

Workers print their runs as `jepsen_like/workloads/job_worker.py` does.
"""

import json
import signal
import sys
import time
from typing import Any, Final

import kvraft

QUEUE: Final = "/mixed"
# No job is lost because the machine is busy.
TTL_S: Final = 600
ATTEMPTS: Final = 3
RETRY_DELAY_S: Final = 1


def report(word: str, job: Any) -> None:
    print(word, job.value, job.attempt, time.monotonic(), flush=True)


def main(client: kvraft.SyncClient, action: str, *arguments: str) -> None:
    ttl = int(arguments[0]) if action == "hold" else TTL_S
    queue = client.queue(QUEUE, ttl=ttl, attempts=ATTEMPTS, retry_delay_s=RETRY_DELAY_S)
    if action == "put":
        for value in arguments:
            queue.put(value)
    elif action == "failed":
        print(json.dumps({job.key: job.error for job in queue.failed()}))
    while action in ("work", "hold"):
        with queue.take() as job:
            report("began", job)
            while action == "hold":
                time.sleep(0.1)
            if job.attempt <= job.value.count("!"):
                report("raised", job)
                raise LookupError("the handler fails")
            report("done", job)


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    with kvraft.SyncClient(sys.argv[1]) as connected:
        main(connected, *sys.argv[2:])
