"""A client's copy of a work queue, which proposes jobs to its workers. The store decides.

A watch keeps the copy current, and the workers get the oldest free job. But all clients want that
job, and each pays for the events of all others. So a client that keeps losing races in a long queue
**closes its watch**, and works through its copy. After each further loss it skips some jobs, which
the winner is about to take. The clients thus spread over the first stretch of the queue.

Such a client reads the queue again after a few seconds, or when its copy is used up. That finds
retries, the jobs of dead workers, and skipped jobs that nobody has taken.
"""

import asyncio
import contextlib
import heapq
import random
from collections.abc import Callable
from typing import Final, NamedTuple

from kvraft.client.errors import KeyNotFound
from kvraft.client.job_record import JOBS, JobRecord, check_directories, claim_in_force
from kvraft.client.model import KeyNode, Resync, WatchEvent
from kvraft.client.operations import KeyOperations
from kvraft.client.tree import Tree, parent_of
from kvraft.client.watcher import resync_on_reconnect

# A client forgets one lost race in this time. So it skips just enough to lose about that often.
LOSS_MEMORY_S: Final = 2.0
# With n recent losses, a client skips up to this to the power of n jobs.
SKIP_BASE: Final = 4
# This many losses allow a skip of 1,024 jobs, which is about a second of the whole queue's work.
MAX_LOSSES: Final = 5
# A client closes its watch beyond this many recent losses, so a chance collision keeps the order.
CROWDED_LOSSES: Final = 2
# With fewer free jobs, the clients have no room to spread, and would soon read the queue again.
LONG_QUEUE: Final = 50
# The events of one job cost about as much as reading this many keys.
KEYS_PER_JOB: Final = 10
# The longest time without a watch, which bounds how late a retry starts.
UNWATCHED_S: Final = 8.0
# Beyond this many keys, that time grows with the queue, so that reading it costs no more per job.
UNWATCHED_KEYS: Final = 10_000


class WorkerClaim(NamedTuple):
    """A claim as it was created, with the time just before that request was sent."""

    node: KeyNode
    ttl: int
    sent_s: float


