"""Mutants of the client's work queue."""

from typing import Any, Final

from jepsen_like.mutants.mutant import Function, LayerRuns, define, wraps
from kvraft.client.job import Job, _Attempt


@wraps(Job, "_report")
def _lost_job_counts_as_done(original: Function, job: Job[Any], error: Any, *rest: Any) -> Any:
    is_handled = original(job, error, *rest)
    if error is None:
        job._taken.outcome = ""
    return is_handled


@wraps(_Attempt, "begin")
async def _deleted_before_the_work(original: Function, attempt: _Attempt) -> None:
    await original(attempt)
    if attempt.index:
        await attempt._operations.delete(attempt.key)


@wraps(_Attempt, "begin")
async def _claim_not_refreshed(original: Function, attempt: _Attempt) -> None:
    await original(attempt)
    for leased in attempt._lease._keys.values():
        leased.cancel_refresh()


@wraps(_Attempt, "_replace")
async def _attempt_not_counted(original: Function, attempt: _Attempt, record: Any) -> Any:
    attempt.record = attempt.record._replace(attempts=attempt._before.attempts)
    return await original(attempt, record._replace(attempts=attempt._before.attempts))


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
