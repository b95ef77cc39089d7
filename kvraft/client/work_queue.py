"""A work queue with at-least-once delivery: what producers and operators call.

`job_record.py` has its keys, `job.py` a worker's block, and `attempt.py` a worker's writes.
"""

import asyncio
import contextlib
import time
import uuid
from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime
from functools import partial
from typing import Any, Final

from kvraft.client import requests
from kvraft.client.attempt import Policy, QueueStore
from kvraft.client.backlog import Backlog
from kvraft.client.errors import (
    ClientError,
    CompareFailed,
    DidNotHappen,
    EtcdError,
    KeyNotFound,
    OutcomeUnknown,
)
from kvraft.client.held_lock import OutageWarnings
from kvraft.client.job import Job, Taker
from kvraft.client.job_record import (
    JOBS,
    MAX_JOB_BYTES,
    WORKER_LOST,
    JobRecord,
    check_directories,
    claim_in_force,
    claim_key,
)
from kvraft.client.model import KeyNode
from kvraft.client.refresher import check_ttl
from kvraft.client.tree import parent_of
from kvraft.client.value_codec import Codec

# With the default delay, a job outlasts a restart of the service that it calls.
DEFAULT_ATTEMPTS: Final = 5
# Reading a queue lets other tasks run after this many jobs, which take about 5 ms.
JOBS_PER_TURN: Final = 1000
NOT_A_JOB: Final = "this key was not written by `put`, or by a newer release"
ERROR_NOT_STORED: Final = "the quota was full, so only the worker's log has the error"


@dataclass(frozen=True)
class QueueStats:
    """The jobs of a queue at one moment; returned by `Queue.stats`.

    Attributes:
        waiting: The jobs that a worker can take now.
        running: The jobs that a worker holds. A dead worker's job counts until its claim expires.
        delayed: The jobs that wait for the delay of `put`, or for their retry.
        failed: The jobs that were set aside.
        oldest_waiting_s: The longest time for which a waiting job has been due; None if no waiting
            job has a time. It compares this machine's clock with that of the job's writer.
    """

    waiting: int
    running: int
    delayed: int
    failed: int
    oldest_waiting_s: float | None


@dataclass(frozen=True)
class FailedJob[V = Any]:
    """A job that was set aside.

    Attributes:
        key: The job's key. Pass it to `Queue.requeue` or `Queue.discard`.
        attempts: How often the job was taken.
        error: The exception of the last attempt, or the loss of its worker.
        text: The job's value, not decoded.
        failed_at: When it was set aside, by the worker's clock; None if that was not stored.
        traceback: The last 2,000 characters of the exception's traceback; may be empty.
    """

    key: str
    attempts: int
    error: str
    text: str
    failed_at: datetime | None
    traceback: str = field(repr=False)
    _codec: Codec[V] = field(repr=False, compare=False)

    @property
    def value(self) -> V:
        """What was put. Raises the codec's error."""
        return self._codec.decode(self.text)


