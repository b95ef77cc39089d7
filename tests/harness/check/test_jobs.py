"""The queue's checker on small histories, each just within and just beyond a rule."""

import math

import pytest

from jepsen_like.check.jobs import (
    DONE,
    KILLED,
    RAISED,
    JobPut,
    JobRun,
    QueueHistory,
    check_counts,
    check_jobs,
    check_lateness,
    check_order,
)


def run_of(job: str, began_s: float, attempt: int = 1, outcome: str = DONE) -> JobRun:
    """Return a run of one second. Jobs are named by letters, in the order of their creation."""
    return JobRun(job, began_s, attempt, outcome, began_s + 1, ord(job))


def history_of(*runs: JobRun, **delays_s: int) -> QueueHistory:
    """All jobs are put at time 0."""
    puts = {run.job: JobPut(0, delays_s.get(run.job, 0)) for run in runs}
    return QueueHistory(5, 4, (2, 8), puts, list(runs))


def test_an_acknowledged_job_must_be_finished_or_set_aside() -> None:
    history = history_of(run_of("a", 1, outcome=RAISED))
    assert check_jobs(history) == ["the job a was neither finished nor set aside"]
    history.set_aside["a"] = math.inf
    assert check_jobs(history) == []


def test_not_even_a_fault_allows_more_runs_than_attempts() -> None:
    history = history_of(*(run_of("a", attempt, attempt) for attempt in range(1, 6)))
    history.faults = [(0, 9)]
    assert check_jobs(history) == ["the job a ran 5 times, which is beyond its attempts"]


@pytest.mark.parametrize(
    ("history", "problem"),
    [
        (history_of(run_of("a", 21), run_of("a", 25, 2)), "ran twice without a fault"),
        (history_of(run_of("a", 29), a=30), "began before its delay was over"),
        (history_of(run_of("a", 21, 1, RAISED), run_of("a", 23, 2)), "was retried too early"),
        (history_of(run_of("a", 21, 2, RAISED), run_of("a", 29, 3)), "was retried too early"),
        (history_of(run_of("a", 21, 3, RAISED), run_of("a", 29, 4)), "was retried too early"),
    ],
)
def test_only_a_fault_at_that_time_excuses_a_run(history: QueueHistory, problem: str) -> None:
    history.faults = [(40, 41)]
    assert check_jobs(history) == [f"the job a {problem}"]
    history.faults = [(21, 22)]
    assert check_jobs(history) == []


def test_runs_on_time_pass() -> None:
    runs = run_of("a", 3, 1, RAISED), run_of("a", 6, 2, RAISED), run_of("a", 15, 3, KILLED)
    assert check_jobs(history_of(*runs, run_of("a", 20, 4), a=3)) == []


def test_a_lone_worker_may_skip_only_a_job_that_is_not_due() -> None:
    runs = run_of("b", 1), run_of("a", 3)
    assert check_order(history_of(*runs), 9) == ["a lone worker has skipped the job a"]
    assert check_order(history_of(*runs), 0.5) == []
    assert check_order(history_of(*runs, a=2), 9) == []


@pytest.mark.parametrize(
    ("first", "due_s"), [(run_of("a", 0, 1, RAISED), 3), (run_of("a", 0, 1, KILLED), 6)]
)
def test_a_job_must_not_return_late_beside_an_idle_worker(first: JobRun, due_s: int) -> None:
    history = history_of(first, run_of("a", 30, 2))
    assert check_lateness(history, [2, due_s + 1, due_s + 11], 10) == []
    idle_s = [due_s + 1, due_s + 12]
    assert check_lateness(history, idle_s, 10) == ["the job a was skipped for 11.0 s"]
    history.faults = [(1, 2)]
    assert check_lateness(history, idle_s, 10) == []


def test_lateness_counts_from_the_turn_of_a_job_in_strict_order() -> None:
    history = history_of(run_of("c", 1), run_of("d", 8), run_of("e", 15), run_of("a", 16))
    history.runs.append(run_of("b", 17))
    history.puts["b"] = JobPut(0)
    assert check_lateness(history, [], 10) == ["the job a was skipped for 14.0 s"]


def test_a_job_is_not_late_while_all_workers_are_busy() -> None:
    assert check_lateness(history_of(run_of("b", 1), run_of("a", 60)), [], 10) == []


def test_counts_must_agree_with_the_history() -> None:
    runs = run_of("a", 20), run_of("b", 10), run_of("c", 30), run_of("d", 1, 4, RAISED)
    history = history_of(*runs, run_of("e", 2), c=30)
    history.set_aside["d"] = 15
    assert check_counts(history, {10.5: (1, 1, 1, 1), 16: (1, 0, 1, 0)}) == []
    for wrong in ((2, 1, 0, 1), (2, 1, 1, 1)):
        problem = f"the statistics show {wrong} instead of (1, 1, 1, 1)"
        assert check_counts(history, {10.5: wrong}) == [problem]
    # The job `b` is just being taken.
    assert check_counts(history, {9.9: (2, 0, 1, 1), 10: (1, 1, 1, 1)}) == []
