"""Mutants of the client's work queue."""

from typing import Any, Final

from jepsen_like.mutants.mutant import Function, LayerRuns, define, wraps
from kvraft.client.attempt import Attempt
from kvraft.client.job import Job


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
        LayerRuns("jobs", "jobs or claims remain"),
    ),
)