class Backlog:
    """The free jobs of one queue, for all workers of one client.

    Its watch ends with that client, or when a change leaves the queue empty and no worker waits.
    `on_unused` is then called.
    """

    def __init__(
        self, operations: KeyOperations, directory: str, on_unused: Callable[[], object]
    ) -> None:
        self.jobs = directory + JOBS
        self.spare_claims: list[WorkerClaim] = []  # no job names these
        self._on_unused = on_unused
        self._waiters = 0
        self._operations = operations
        self._tree = Tree(directory)
        # These jobs may be free. Their records are parsed only when their turn comes.
        self._offered: set[str] = set()
        # A heap of created indices and keys. An item counts only while its key is in `_offered`.
        self._order: list[tuple[int, str]] = []
        self._waiting_for: dict[str, set[str]] = {}  # the jobs that each claim keeps from running
        self._changed = asyncio.Event()
        # Idle workers take turns, so that a new job wakes only one of them.
        self._turn = asyncio.Lock()
        self._watch_task: asyncio.Task[None] | None = None
        self._losses_end_s = 0.0  # when all losses are forgotten
        self._unwatched_s = 0.0  # how long to do without the watch; 0 to keep it
        self._watching: asyncio.Timeout | None = None  # ends the watch when it expires
        self._used_up = asyncio.Event()

    async def pop(self, *, wait: bool) -> tuple[KeyNode, JobRecord] | None:
        """Hand out the oldest free job. It is offered again when it changes.

        Without `wait`, None means that a linearizable read has shown no free job.
        """
        if self._watch_task is None or self._watch_task.done():
            self._watch_task = asyncio.create_task(self._follow(), name=f"copy {self.jobs}")
            self._watch_task.add_done_callback(self._on_watch_end)
        watch_task = self._watch_task
        if not wait:
            return self._pop_oldest() or await self._reload_and_pop()
        self._waiters += 1
        try:
            async with self._turn:
                while (oldest := self._pop_oldest()) is None:
                    if watch_task.done():
                        raise watch_task.exception() or RuntimeError("the client was closed")
                    self._changed.clear()
                    await self._changed.wait()
                return oldest
        finally:
            self._waiters -= 1

    def offer(self, key: str) -> None:
        """Make a job a candidate, or stop that if the copy no longer has it."""
        if (node := self._tree.files.get(key)) is None:
            self._offered.discard(key)
        elif key not in self._offered:
            self._offered.add(key)
            heapq.heappush(self._order, (node.created_index, key))
            self._changed.set()
        while self._order and self._order[0][1] not in self._offered:
            heapq.heappop(self._order)

    def has_seen_removal(self, node: KeyNode) -> bool:
        """Whether the copy shows that this key no longer exists."""
        return node.modified_index <= self._tree.index and node.key not in self._tree.files

    def record_loss(self, seed: int) -> None:
        """Get out of the way of a race's winner. `seed` differs between the losers."""
        now_s, rng = asyncio.get_running_loop().time(), random.Random(seed)
        losses = min(max(0.0, self._losses_end_s - now_s) / LOSS_MEMORY_S + 1, MAX_LOSSES)
        self._losses_end_s = now_s + losses * LOSS_MEMORY_S
        offered, keys = len(self._offered), len(self._tree.files)
        if self._unwatched_s:
            kept = offered - rng.randint(0, min(int(SKIP_BASE**losses), offered))
            while len(self._offered) > kept:
                self._offered.discard(heapq.heappop(self._order)[1])
        elif (
            self._watching is not None
            and not self._watching.expired()
            and losses > CROWDED_LOSSES
            and offered > LONG_QUEUE + keys / KEYS_PER_JOB
        ):
            # Clients that read the queue together would all start at the same job.
            self._unwatched_s = rng.uniform(0.5, 1) * UNWATCHED_S * max(1, keys / UNWATCHED_KEYS)
            self._used_up.clear()
            # A watch that has fallen behind would otherwise read a long queue again and again.
            self._watching.reschedule(0)

    def _pop_oldest(self) -> tuple[KeyNode, JobRecord] | None:
        while self._order:
            if (key := heapq.heappop(self._order)[1]) not in self._offered:
                continue
            self._offered.remove(key)
            node = self._tree.files[key]
            if (record := JobRecord.parse(node.value)) and not record.failed:
                if (claim := claim_in_force(key, record, self._tree.files)) is None:
                    return node, record
                self._waiting_for.setdefault(claim, set()).add(key)
        self._used_up.set()
        return None

    async def _reload_and_pop(self) -> tuple[KeyNode, JobRecord] | None:
        try:
            result = await self._operations.get(f"{self._tree.root}/", recursive=True, quorum=True)
        except KeyNotFound:
            return None
        if result.etcd_index > self._tree.index:
            self._apply(Resync(result.node, result.etcd_index, "no job was free"))
        else:
            self._offer_all()
        return self._pop_oldest()

    async def _follow(self) -> None:
        while await self._watch_until_crowded():
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self._used_up.wait(), self._unwatched_s)

    async def _watch_until_crowded(self) -> bool:
        """Return False if the copy is no longer needed."""
        try:
            async with asyncio.timeout(None) as self._watching:
                await self._watch_until_unused()
        except TimeoutError:
            return True
        finally:
            self._watching = None
        return False

    async def _watch_until_unused(self) -> None:
        # The slash lets the permission `DIRECTORY/*` cover the watch.
        watch = self._operations.watch(f"{self._tree.root}/", recursive=True, initial=True)
        async with resync_on_reconnect(watch):
            async for change in watch:
                if isinstance(change, Resync):
                    # Short skips keep this client near the oldest jobs.
                    self._unwatched_s = self._losses_end_s = 0
                # A reload may have overtaken the watch.
                if isinstance(change, Resync) or change.index > self._tree.index:
                    self._apply(change)
                if not self._tree.files and not self._waiters:
                    self._watch_task = None
                    self._on_unused()
                    return

    def _on_watch_end(self, task: asyncio.Task[None]) -> None:
        self._changed.set()
        if not task.cancelled():
            task.exception()  # `pop` raises it, so asyncio need not log it

    def _apply(self, change: WatchEvent | Resync) -> None:
        keys = self._tree.take(change)
        if isinstance(change, Resync):
            self._offer_all()
        else:
            for key in keys:
                if parent_of(key) == self.jobs:
                    self.offer(key)
                for job in self._waiting_for.pop(key, ()):
                    self.offer(job)
        check_directories(self._tree.root, self._tree.files, change.index)

    def _offer_all(self) -> None:
        nodes = self._tree.files.values()
        self._order = [(n.created_index, n.key) for n in nodes if parent_of(n.key) == self.jobs]
        heapq.heapify(self._order)
        self._offered = {key for _, key in self._order}
        self._waiting_for.clear()
        self._changed.set()
