"""Planted bugs, and how they get into the code and out again."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final, NamedTuple

from jepsen_like.sim.config import SimConfig
from jepsen_like.sim.nemesis import Action

ROOT: Final = Path(__file__).parents[2]
REGRESSIONS: Final = "tests/core/raft/test_regressions.py"

Patch = tuple[Any, str, Any]
"""Owner (module or class), name of the attribute, and what takes its place."""


class SimRuns(NamedTuple):
    """Runs of the simulator; one of the seeds has to end as expected."""

    config: SimConfig
    expects: str
    """A pattern that the verdict must contain: the reason for which the run is to fail."""
    seeds: int = 40
    """How many are tried, from 1 on."""
    script: tuple[Action, ...] = ()
    """The actions on the cluster; without a script the seed draws them."""


class LayerRuns(NamedTuple):
    """Runs of one layer by `fates`; one of the seeds has to end as expected."""

    layer: str
    expects: str
    """A pattern that the verdict must contain."""
    seeds: int = 40
    """How many are tried, from 1 on."""


class OneTest(NamedTuple):
    """A deterministic test of the suite: a scenario, a history of power cuts, a regression."""

    test: str
    """As pytest names it: path::function."""
    expects: str
    """A pattern that the message, or the failed line with its place, must contain."""
    arguments: tuple[Any, ...] = ()
    blind: bool = False
    """Whether the core's own invariants are off: only what the mistake leads to catches it."""


class ProcessRun(NamedTuple):
    """A stage of the campaign on real processes."""

    fault: str
    members: int
    expects: str
    """A pattern that the reason of the stage's verdict must contain."""
    seconds: float = 10.0
    """Of load."""


NamedRun = SimRuns | LayerRuns | OneTest | ProcessRun


class Mutant(NamedTuple):
    """One planted bug."""

    name: str
    mistake: str
    """One sentence."""
    origin: str
    """The bug of another implementation that it repeats; empty for one of our own."""
    patches: Callable[[], list[Patch]]
    caught_by: tuple[NamedRun, ...]
    """Each of them catches it by itself."""


def apply_patches(patches: Callable[[], list[Patch]]) -> list[Patch]:
    """Change the production code for good; returns the patches that would undo it."""
    made = patches()
    kept = [(owner, name, owner.__dict__[name]) for owner, name, _ in made]
    for owner, name, value in made:
        setattr(owner, name, value)
    return kept


@contextmanager
def patched(patches: Callable[[], list[Patch]]) -> Iterator[None]:
    """The production code with these patches."""
    kept = apply_patches(patches)
    try:
        yield
    finally:
        for owner, name, value in kept:
            setattr(owner, name, value)


def scenario(file: str, expects: str, *, blind: bool = False) -> OneTest:
    """A written scenario of the consensus core, by the name of its file."""
    path = ROOT / "tests" / "scenarios" / f"{file}.txt"
    return OneTest("tests/core/raft/test_scenarios.py::test_scenario", expects, (path,), blind)


def power_cuts(history: str, expects: str) -> OneTest:
    """Power cuts at every disk call of a history of the storage."""
    test = "test_a_power_cut_at_any_call_loses_nothing_promised"
    return OneTest(f"tests/core/storage/test_crash.py::{test}", expects, (history,))
