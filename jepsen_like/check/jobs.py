"""Checks a work queue: no acknowledged job is lost, and none runs again or early without a cause.

A simulation also knows when workers are idle, so it checks the order, lateness and statistics too.
"""

import enum
import heapq
import math
from bisect import bisect_left
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Final, NamedTuple

# A fault counts as the cause of a repetition this long after its end, while clients reconnect.
AFTERMATH_S: Final = 10.0
# The store and a client see a change at most this far apart, unless there is a fault.
MARGIN_S: Final = 0.2

DONE, RAISED, KILLED = "done", "raised", "killed"


class State(enum.StrEnum):
    WAITING = enum.auto()
    RUNNING = enum.auto()
    DELAYED = enum.auto()
    FAILED = enum.auto()
    GONE = enum.auto()
    UNKNOWN = enum.auto()


COUNTED: Final = (State.WAITING, State.RUNNING, State.DELAYED, State.FAILED)


class JobPut(NamedTuple):
    """An acknowledged `put`."""

    began_s: float
    delay_s: int = 0


@dataclass
class JobRun:
    """One run of a handler. It has no `outcome` if a fault has cut it short.

    `KILLED` is the death of its worker in calm times. `position` orders jobs by their creation.
    """

    job: str
    began_s: float
    attempt: int
    outcome: str = ""
    ended_s: float = math.inf
    position: int = 0


@dataclass
class QueueHistory:
    """The workers' settings, and what has happened until the queue has drained."""

    ttl: int
    attempts: int
    retry_delays_s: Sequence[int]
    puts: dict[str, JobPut] = field(default_factory=dict)
    runs: list[JobRun] = field(default_factory=list)
    set_aside: dict[str, float] = field(default_factory=dict)
    """When each failed job was requeued or discarded; infinite if it is still there."""
    faults: list[tuple[float, float]] = field(default_factory=list)
    """The times of beginning and end."""

    def runs_by_job(self) -> dict[str, list[JobRun]]:
        by_job: dict[str, list[JobRun]] = {job: [] for job in self.puts}
        for run in sorted(self.runs, key=lambda run: run.began_s):
            by_job.setdefault(run.job, []).append(run)
        return by_job

    def has_fault(self, from_s: float, to_s: float) -> bool:
        return any(began <= to_s and from_s <= end + AFTERMATH_S for began, end in self.faults)

    def retry_due_s(self, run: JobRun) -> float:
        delays_s = self.retry_delays_s
        return run.ended_s + delays_s[min(run.attempt, len(delays_s)) - 1]


def check_jobs(history: QueueHistory) -> list[str]:
    """Return the jobs that were lost, or that ran too often or too early."""
    problems = []
    for job, own in history.runs_by_job().items():
        if job not in history.set_aside and all(run.outcome != DONE for run in own):
            problems.append(f"the job {job} was neither finished nor set aside")
        if len(own) > history.attempts:
            problems.append(f"the job {job} ran {len(own)} times, which is beyond its attempts")
        if own and (put := history.puts.get(job)):
            is_early = own[0].began_s < put.began_s + put.delay_s - MARGIN_S
            if is_early and not history.has_fault(put.began_s, own[0].began_s):
                problems.append(f"the job {job} began before its delay was over")
        for first, second in pairwise(own):
            if first.outcome == KILLED or history.has_fault(first.began_s, second.began_s):
                continue
            if first.outcome != RAISED:
                problems.append(f"the job {job} ran twice without a fault")
            elif second.began_s < history.retry_due_s(first) - MARGIN_S:
                problems.append(f"the job {job} was retried too early")
    return problems


def check_order(history: QueueHistory, until_s: float) -> list[str]:
    """Return the jobs that a lone worker has skipped before `until_s`."""
    return [
        f"a lone worker has skipped the job {job}"
        for job, chances_s in _missed_chances(history, ())
        if chances_s[0] < until_s
    ]


def check_lateness(history: QueueHistory, idle_s: Sequence[float], limit_s: float) -> list[str]:
    """Return the jobs that workers still skipped `limit_s` after their turn, in calm times.

    At each of the times `idle_s`, some worker had nothing to do.
    """
    return [
        f"the job {job} was skipped for {late_s:.1f} s"
        for job, chances_s in _missed_chances(history, idle_s)
        if (late_s := chances_s[-1] - chances_s[0]) > limit_s
    ]


