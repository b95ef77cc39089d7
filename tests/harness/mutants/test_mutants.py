"""A quick subset of the mutants, and the runner's rules; `make mutants` runs all."""

from types import SimpleNamespace

import pytest

from jepsen_like.__main__ import main
from jepsen_like.mutants import command, runner
from jepsen_like.mutants.mutant import Mutant, OneTest, SimRuns
from jepsen_like.mutants.registry import MUTANTS, by_name
from jepsen_like.sim.config import SimConfig
from kvraft.core.replica.replica import Replica

USUAL = (
    "no sync",
    "answer before sync",
    "local read as quorum read",
    "skip the own-term commit rule",
    "membership change before own-term commit",
    "count a removed member",
    "drop an event on overflow",
    "expire by local clock",
    "cut at first bad crc",
)
QUICK = (
    "local read as quorum read",
    "vote not persisted",
    "apply twice",
    "no sync",
    "cut at first bad crc",
    "timeout called definite",
    "serve while replaying",
)


def names(mutants: tuple[Mutant, ...]) -> list[str]:
    return [mutant.name for mutant in mutants]


@pytest.mark.parametrize("name", QUICK)
def test_mutant_is_caught(name: str) -> None:
    for result in runner.run_mutant(by_name(name)):
        assert result.caught, result


def test_mutant_names_are_unique_and_each_has_a_catching_run() -> None:
    assert len(set(names(MUTANTS))) == len(MUTANTS)
    assert all(mutant.caught_by for mutant in MUTANTS)


def test_common_raft_bugs_have_mutants() -> None:
    assert {*USUAL, *QUICK} <= set(names(MUTANTS))


def test_unexpected_failure_does_not_count_as_caught() -> None:
    mutant = by_name("vote not persisted")
    [run] = mutant.caught_by
    assert isinstance(run, SimRuns)
    wrong = mutant._replace(caught_by=(run._replace(expects="something else", seeds=2),))
    [result] = runner.run_mutant(wrong)
    assert not result.caught
    assert "recovered less" in result.verdict


def test_harness_error_does_not_count_as_caught() -> None:
    def broken() -> list[tuple[type, str, object]]:
        return [(Replica, "tick", lambda replica: 1 / 0)]

    mutant = Mutant("broken", "", "", broken, (SimRuns(SimConfig(safety_ms=1000), "", seeds=1),))
    [result] = runner.run_mutant(mutant)
    assert not result.caught
    assert result.verdict.startswith("ZeroDivisionError")


def test_run_that_also_fails_without_the_mutant_does_not_count_as_caught() -> None:
    config = SimConfig(safety_ms=1000, faults=("kill",), think_ms=1 << 20)  # nothing is done
    mutant = Mutant("none", "", "", list, (SimRuns(config, "Violation", seeds=1),))
    [result] = runner.run_mutant(mutant)
    assert not result.caught
    assert "without the mutant" in result.verdict


def test_timed_out_run_does_not_count_as_caught(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(runner, "RUN_LIMIT_S", 1)
    run = OneTest("tests/harness/mutants/test_mutants.py::endless", "")
    [result] = runner.run_mutant(Mutant("none", "", "", list, (run,)))
    assert not result.caught
    assert "timed out" in result.verdict


def endless() -> None:
    while True:
        pass


def test_mutants_command_prints_results_and_a_summary(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["mutants", "--jobs", "1", "--only", "apply twice"]) == 0
    output = capsys.readouterr().out
    assert "apply twice: An entry is applied twice" in output
    assert "simulator, seed" in output
    assert "1 mutants, 1 caught" in output


def test_list_option_shows_origins_and_catching_tests(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["mutants", "--list"]) == 0
    output = capsys.readouterr().out
    assert "as in other implementations: two quick snapshots" in output
    assert (
        "caught by tests/core/raft/test_regressions.py::"
        "test_second_snapshot_is_installed_after_the_first" in output
    )


def test_unknown_mutant_name_is_rejected(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["mutants", "--only", "nonsense"]) == 2
    assert "unknown mutant" in capsys.readouterr().err


def test_compiled_build_is_rejected(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(command, "RaftCore", SimpleNamespace(step=len))  # not a Python function
    assert main(["mutants", "--only", "apply twice"]) == 2
    assert "run this command on the plain build" in capsys.readouterr().err
