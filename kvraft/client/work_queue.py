"""A work queue with at-least-once delivery. `backlog.py` has its keys, and `job.py` its rules."""

import uuid
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final

from kvraft.client.backlog import JOBS, Backlog, JobRecord
from kvraft.client.errors import KeyNotFound
from kvraft.client.job import Job
from kvraft.client.operations import rewrite
from kvraft.client.refresher import check_ttl
from kvraft.client.requests import stored_key
from kvraft.client.value_codec import Codec
lazy from kvraft.client.key_methods import KeyMethods

# A worker rewrites a job with its error. With this limit, that always fits into a request.
MAX_JOB_BYTES: Final = 1 << 20
NOT_A_JOB: Final = "this key was not written by `put`, or by a newer release"


@dataclass(frozen=True)
class FailedJob[V = Any]:
    """A job that was set aside.

    Attributes:
        key: The job's key. Pass it to `Queue.requeue`, or to `Client.delete` to discard the job.
        attempts: How often the job was taken.
        error: The exception of the last attempt, or the loss of its worker.
        text: The job's value, not decoded.
    """

    key: str
    attempts: int
    error: str
    text: str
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
        operations: KeyMethods,
        name: str,
        codec: Codec[V],
        ttl: int,
        attempts: int,
        retry_delay_s: int,
    ) -> None:
        self.directory = stored_key(name)
        if self.directory == "/":
            raise ValueError(f"a queue's name must not be empty or only slashes: {name!r}")
        if not isinstance(attempts, int) or attempts < 1:
            raise ValueError(f"attempts must be a whole number, at least 1, not {attempts!r}")
        self.ttl = check_ttl(ttl)
        self.attempts = attempts
        self.retry_delay_s = check_ttl(retry_delay_s, "retry_delay_s", lowest=0)
        self._operations = operations
        self._key_owners = operations._key_owners
        self._codec = codec
        self._jobs = self.directory + JOBS

    def __repr__(self) -> str:
        return f"<Queue {self.directory}>"

    @property
    def _backlog(self) -> Backlog:
        """Only workers have a copy of the queue, and those of one client share it."""
        backlogs = self._operations._backlogs
        forget = partial(backlogs.pop, self.directory, None)
        return backlogs.get(self.directory) or backlogs.setdefault(
            self.directory, Backlog(self._operations, self.directory, forget)
        )

    async def put(self, value: V) -> str:
        """Add a job, and return its key.

        Raises:
            DidNotHappen: The job was not added.
            OutcomeUnknown: The job may have been added. Putting it again can run it twice.
            ValueError: The job is larger than 1 MiB.
        """
        text = JobRecord(self._codec._to_text(value)).text()
        if len(text) > MAX_JOB_BYTES:
            raise ValueError(f"a job must have at most {MAX_JOB_BYTES} bytes, not {len(text)}")
        # A store that has lost data repeats in-order names, so a worker could mistake the job.
        return (await self._operations.create(f"{self._jobs}/{uuid.uuid4().hex}", text)).key

    def take(self, *, timeout_s: float | None = None) -> Job[V]:
        """Return a context manager that waits for the oldest free job, also through outages.

        Args:
            timeout_s: Entering the block raises TimeoutError after this time. With 0, it does so
                if no job is free now. None waits indefinitely.
        """
        return Job(self, timeout_s)

    async def failed(self) -> list[FailedJob[V]]:
        """Return the jobs that were set aside, oldest first. This reads the whole queue."""
        try:
            nodes = (await self._operations.get(self._jobs, quorum=True)).node.nodes
        except KeyNotFound:
            return []
        found = []
        for node in sorted(nodes, key=lambda node: node.created_index):
            record = JobRecord.parse(node.value) or JobRecord(node.value or "", 0, True, NOT_A_JOB)
            if record.failed:
                job = FailedJob(node.key, record.attempts, record.error, record.value, self._codec)
                found.append(job)
        return found

    async def requeue(self, key: str) -> None:
        """Give a failed job new attempts. Raises KeyError if `key` is no failed job."""

        def reset(text: str | None) -> str | None:
            record = JobRecord.parse(text)
            return JobRecord(record.value).text() if record and record.failed else None

        if not key.startswith(f"{self._jobs}/") or not await rewrite(self._operations, key, reset):
            raise KeyError(key)