class Queue[V = Any]:
    """A work queue; created by `client.queue(name)`.

        emails = client.queue("emails")
        await emails.put({"to": "ann@example.com"})
        while True:
            async with emails.take() as job:
                await send(job.value)

    A job runs at least once, so it must be harmless to repeat. Any number of tasks may share one
    queue.
    """

    def __init__(
        self,
        store: QueueStore,
        name: str,
        codec: Codec[V],
        ttl: int,
        attempts: int | None,
        retry_delay_s: int | Sequence[int],
    ) -> None:
        self.directory = requests.stored_key(name)
        if self.directory == "/":
            raise ValueError(f"a queue's name must not be empty or only slashes: {name!r}")
        delays_s = tuple(retry_delay_s) if isinstance(retry_delay_s, Sequence) else (retry_delay_s,)
        if not delays_s:
            raise ValueError("retry_delay_s must have at least one delay")
        for delay_s in delays_s:
            check_ttl(delay_s, "retry_delay_s", lowest=0)
        if attempts is None:
            attempts = max(DEFAULT_ATTEMPTS, len(delays_s) + 1)
        if not isinstance(attempts, int) or attempts < 1:
            raise ValueError(f"attempts must be a whole number, at least 1, not {attempts!r}")
        self._policy = Policy(check_ttl(ttl), attempts, delays_s)
        self._store = store
        self._codec = codec
        self._jobs = self.directory + JOBS
        self._warnings = OutageWarnings()

    def __repr__(self) -> str:
        return f"<Queue {self.directory}>"

    def _get_backlog(self) -> Backlog:
        """Only workers have a copy of the queue, and those of one client share it."""
        backlogs = self._store._backlogs
        if self.directory not in backlogs:
            forget = partial(backlogs.pop, self.directory, None)
            backlogs[self.directory] = Backlog(self._store, self.directory, forget)
        return backlogs[self.directory]

    async def put(self, value: V, *, delay_s: int = 0) -> str:
        """Add a job, and return its key.

        Args:
            value: What the worker gets as `job.value`.
            delay_s: The whole seconds until a worker can take the job, by the cluster's clock.

        Raises:
            DidNotHappen: The job was not added.
            OutcomeUnknown: The job may have been added. Putting it again can run it twice.
            ValueError: The job is larger than 1 MiB.
        """
        check_ttl(delay_s, "delay_s", lowest=0)
        text = JobRecord(self._codec._to_text(value), since=time.time() + delay_s).text()
        if len(text) > MAX_JOB_BYTES:
            raise ValueError(f"a job must have at most {MAX_JOB_BYTES} bytes, not {len(text)}")
        # A store that has lost data repeats in-order names, so a worker could mistake the job.
        key = f"{self._jobs}/{uuid.uuid4().hex}"
        if not delay_s:
            return (await self._store.create(key, text)).key
        try:
            await self._store.create(claim_key(key), "", ttl=delay_s)
        except OutcomeUnknown as error:
            raise DidNotHappen(f"the job was not added: {error}") from error
        try:
            return (await self._store.create(key, text)).key
        except DidNotHappen, EtcdError:
            # A long delay would use up quota until it expires.
            with contextlib.suppress(ClientError):
                await self._store.delete(claim_key(key))
            raise

    def take(self, *, timeout_s: float | None = None) -> Job[V]:
        """Return a context manager that waits for the oldest free job, also through outages.

        Args:
            timeout_s: Entering the block raises TimeoutError if no job was free within this time.
                With 0, it does so if no job is free now. None waits indefinitely.
        """
        taker = Taker(self._store, self.directory, self._get_backlog, self._policy, timeout_s)
        return Job(taker, self._codec, self._warnings)

    async def stats(self) -> QueueStats:
        """Count the jobs in each state. This reads the whole queue."""
        running = delayed = failed = 0
        due_times = []
        for _, record, claim in await self._read():
            if record.failed:
                failed += 1
            elif claim is None:
                due_times.append(record.since)
            elif record.claim or (record.error == WORKER_LOST and not record.since):
                # The second kind is held by a worker that knows only format 1.
                running += 1
            else:
                delayed += 1
        oldest = min(filter(None, due_times), default=None)
        age_s = None if oldest is None else max(0.0, time.time() - oldest)
        return QueueStats(len(due_times), running, delayed, failed, age_s)

    async def failed(self) -> list[FailedJob[V]]:
        """Return the jobs that were set aside, oldest first. This reads the whole queue."""
        jobs = [(node, record) for node, record, _ in await self._read() if record.failed]
        return [
            FailedJob(
                node.key,
                record.attempts,
                record.error or ERROR_NOT_STORED,
                record.value,
                datetime.fromtimestamp(record.since, UTC) if record.since else None,
                record.traceback,
                self._codec,
            )
            for node, record in sorted(jobs, key=lambda job: job[0].created_index)
        ]

    async def requeue(self, key: str) -> None:
        """Give a failed job new attempts. Raises KeyError if `key` is no failed job."""
        with contextlib.suppress(KeyNotFound, CompareFailed):
            node = await self._failed_node(key)
            if (record := JobRecord.parse(node.value)) is not None:
                text = JobRecord(record.value, since=time.time()).text()
                swap = requests.compare_and_swap(key, text, prev_index=node.modified_index)
                # Failed jobs may be what fills the quota.
                await self._store._perform(requests.using_reserve(swap))
                return
        raise KeyError(key)

    async def discard(self, key: str) -> None:
        """Delete a failed job. Raises KeyError if `key` is no failed job."""
        try:
            node = await self._failed_node(key)
            await self._store.compare_and_delete(key, prev_index=node.modified_index)
        except KeyNotFound, CompareFailed:
            raise KeyError(key) from None

    async def _failed_node(self, key: str) -> KeyNode:
        if self._is_job_key(key):
            node = (await self._store.get(key, quorum=True)).node
            if not node.dir and _record_of(node).failed:
                return node
        raise KeyError(key)

    def _is_job_key(self, key: str) -> bool:
        return key.startswith("/") and parent_of(key) == self._jobs

    async def _read(self) -> list[tuple[KeyNode, JobRecord, str | None]]:
        """Return each job, with the claim that keeps it from being free."""
        try:
            # The slash lets the permission `DIRECTORY/*` cover the read.
            result = await self._store.get(f"{self.directory}/", recursive=True, quorum=True)
        except KeyNotFound:
            return []
        files = {node.key: node for node in result.node.walk() if not node.dir}
        check_directories(self.directory, files, result.etcd_index)
        jobs = []
        for node in files.values():
            if self._is_job_key(node.key):
                record = _record_of(node)
                jobs.append((node, record, claim_in_force(node.key, record, files)))
                if len(jobs) % JOBS_PER_TURN == 0:
                    await asyncio.sleep(0)
        return jobs


def _record_of(node: KeyNode) -> JobRecord:
    return JobRecord.parse(node.value) or JobRecord(node.value or "", 0, True, NOT_A_JOB)
