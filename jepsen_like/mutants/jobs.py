"""Mutants of the client's work queue."""

import asyncio
import contextlib
from dataclasses import replace
from typing import Any, Final

from jepsen_like.mutants.mutant import Function, LayerRuns, define, replaces, wraps
from kvraft.client import backlog
from kvraft.client.attempt import Attempt, Policy
from kvraft.client.backlog import Backlog
from kvraft.client.errors import KeyNotFound, OutcomeUnknown
from kvraft.client.job import Job
from kvraft.client.job_record import JobRecord, claim_key
from kvraft.client.work_queue import Queue, QueueStats


@wraps(Job, "_report")
def _lost_job_counts_as_done(original: Function, job: Job[Any], error: Any, *rest: Any) -> None:
    original(job, error, *rest)
    if error is None:
        job._taken.failure = None


@wraps(Attempt, "take")
async def _deleted_before_the_work(original: Function, attempt: Attempt) -> None:
    await original(attempt)
    if attempt.index:
        await attempt._store.delete(attempt.key)


@wraps(Attempt, "start")
def _claim_not_refreshed(original: Function, attempt: Attempt) -> None:
    attempt._has_started = True


@wraps(Attempt, "take")
async def _attempt_not_counted(original: Function, attempt: Attempt) -> None:
    attempt.record = attempt.record._replace(attempts=attempt._before.attempts)
    await original(attempt)


@wraps(Attempt, "take")
async def _uncertain_claim_reused(original: Function, attempt: Attempt) -> None:
    try:
        await original(attempt)
    except OutcomeUnknown:
        attempt._backlog.spare_claims.append(attempt._claim)
        raise


@wraps(backlog, "claim_in_force")
def _delay_ignored(original: Function, key: str, record: JobRecord, keys: Any) -> Any:
    return original(key, record, keys) if record.claim else None


@wraps(backlog, "claim_in_force")
def _named_claim_ignored(original: Function, key: str, record: JobRecord, keys: Any) -> Any:
    return original(key, record._replace(claim=""), keys)


@wraps(Queue, "put")
async def _job_before_its_delay(
    original: Function, queue: Queue[Any], value: Any, *, delay_s: int = 0
) -> Any:
    key = await original(queue, value)
    if delay_s:
        await queue._store.create(claim_key(key), "", ttl=delay_s)
    return key


@wraps(Attempt, "_store_failure")
async def _retry_delay_not_written(original: Function, attempt: Attempt, failure: Any) -> None:
    attempt._policy = attempt._policy._replace(retry_delays_s=(0,))
    await original(attempt, failure)


@replaces(Policy, "delay_after")
def _first_delay_repeats(policy: Policy, attempt: int) -> int:
    return policy.retry_delays_s[0]


@replaces(Backlog, "_follow")
async def _never_read_again(copy: Backlog) -> None:
    if await copy._watch_until_crowded():
        await asyncio.Event().wait()


@replaces(Backlog, "_follow")
async def _read_only_when_used_up(copy: Backlog) -> None:
    while await copy._watch_until_crowded():
        await copy._used_up.wait()


@wraps(Backlog, "_offer_all")
def _newest_first(original: Function, copy: Backlog) -> None:
    original(copy)
    copy._order = sorted((-index, key) for index, key in copy._order)


@wraps(Queue, "stats")
async def _delayed_counts_as_waiting(original: Function, queue: Queue[Any]) -> QueueStats:
    stats: QueueStats = await original(queue)
    return replace(stats, waiting=stats.waiting + stats.delayed, delayed=0)


@replaces(Queue, "discard")
async def _any_job_discarded(queue: Queue[Any], key: str) -> None:
    with contextlib.suppress(KeyNotFound):
        await queue._store.delete(key)


MUTANTS: Final = (
    define(
        "a lost job counts as done",
        "A job is deleted although its handler returned early, because it had lost the job.",
        _lost_job_counts_as_done,
        LayerRuns("jobs", "neither finished nor set aside"),
    ),
    define(
        "a job is deleted when it is taken",
        "A job that fails, or whose worker dies, is gone.",
        _deleted_before_the_work,
        LayerRuns("jobs", "neither finished nor set aside"),
    ),
    define(
        "a job's claim is not refreshed",
        "A job that takes longer than the TTL goes to a second worker.",
        _claim_not_refreshed,
        LayerRuns("jobs", "ran twice without a fault"),
    ),
    define(
        "a job's attempts are not counted",
        "A job that always fails is retried for ever.",
        _attempt_not_counted,
        LayerRuns("jobs", "beyond its attempts"),
    ),
    define(
        "a claim is reused after an uncertain write",
        "A job that nobody runs may name a claim that is renewed for another job.",
        _uncertain_claim_reused,
        LayerRuns("jobs", "names the claim of another job"),
    ),
    define(
        "a job's delay is ignored",
        "Workers take a job although its delay has not expired.",
        _delay_ignored,
        LayerRuns("jobs", "began before its delay|retried too early"),
    ),
    define(
        "a job's named claim is ignored",
        "Workers take a job that is running elsewhere.",
        _named_claim_ignored,
        LayerRuns("jobs", "two workers hold"),
    ),
    define(
        "a job is put before its delay",
        "A worker takes a delayed job between the two writes.",
        _job_before_its_delay,
        LayerRuns("jobs", "began before its delay"),
    ),
    define(
        "a retry's delay is not written",
        "A failed job is retried at once.",
        _retry_delay_not_written,
        LayerRuns("jobs", "retried too early"),
    ),
    define(
        "the first retry delay repeats",
        "The later delays of a sequence are never used.",
        _first_delay_repeats,
        LayerRuns("jobs", "retried too early"),
    ),
    define(
        "a crowded client never reads the queue again",
        "A client that has closed its watch sees no further jobs.",
        _never_read_again,
        LayerRuns("jobs", "was skipped for"),
    ),
    define(
        "a crowded client first uses up its copy",
        "Retries and skipped jobs wait for the whole queue.",
        _read_only_when_used_up,
        LayerRuns("jobs", "was skipped for"),
    ),
    define(
        "the newest job is taken first",
        "After reading the queue, a client begins at its end.",
        _newest_first,
        LayerRuns("jobs", "a lone worker has skipped"),
    ),
    define(
        "a delayed job counts as waiting",
        "The statistics show a backlog that no worker can take.",
        _delayed_counts_as_waiting,
        LayerRuns("jobs", "the statistics show"),
    ),
    define(
        "a running job is discarded",
        "`discard` deletes a job that has not failed.",
        _any_job_discarded,
        LayerRuns("jobs", "counts as failed"),
    ),
)
