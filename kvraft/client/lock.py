"""A distributed lock, held for as long as the client keeps a key alive.

**A lock with a TTL does not guarantee mutual exclusion.** A process can be paused at any point for
any time: by the scheduler, a garbage collection, a suspended machine. When it resumes, its key may
have expired and another client may hold the lock. A request that it sends then, or that the network
delivers late, still takes effect; no check before the request prevents that. The lock guarantees
only that two clients never consider themselves the holder at the same time, provided that clocks
run at about the same speed. Where a late request would do harm, send `fencing_index` with every
request, and let the resource reject a smaller one than the greatest it has seen. For writes to the
same cluster, use `compare_and_swap` instead of a lock.

A partitioned holder does not learn at once that it has lost the lock. It stops being *certain* at
most one TTL after it sent its last successful refresh, before the servers admit another client.

Locks are granted in the order of the requests. Names, order and keys are those of python-etcd's
lock (`/_locks/NAME/<index>`), so the two exclude each other. The last client to leave removes the
directories of NAME. An administrator frees a lock by deleting the first key; the holder notices at
its next refresh, within a third of the TTL.
"""

import os
import socket
import time
import uuid

from kvraft.client.held_lock import MutexBase
from kvraft.client.lock_queue import QueueEntry
from kvraft.client.operations import KeyOperations
from kvraft.client.refresher import Clock, boot_time

LOCKS = "/_locks"


class Lock(MutexBase):
    """A lock; created by `client.lock(name, ttl=30)`.

        async with client.lock("migration", ttl=10) as lock:
            await storage.write(data, fence=lock.fencing_index)

    A paused holder may resume, and write, after another client has acquired the lock. Where that
    would do harm, send `fencing_index` along, and let the resource reject smaller ones than it has
    seen.

    The block is interrupted when the lock is lost, and `LockLost` is raised; `held`, `check()` and
    `lost` show the state. If a process dies, its lock is free after `ttl` seconds. Not reentrant,
    but reusable after a release. Tasks and threads that share one take turns.
    """

    _noun = "lock"

    def __init__(
        self,
        operations: KeyOperations,
        name: str,
        *,
        ttl: int = 30,
        directory: str = LOCKS,
        clock: Clock = boot_time,
    ) -> None:
        entry = QueueEntry(operations, directory, name, holder_value, ttl, clock)
        super().__init__(operations, entry, entry.directory)


def holder_value() -> str:
    """Return a unique value for a lock's key, which shows an operator the holder's process."""
    started = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
    return f"host={socket.gethostname()} pid={os.getpid()} started={started} id={uuid.uuid4().hex}"
