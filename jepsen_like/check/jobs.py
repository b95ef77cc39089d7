"""Checks a work queue: no acknowledged job is lost, and none runs again without a cause."""

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import Final

# A fault counts as the cause of a repetition this long after its end, while clients reconnect.
AFTERMATH_S: Final = 10.0


@dataclass
class JobRun:
    """One run of a handler. It has no `outcome` if it was killed or interrupted."""

    job: str
    began_s: float
    outcome: str = ""


DONE, RAISED = "done", "raised"


def check_jobs(
    acknowledged: Iterable[str],
    runs: Iterable[JobRun],
    set_aside: Collection[str],
    faults: Sequence[tuple[float, float]],
    attempts: int,
) -> list[str]:
    """Return the problems, once the queue has drained. `faults` are times of beginning and end."""
    by_job: dict[str, list[JobRun]] = {job: [] for job in acknowledged}
    for run in sorted(runs, key=lambda run: run.began_s):
        by_job.setdefault(run.job, []).append(run)
    problems = []
    for job, own in by_job.items():
        if job not in set_aside and all(run.outcome != DONE for run in own):
            problems.append(f"the job {job} was neither finished nor set aside")
        if len(own) > attempts:
            problems.append(f"the job {job} ran {len(own)} times, beyond its {attempts} attempts")
        for first, second in pairwise(own):
            has_fault = any(
                began_s <= second.began_s and first.began_s <= ended_s + AFTERMATH_S
                for began_s, ended_s in faults
            )
            if first.outcome != RAISED and not has_fault:
                problems.append(f"the job {job} ran twice without a fault")
    return problems
