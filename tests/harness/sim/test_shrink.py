"""Shrinking reduces injected bugs to a few actions, deterministically."""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import islice
from pathlib import Path

import pytest

from jepsen_like.__main__ import main
from jepsen_like.mutants.mutant import SimRuns
from jepsen_like.mutants.mutant import patched as mutated
from jepsen_like.mutants.registry import by_name
from jepsen_like.sim.config import SimConfig
from jepsen_like.sim.disk import DiskFiles
from jepsen_like.sim.run import Run
from jepsen_like.sim.scenario import Scenario, dump, load, parse
from jepsen_like.sim.shrink import Limits, NoFailure, Progress, kind_of, of_seed, shrink
from kvraft.core.raft.core import RaftCore
from kvraft.core.store.store import Store

LIMITS = Limits(runs=40, seconds=60.0)
CONFIG = SimConfig(
    faults=("kill", "cut power", "kill leader"), fault_every_ms=400, safety_ms=3_000, think_ms=30,
    clients=2, check_core=False,
)  # fmt: skip


@contextmanager
def patched(name: str) -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        if name == "no sync":
            patch.setattr(DiskFiles, "sync", lambda files, handle: files._disk.call())
        elif name == "compare ignored":
            patch.setattr(Store, "_compare", lambda store, node, request: None)
        else:
            patch.setattr(
                RaftCore, "send_after_persist", lambda core, sent: core.messages.append(sent)
            )
        yield


def failing() -> Scenario:
    for seed in range(1, 20):
        try:
            return of_seed(Run(seed, CONFIG))
        except NoFailure:
            continue
    raise AssertionError("not caught")


@pytest.mark.parametrize(
    "name",
    [pytest.param("promise before sync", marks=pytest.mark.slow), "no sync", "compare ignored"],
)
def test_injected_bug_shrinks_to_a_few_actions(name: str) -> None:
    progress_reports: list[Progress] = []
    with patched(name):
        long = failing()
        short = shrink(long, LIMITS, progress_reports.append)
        assert shrink(long, LIMITS) == short, "not deterministic"
        again = parse(dump(short)).prepare().execute()
        assert kind_of(again.failure) == short.fails == long.fails
    assert short.prepare().execute().failure == "", "fails without the bug, too"
    assert len(short.actions) <= 4
    assert short.config.safety_ms < long.config.safety_ms
    assert [progress.runs for progress in progress_reports] == list(
        range(1, len(progress_reports) + 1)
    )


def test_shrinking_respects_run_and_time_limits() -> None:
    name = "no sync"
    with patched(name):
        long = failing()
        progress_reports: list[Progress] = []
        short = shrink(long, Limits(runs=5, seconds=60.0), progress_reports.append)
        assert len(progress_reports) == 5
        assert kind_of(short.prepare().execute().failure) == long.fails
        with pytest.raises(NoFailure):
            shrink(long, Limits(runs=5, seconds=-1.0))


def test_a_passing_run_is_not_shrunk(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["shrink", "--seed", "8", "-o", str(tmp_path / "x.json")]) == 2
    assert "seed 8 passes" in capsys.readouterr().err


def test_shrink_command_writes_a_file_and_prints_the_replay_command(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    first, second = tmp_path / "first.json", tmp_path / "second.json"
    name = "compare ignored"
    with patched(name):
        first.write_text(dump(failing()), "utf-8")
        assert main(["shrink", str(first), "-o", str(second), "--max-runs", "20"]) == 0
    assert len(load(second).actions) <= len(load(first).actions)
    page = second.with_suffix(".html")
    assert f"python -m jepsen_like replay {second} --html {page}" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("failure", "kind"),
    [
        ("", ""),
        (
            "Violation: members 1 and 3 both lead term 17",
            "Violation: members # and # both lead term #",
        ),
        (
            "Violation: member 2 applies Entry(term=3, data=b'a(') where Entry(term=2) was before",
            "Violation: member # applies * where * was before",
        ),
        ("Violation: no 20 writes succeeded within 9.1 s: [(1, 'LEADER')]",
         "Violation: no # writes succeeded within # s"),
        ("Traceback (most recent call last):\n  File 'x'\nKeyError: 12\n", "KeyError: #"),
    ],
)  # fmt: skip
def test_failure_kind_omits_numbers_and_details(failure: str, kind: str) -> None:
    assert kind_of(failure) == kind


@pytest.mark.slow
@pytest.mark.timeout(600)  # three runs, each shrunk for up to 100 s
@pytest.mark.parametrize(
    "name",
    [
        "answer before sync", "skip the own-term commit rule", "two votes", "vote not persisted",
        "membership change before own-term commit", "local read as quorum read",
    ],
)  # fmt: skip
def test_known_mutants_shrink_to_at_most_five_actions(name: str) -> None:
    """One of the first three failing runs must shrink; some failures need the whole history."""
    mutant = by_name(name)
    runs = next(run for run in mutant.caught_by if isinstance(run, SimRuns))
    with mutated(mutant.patches):
        for long in islice(failures(runs), 3):
            short = shrink(long, Limits(runs=120, seconds=100.0))
            assert kind_of(short.prepare().execute().failure) == long.fails
            if len(short.actions) <= 5:
                break
    assert short.prepare().execute().failure == ""
    assert len(short.actions) <= 5


def failures(runs: SimRuns) -> Iterator[Scenario]:
    for seed in range(1, runs.seeds + 1):
        with suppress(NoFailure):
            yield of_seed(Run(seed, runs.config, runs.script or None))
