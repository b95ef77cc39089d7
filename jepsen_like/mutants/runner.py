"""Executes the named runs of one mutant, without its bug and with it.

A failure counts if it is a violated guarantee, a failed assertion or a member that stops itself,
and matches what the mutant expects. Anything else, above all an error in the harness, does not.
"""

import asyncio
import importlib
import inspect
import linecache
import re
import signal
import time
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from types import FrameType
from typing import Any, Final, NamedTuple

lazy import pytest

from jepsen_like.mutants.mutant import (
    ROOT,
    LayerRuns,
    Mutant,
    NamedRun,
    OneTest,
    Patch,
    ProcessRun,
    SimRuns,
    patched,
)
from jepsen_like.sim.layers.command import run_layer
from jepsen_like.sim.run import Run
from kvraft.core.raft import invariants

RUN_LIMIT_S: Final = 300  # a mutant may cause an infinite loop
VERDICTS: Final = (
    "Violation", "InvariantViolation", "AssertionError", "Corrupt", "DataLost", "DiskFailed",
    "Failed", "HistoryDiverged",
)  # fmt: skip


class MutantVerdict(NamedTuple):
    mutant: str
    run: str
    """The shape and seed, or the test."""
    caught: bool
    verdict: str
    seconds: float


class RunTimeout(Exception):
    """A run did not end."""


type StageRunner = Callable[[Mutant, ProcessRun], tuple[str, bool, str]]
"""Runs a mutant on real members; see `campaign.mutants`."""


def run_mutant(mutant: Mutant, try_stage: StageRunner | None = None) -> list[MutantVerdict]:
    """Try a mutant's runs in this process or, given `try_stage`, those on real members."""
    runs = [
        run for run in mutant.caught_by if isinstance(run, ProcessRun) == (try_stage is not None)
    ]
    return [_check(mutant, run, try_stage) for run in runs]


def describe(run: NamedRun) -> str:
    if isinstance(run, SimRuns):
        return "simulator"
    if isinstance(run, LayerRuns):
        return f"fates, {run.layer}"
    if isinstance(run, ProcessRun):
        return f"real processes: {run.fault}, {run.members} members"
    path, _, function = run.test.partition("::")
    values = ", ".join(str(argument) for argument in run.arguments)
    if function == "test_scenario":
        return str(Path(values).relative_to(ROOT))
    return f"{path}::{function}" + (f"[{values}]" if values else "")


def _check(mutant: Mutant, run: NamedRun, try_stage: StageRunner | None) -> MutantVerdict:
    began = time.monotonic()
    try:
        with _time_limit():
            if isinstance(run, SimRuns | LayerRuns):
                where, caught, verdict = _try_seeds(mutant.patches, run)
            elif isinstance(run, ProcessRun):
                assert try_stage is not None
                where, caught, verdict = try_stage(mutant, run)
            else:
                where, caught, verdict = _call(mutant.patches, run)
    except RunTimeout:
        where, caught, verdict = describe(run), False, f"timed out after {RUN_LIMIT_S} s"
    return MutantVerdict(mutant.name, where, caught, verdict, time.monotonic() - began)


@contextmanager
def _time_limit() -> Iterator[None]:
    """Raise RunTimeout in the main thread when the time is up."""

    def ring(_: int, __: FrameType | None) -> None:
        raise RunTimeout

    before = signal.signal(signal.SIGALRM, ring)
    signal.alarm(RUN_LIMIT_S)
    try:
        yield
    finally:
        signal.alarm(0)
        signal.signal(signal.SIGALRM, before)


# --- seeds of the simulator, and of the layers -------------------------------------------


def _try_seeds(
    patches: Callable[[], list[Patch]], run: SimRuns | LayerRuns
) -> tuple[str, bool, str]:
    """Try seeds until one fails as expected; that seed must then pass without the mutant."""
    last = "survived"
    for seed in range(1, run.seeds + 1):
        with patched(patches):
            failure = _failure_of(run, seed)
        if not failure:
            continue
        last = failure.strip().splitlines()[-1]
        if not (last.startswith(VERDICTS) and re.search(run.expects, last)):
            continue
        where = f"{describe(run)}, seed {seed}"
        clean = _failure_of(run, seed)
        if clean:
            return (
                where,
                False,
                (f"fails even without the mutant: {clean.strip().splitlines()[-1]}"),
            )
        return where, True, last
    return f"{describe(run)}, seeds 1-{run.seeds}", False, last


def _failure_of(run: SimRuns | LayerRuns, seed: int) -> str:
    if isinstance(run, LayerRuns):
        return run_layer(run.layer, seed).failure
    return Run(seed, run.config, run.script or None).execute().failure


# --- tests of the suite ----------------------------------------------------------------


def _call(patches: Callable[[], list[Patch]], run: OneTest) -> tuple[str, bool, str]:
    function = find(run.test)
    clean = _failure(function, run.arguments)
    if clean:
        return describe(run), False, f"fails even without the mutant: {clean}"
    with patched(patches), patched(_without_invariants if run.blind else list):
        verdict = _failure(function, run.arguments)
    caught = verdict.startswith(VERDICTS) and re.search(run.expects, verdict) is not None
    return describe(run), caught, verdict or "survived"


def _without_invariants() -> list[Patch]:
    return [(invariants, "check", lambda core: None)]


def find(test: str) -> Callable[..., Any]:
    """The function of a test. By its name: nothing here may depend on the tests otherwise."""
    path, _, name = test.partition("::")
    module = importlib.import_module(path.removesuffix(".py").replace("/", "."))
    function = getattr(module, name)
    assert callable(function)
    return function  # type: ignore[no-any-return]


def _failure(function: Callable[..., Any], arguments: tuple[Any, ...]) -> str:
    """Run a test; return "" if it passes, else the error and the failing line."""
    try:
        _run(function, arguments)
    except RunTimeout:
        raise
    except BaseException as error:  # pytest's own failures are no Exceptions
        if isinstance(error, KeyboardInterrupt | SystemExit):
            raise
        return _describe_error(error)
    return ""


def _run(function: Callable[..., Any], arguments: tuple[Any, ...]) -> None:
    with pytest.MonkeyPatch.context() as monkeypatch:
        wanted = "monkeypatch" in inspect.signature(function).parameters
        result = function(*arguments, **({"monkeypatch": monkeypatch} if wanted else {}))
        if inspect.iscoroutine(result):
            asyncio.run(result)


def _describe_error(error: BaseException) -> str:
    """The error's kind and text, its notes, and the innermost line of a test that it came from."""
    text = str(error).splitlines()
    parts = [f"{type(error).__name__}: {text[0] if text else ''}".rstrip(": ")]
    parts += list(getattr(error, "__notes__", []))
    for frame in reversed(traceback.extract_tb(error.__traceback__)):
        place = Path(frame.filename)
        if place.is_relative_to(ROOT / "tests"):
            line = linecache.getline(frame.filename, frame.lineno or 0).strip()
            parts.append(f"{place.relative_to(ROOT)}:{frame.lineno}: {line}")
            break
    return "; ".join(parts)
