"""A run names its excuses and skipped phases, and skips no phase for lack of a voter."""

import pytest

from jepsen_like.base import SECOND_NS
from jepsen_like.sim.command import Total
from jepsen_like.sim.config import MIXED_FAULTS
from jepsen_like.sim.excuses import Skip
from jepsen_like.sim.nemesis import Action
from jepsen_like.sim.run import Run
from tests.harness.sim.support import QUIET, run_that_reaches

SHORT = QUIET._replace(safety_ms=1500, clients=1)


def test_summary_counts_a_skipped_phase(capsys):
    result = Run(1, SHORT._replace(members=1, observers=1, replacements=1), ()).execute()
    total = Total()
    total.add(result)
    total.add(result)
    total.print_summary()
    summary = " ".join(capsys.readouterr().out.split())
    assert "runs with an excuse: none" in summary
    assert f"full disk at source 2 {Skip.FULL_DISK_AT_SOURCE.value}" in summary


@pytest.mark.ci
@pytest.mark.parametrize(
    ("skip", "shape"),
    [
        (Skip.FULL_DISK_AT_SOURCE, {"members": 1, "observers": 1, "replacements": 1}),
        (
            Skip.SECOND_EXPIRATION_CHECK,
            {"tick_ms": 600, "clock_fault": "a step back", "clock_event": "a failover"},
        ),
    ],
)
def test_run_names_a_skipped_check(skip, shape):
    run_that_reaches(lambda _, result: skip in result.excuses, SHORT._replace(**shape))


@pytest.mark.ci
@pytest.mark.parametrize(
    ("members", "script"), [(1, []), (3, [Action(SECOND_NS, "lose machine", {"member": 2})])]
)
def test_progress_phase_gets_a_spare_voter(members, script):
    result = Run(1, SHORT._replace(members=members, progress_fault=MIXED_FAULTS), script).execute()
    assert not result.failure, result.failure
    assert result.faults[f"progress with {MIXED_FAULTS}"] == 1