def check_counts(history: QueueHistory, samples: Mapping[float, Sequence[int]]) -> list[str]:
    """Compare the numbers of jobs in the states `COUNTED` with the history, before the first fault.

    A job that is just changing its state may count for any.
    """
    first_fault_s = min((began_s for began_s, _ in history.faults), default=math.inf)
    timelines = [_timeline(history, job, own) for job, own in history.runs_by_job().items()]
    problems = []
    for time_s, counts in samples.items():
        if time_s < first_fault_s:
            known = Counter(_state_at(timeline, time_s) for timeline in timelines)
            surplus = [count - known[state] for state, count in zip(COUNTED, counts, strict=True)]
            if min(surplus) < 0 or sum(surplus) > known[State.UNKNOWN]:
                expected = tuple(known[state] for state in COUNTED)
                problems.append(f"the statistics show {tuple(counts)} instead of {expected}")
    return problems


def _timeline(history: QueueHistory, job: str, own: Sequence[JobRun]) -> list[tuple[float, State]]:
    """Return the times at which a job has entered each state, as far as no fault has interfered."""
    changes = [(-math.inf, State.GONE)]
    if put := history.puts.get(job):
        changes += [(put.began_s, State.DELAYED), (put.began_s + put.delay_s, State.WAITING)]
    for run in own:
        changes = [change for change in changes if change[0] <= run.began_s]
        changes.append((run.began_s, State.RUNNING))
        if run.outcome == DONE:
            changes.append((run.ended_s, State.GONE))
        elif run.outcome == KILLED:
            changes += [(run.ended_s, State.UNKNOWN), (run.ended_s + history.ttl, State.WAITING)]
        elif run.outcome == RAISED and run.attempt < history.attempts:
            changes += [(run.ended_s, State.DELAYED), (history.retry_due_s(run), State.WAITING)]
        elif run.outcome == RAISED:
            removed_s = history.set_aside.get(job, math.inf)
            changes += [(run.ended_s, State.FAILED), (removed_s, State.GONE)]
    return changes


def _state_at(timeline: Sequence[tuple[float, State]], time_s: float) -> State:
    past = [change for change in timeline if change[0] < time_s + MARGIN_S]
    since_s, state = past[-1]
    return state if since_s < time_s - MARGIN_S else State.UNKNOWN


class _Wait(NamedTuple):
    """A job's time between becoming due and its next run."""

    position: int
    due_s: float
    began_s: float
    job: str


def _turns(history: QueueHistory) -> Iterator[tuple[_Wait, float]]:
    """Yield when each wait would have ended, had every start gone to the oldest due job."""
    waits = [
        _Wait(own[0].position, due_s, began_s, job)
        for job, own in history.runs_by_job().items()
        for (due_s, state), (began_s, _) in pairwise(_timeline(history, job, own))
        if state is State.WAITING and own
    ]
    future = sorted(waits, key=lambda wait: wait.due_s, reverse=True)
    due: list[_Wait] = []
    for start_s in sorted(wait.began_s for wait in waits):
        while future and future[-1].due_s <= start_s:
            heapq.heappush(due, future.pop())
        if due:
            yield heapq.heappop(due), start_s


def _missed_chances(
    history: QueueHistory, idle_s: Sequence[float]
) -> Iterator[tuple[str, list[float]]]:
    """For each wait, yield the calm times at which a worker could have ended it.

    That worker was idle, or it took a younger job although this one's turn had come.
    """
    starts = sorted((run.began_s, run.position) for run in history.runs)
    for wait, turn_s in _turns(history):
        calm_s = [end + AFTERMATH_S for began, end in history.faults if began <= wait.began_s]
        from_s = max([wait.due_s + MARGIN_S, *calm_s])
        first = bisect_left(starts, (max(from_s, turn_s),))
        during = starts[first : bisect_left(starts, (wait.began_s,))]
        missed = [time_s for time_s, position in during if position > wait.position]
        missed += [time_s for time_s in idle_s if from_s <= time_s < wait.began_s]
        if missed:
            yield wait.job, sorted(missed)
