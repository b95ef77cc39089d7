"""The writes of one attempt at a job; `job_record.py` has the keys.

A job that succeeds costs three changes: it is put, taken and deleted. One compare-and-swap takes
it. That names the worker's claim, and **counts the attempt before the work**, so a dead worker
needs no cleanup.

A claim serves the worker's next jobs too, but only once it is certain that no job names it. It is
never deleted, and expires when nobody renews it.

These writes may use the quota's reserve, because only workers make room in a full queue.
"""

import asyncio
import contextlib
import logging
import time
import uuid
from typing import Final, NamedTuple, Protocol

from kvraft.client import requests
from kvraft.client.backlog import Backlog, WorkerClaim
from kvraft.client.dispatch import hedging
from kvraft.client.errors import (
    ClientError,
    CompareFailed,
    DidNotHappen,
    KeyNotFound,
    OutcomeUnknown,
    QuotaExceeded,
    ReadFailed,
)
from kvraft.client.job_record import WORKER_LOST, JobRecord, claim_key
from kvraft.client.lock import holder_value
from kvraft.client.model import KeyNode, Result
from kvraft.client.operations import KeyOperations
from kvraft.client.refresher import (
    RELEASE_TIMEOUT_S,
    RETRY_PAUSE_S,
    KeyOwners,
    Refresher,
    boot_time,
    clock_for,
)

# A claim serves further jobs for this share of its TTL. After a restore, an old record may name it
# again, and that job waits until the claim is no longer in use.
CLAIM_REUSE_SHARE: Final = 0.1

# Applications configure one logger for all messages about jobs.
log = logging.getLogger("kvraft.client.job")


class QueueStore(KeyOperations, Protocol):
    """What a queue needs of a client or an embedded member."""

    @property
    def _key_owners(self) -> KeyOwners: ...

    @property
    def _backlogs(self) -> dict[str, Backlog]: ...

    async def _perform(self, request: requests.Request) -> Result: ...


class Policy(NamedTuple):
    """A worker's settings; see `Client.queue`."""

    ttl: int
    attempts: int
    retry_delays_s: tuple[int, ...]

    def delay_after(self, attempt: int) -> int:
        """Return the seconds from the failure of an attempt to the next; the last delay repeats."""
        return self.retry_delays_s[max(0, min(attempt, len(self.retry_delays_s)) - 1)]


class Failure(NamedTuple):
    """Why an attempt has failed."""

    error: str
    traceback: str = ""


class _ClaimRefresher(Refresher):
    has_expired = False

    def remaining_s(self) -> float:
        # A late refresh must not revive an attempt that its handler has seen as lost.
        if self.deadline_s <= self._clock():
            self.has_expired = True
        return 0.0 if self.has_expired else super().remaining_s()


async def get_claim(store: QueueStore, backlog: Backlog, job_key: str, ttl: int) -> WorkerClaim:
    """Return a claim that no job names."""
    now_s = clock_for(store, boot_time)()
    while backlog.spare_claims:
        claim = backlog.spare_claims.pop()
        is_young = now_s < claim.sent_s + CLAIM_REUSE_SHARE * ttl
        if claim.ttl == ttl and is_young and not backlog.has_seen_removal(claim.node):
            return claim
    key = claim_key(job_key, f"worker-{uuid.uuid4().hex}")
    request = requests.put(key, value=holder_value(), ttl=ttl, exist=False)
    return WorkerClaim((await store._perform(requests.using_reserve(request))).node, ttl, now_s)


