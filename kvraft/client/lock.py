"""A lock that one client of the cluster holds at a time, for as long as it keeps a key alive.

**What a lock with a TTL does not promise.** A process can be stopped for any time at any
instruction: by the scheduler, a garbage collection, a suspended machine. When it goes on, its key
may have expired and another one may hold the lock; and a request that it sends then, or that the
network delivers only then, still has its effect. No check before the request changes that. The
lock keeps two holders from believing in it at the same time, as long as clocks run at about the
same speed. It does not keep the late end of one holder's work out of the next one's. Where
that would do harm, let the resource decide: send `fencing_index` along with every request, and
let it refuse those with a smaller one than the greatest it has seen. For writes to the same
cluster, conditions (`compare_and_swap`) do it without a lock.

Nor does a holder that is cut off learn at once that another one has the lock. It learns that it
cannot be *certain* any more, at the latest one TTL after it sent the last refresh that succeeded.
That is before the servers let another client in.

Locks are given in the order in which they were asked for. Names, order and keys are those of the
lock of python-etcd (`/_locks/NAME/<index>`), and either waits for the other. The directory stays.
An administrator frees a lock by deleting the key in front; its holder notices at its next
refresh, a third of the TTL later at most.
"""

from __future__ import annotations

import os
import socket
import time
import uuid

from kvraft.client.held_lock import Exclusive
from kvraft.client.lock_queue import QueueEntry, queue_directory
from kvraft.client.operations import KeyOperations
from kvraft.client.refresher import Clock, boot_time

LOCKS = "/_locks"


class Lock(Exclusive):
    """A lock; made by `client.lock(name, ttl=30)`.

        async with client.lock("migration", ttl=10) as lock:
            await storage.write(data, fence=lock.fencing_index)

    A holder that stood still may go on, and write, after the next one has got the lock. Where that
    would do harm, send `fencing_index` along, and let the resource refuse smaller ones than it has
    seen.

    The block is interrupted when the lock is lost, and `LockLost` is raised; `held`, `check()` and
    `lost` tell at any time. If a process dies, its lock is free after `ttl` seconds. Not
    reentrant; may be used again after it was released. Tasks and threads that share one take turns.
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
        path = queue_directory(directory, name)
        super().__init__(QueueEntry(operations, path, _holder, ttl, clock), path)


def _holder() -> str:
    """The value of a lock's key: unique, and it shows an operator where to find the process."""
    started = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
    return f"host={socket.gethostname()} pid={os.getpid()} started={started} id={uuid.uuid4().hex}"
