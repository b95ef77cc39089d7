"""Leaves a queue with a job in each state, and prints the jobs' keys by their states.

Run as a script, with the client library of a release, and a member's client URL and root's password
as arguments. It exits as a worker that is killed during two jobs.
"""

import json
import os
import sys
from contextlib import ExitStack
from typing import Final

import kvraft

QUEUE: Final = "/shop/emails"
ERROR: Final = "no such mailbox"
LONG_TTL_S: Final = 2_000_000_000
SHORT_TTL_S: Final = 5  # outlasts the member's stop, so that the claim is stored


def value_of(state: str) -> dict[str, str]:
    return {"to": "zoë@example.com", "state": state}


def leave_jobs(client: kvraft.SyncClient, running: ExitStack) -> dict[str, str]:
    keys = {}
    once = client.queue(QUEUE, attempts=1)
    keys["failed"] = once.put(value_of("failed"))
    with once.take():
        raise LookupError(ERROR)
    for state, ttl in (("running", LONG_TTL_S), ("abandoned", SHORT_TTL_S)):
        queue = client.queue(QUEUE, ttl=ttl)
        keys[state] = queue.put(value_of(state))
        assert running.enter_context(queue.take()).key == keys[state]
    for state in ("first waiting", "second waiting"):
        keys[state] = once.put(value_of(state))
    return keys


if __name__ == "__main__":
    url, password = sys.argv[1:]
    with kvraft.SyncClient(url, username="root", password=password) as root, ExitStack() as stack:
        print(json.dumps(leave_jobs(root, stack)), flush=True)
        os._exit(0)
