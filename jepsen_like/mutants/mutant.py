"""The definition of a mutant and of its runs, and how its patches are applied and undone."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple

from jepsen_like.sim.config import SimConfig
from jepsen_like.sim.nemesis import Action

ROOT: Final = Path(__file__).parents[2]
REGRESSIONS: Final = "tests/core/raft/test_regressions.py"

type Patch = tuple[Any, str, Any]
"""Owner (module or class), name of the attribute, and its replacement."""
type Function = Callable[..., Any]


class SimRuns(NamedTuple):
    """Runs of the simulator; one of the seeds must fail as expected."""

    config: SimConfig
    expects: str
    """A pattern that the verdict must contain: the reason for which the run is to fail."""
    seeds: int = 40
    """The number of seeds to try, starting at 1."""
    script: tuple[Action, ...] = ()
    """The actions on the cluster; without a script the seed draws them."""


class LayerRuns(NamedTuple):
    """Simulated runs of one layer; one of the seeds must fail as expected."""

    layer: str
    expects: str
    """A pattern that the verdict must contain."""
    seeds: int = 40
    """The number of seeds to try, starting at 1."""


class OneTest(NamedTuple):
    """A deterministic test of the suite: a scenario, a history of power cuts, a regression."""

    test: str
    """The pytest node ID: path::function."""
    expects: str
    """A pattern that the message, or the failed line with its place, must contain."""
    arguments: tuple[Any, ...] = ()
    blind: bool = False
    """Disable the core's invariant checks, so that only the bug's effects can catch it."""


class ProcessRun(NamedTuple):
    """A stage of the campaign on real processes."""

    fault: str
    members: int
    expects: str
    """A pattern that the reason of the stage's verdict must contain."""
    seconds: float = 10.0
    """The duration of the load."""


type NamedRun = SimRuns | LayerRuns | OneTest | ProcessRun


class Mutant(NamedTuple):
    """One injected bug."""

    name: str
    mistake: str
    """The bug, in one sentence."""
    origin: str
    """The bug of another implementation that it repeats; empty for one of our own."""
    patches: Callable[[], list[Patch]]
    caught_by: tuple[NamedRun, ...]
    """Runs that must each catch the mutant."""


def define(
    name: str, mistake: str, patches: Callable[[], list[Patch]], *runs: NamedRun, origin: str = ""
) -> Mutant:
    return Mutant(name, mistake, origin, patches, runs)


def replaces(owner: Any, name: str) -> Callable[[Function], Callable[[], list[Patch]]]:
    """Decorator: make a function the patch that replaces `owner.name`."""
    return lambda function: lambda: [(owner, name, function)]


def wraps(owner: Any, name: str) -> Callable[[Function], Callable[[], list[Patch]]]:
    """Like `replaces`, but the function gets the original as its first argument."""

    def patches(function: Function) -> list[Patch]:
        original = getattr(owner, name)

        def wrapper(*args: Any, **kwargs: Any) -> Any:
            return function(original, *args, **kwargs)

        wrapper.__dict__["__wrapped__"] = partial(function, original)  # for `inspect.signature`
        return [(owner, name, wrapper)]

    return lambda function: lambda: patches(function)


def apply_patches(patches: Callable[[], list[Patch]]) -> list[Patch]:
    """Patch the production code; returns the patches that undo it."""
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
    test = "test_power_cut_at_any_call_loses_no_acknowledged_data"
    return OneTest(f"tests/core/storage/test_crash.py::{test}", expects, (history,))