class Attempt:
    """Takes one job under a claim, and stores the outcome.

    Until `start` is called, `end` returns the job as it was. After it, `end` stores `failure`, or
    deletes the job if that is None.
    """

    def __init__(
        self,
        store: QueueStore,
        backlog: Backlog,
        policy: Policy,
        claim: WorkerClaim,
        node: KeyNode,
        record: JobRecord,
    ) -> None:
        self.key = node.key
        name, worker = claim.node.key.rpartition("/")[2], claim.node.value or ""
        self.record = JobRecord(
            record.value, record.attempts + 1, worker=worker, claim=name, since=record.since
        )
        self.index = 0  # of the write that has taken the job
        self.failure: Failure | None = Failure(WORKER_LOST)
        clock = clock_for(store, boot_time)
        self.refresher = _ClaimRefresher(store, claim.node.key, claim.ttl, claim.sent_s, clock)
        self._store = store
        self._backlog = backlog
        self._policy = policy
        self._claim = claim
        self._before, self._before_index = record, node.modified_index
        self._may_hold_job = self._has_started = False

    @property
    def is_last(self) -> bool:
        return self.record.attempts >= self._policy.attempts

    async def take(self) -> None:
        """Take the job, or set it aside if it has no attempt left. A success sets `index`."""
        before = self._before
        self._may_hold_job = True
        try:
            if before.attempts < self._policy.attempts:
                request = self._swap(self.record, self._before_index)
                result = await self._store._perform(requests.using_reserve(request))
                self.index = result.node.modified_index
                return
            error = WORKER_LOST if before.claim else before.error
            aside = before._replace(failed=True, error=error, claim="", since=time.time())
            await self._replace(aside, self._before_index)
            log.error("set the job %s aside: %s", self.key, error)
        except KeyNotFound, CompareFailed:
            self._backlog.record_loss(self._claim.node.created_index << 64 | self._before_index)
        self._may_hold_job = False
        self._backlog.spare_claims.append(self._claim)

    def start(self) -> None:
        """Keep the claim alive for the work, which begins now."""
        self._has_started = True
        self.refresher.start()

    async def end(self) -> None:
        """Store the outcome; failing that, the job returns when its claim expires."""
        if not self._may_hold_job:
            return
        self._may_hold_job = False
        # Only a success is worth a long wait, because it would otherwise be repeated.
        patience_s = self.refresher.remaining_s() if self.failure is None else 0
        await self.refresher.stop()
        try:
            await self._store_until(asyncio.get_running_loop().time() + patience_s)
        except (ClientError, TimeoutError) as error:
            why = str(error) or "no response in time"
            log.warning("cannot release the job %s, so it may return: %s", self.key, why)
        finally:
            if not self._has_started:
                # If the job was never changed, no event offers it again.
                self._backlog.offer(self.key)

    async def _store_until(self, until_s: float) -> None:
        """Try in rounds, because the client may be closed meanwhile."""
        while True:
            try:
                return await self._store_with_retries()
            except TimeoutError:
                if asyncio.get_running_loop().time() >= until_s or self._store._key_owners.closed:
                    raise

    async def _store_with_retries(self) -> None:
        async with hedging(RELEASE_TIMEOUT_S, is_urgent=False):
            while True:
                with contextlib.suppress(DidNotHappen, OutcomeUnknown, ReadFailed):
                    return await self._store_outcome()
                await asyncio.sleep(RETRY_PAUSE_S)

    async def _store_outcome(self) -> None:
        """Each change of the job is conditional on this attempt, so it is harmless to repeat."""
        with contextlib.suppress(KeyNotFound, CompareFailed):
            if not self._has_started:
                node = (await self._store.get(self.key, quorum=True)).node
                if node.value != self.record.text():
                    return
                await self._replace(self._before, node.modified_index)
            elif self.failure is None:
                await self._store.compare_and_delete(self.key, prev_index=self.index)
            else:
                await self._store_failure(self.failure)
            self._backlog.spare_claims.append(self._claim)

    async def _store_failure(self, failure: Failure) -> None:
        # A job whose claim has expired is free already, and may be running elsewhere.
        is_delayed = not (self.is_last or self.refresher.has_expired)
        delay_s = self._policy.delay_after(self.record.attempts) if is_delayed else 0
        if delay_s:
            delay = requests.put(claim_key(self.key), ttl=delay_s)
            await self._store._perform(requests.using_reserve(delay))
        after = self.record._replace(
            failed=self.is_last,
            error=failure.error,
            claim="",
            traceback=failure.traceback,
            since=time.time() + delay_s,
        )
        await self._replace(after, self.index)

    async def _replace(self, record: JobRecord, index: int) -> None:
        try:
            await self._store._perform(self._swap(record, index))
        except QuotaExceeded:
            # The errors of many jobs would use up the reserve, and nothing would free it.
            bare = JobRecord(record.value, record.attempts, record.failed)
            await self._store._perform(requests.using_reserve(self._swap(bare, index)))

    def _swap(self, record: JobRecord, index: int) -> requests.Request:
        return requests.compare_and_swap(self.key, record.text(), prev_index=index)
