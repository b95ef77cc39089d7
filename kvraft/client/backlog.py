"""A client's copy of a work queue, which tells its workers the oldest free job.

    DIRECTORY/jobs/ID       a `JobRecord`; the order is that of creation
    DIRECTORY/claims/ID     has a TTL; the job is free while this key is missing

A watch keeps the copy current, so the cost of a job does not depend on the length of the queue. The
copy only proposes jobs: the store decides who gets one.
"""

import asyncio
import heapq
import json
from collections.abc import Callable
from typing import Final, NamedTuple

from kvraft.client.errors import KeyNotFound, NotADirectory
from kvraft.client.model import KeyNode, Resync, WatchEvent
from kvraft.client.operations import KeyOperations
from kvraft.client.tree import Tree, parent_of
from kvraft.client.watcher import resync_on_reconnect

FORMAT: Final = 1
JOBS: Final = "/jobs"


class JobRecord(NamedTuple):
    """The value of a job's key. `worker` identifies the latest attempt."""

    value: str
    attempts: int = 0
    failed: bool = False
    error: str = ""
    worker: str = ""

    def text(self) -> str:
        return json.dumps({"kvraft_job": FORMAT, **self._asdict()})

    @classmethod
    def parse(cls, text: str | None) -> JobRecord | None:
        """Return the record; None if the text is anything else."""
        try:
            document = json.loads(text or "")
        except ValueError, RecursionError:
            return None
        match document:
            case {
                "kvraft_job": version,
                "value": str(value),
                "attempts": int(attempts),
                "failed": bool(failed),
                "error": str(error),
                "worker": str(worker),
            } if version == FORMAT:
                return cls(value, attempts, failed, error, worker)
        return None


class Backlog:
    """The free jobs of one queue, for all workers of one client.

    Its watch ends with that client, or when a change leaves the queue empty and no worker waits.
    `on_unused` is then called.
    """

    def __init__(
        self, operations: KeyOperations, directory: str, on_unused: Callable[[], object]
    ) -> None:
        self._on_unused = on_unused
        self._waiters = 0
        self.jobs = directory + JOBS
        self._claims = f"{directory}/claims"
        self._operations = operations
        self._tree = Tree(directory)
        self._free: dict[str, KeyNode] = {}
        # A heap of created indices and keys. An item counts only while its key is in `_free`.
        self._order: list[tuple[int, str]] = []
        self._changed = asyncio.Event()
        # Idle workers take turns, so that a new job wakes only one of them.
        self._turn = asyncio.Lock()
        self._watch_task: asyncio.Task[None] | None = None

    def claim_of(self, key: str) -> str:
        """Return the key of a job's claim."""
        return self._claims + key.removeprefix(self.jobs)

    async def pop(self, *, wait: bool) -> tuple[KeyNode, JobRecord] | None:
        """Hand out the oldest free job. It is offered again when it or its claim changes.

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
        """Record whether a job is free, according to the copy."""
        node = self._tree.files.get(key)
        if node is None or self.claim_of(key) in self._tree.files:
            self._free.pop(key, None)
        else:
            self._free[key] = node
            heapq.heappush(self._order, (node.created_index, key))
            self._changed.set()
        while self._order and self._order[0][1] not in self._free:
            heapq.heappop(self._order)

    def _pop_oldest(self) -> tuple[KeyNode, JobRecord] | None:
        while self._order:
            node = self._free.pop(heapq.heappop(self._order)[1], None)
            if node and (record := JobRecord.parse(node.value)) and not record.failed:
                return node, record
        return None

    async def _reload_and_pop(self) -> tuple[KeyNode, JobRecord] | None:
        try:
            result = await self._operations.get(f"{self._tree.root}/", recursive=True, quorum=True)
        except KeyNotFound:
            return None
        if result.etcd_index > self._tree.index:
            self._apply(Resync(result.node, result.etcd_index, "no job was free"))
        return self._pop_oldest()

    async def _follow(self) -> None:
        # The slash lets the permission `DIRECTORY/*` cover the watch.
        watch = self._operations.watch(f"{self._tree.root}/", recursive=True, initial=True)
        async with resync_on_reconnect(watch):
            async for change in watch:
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
        for directory in (self._tree.root, self.jobs):
            if directory in self._tree.files:
                raise NotADirectory(104, "Not a directory", directory, change.index)
        if isinstance(change, Resync):
            # A claim may have come and gone unseen, so every job is offered again.
            self._free.clear()
            self._order.clear()
            keys = list(self._tree.files)
        for key in keys:
            if (parent := parent_of(key)) in (self.jobs, self._claims):
                self.offer(self.jobs + key.removeprefix(parent))
