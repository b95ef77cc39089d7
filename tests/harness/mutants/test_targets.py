"""The mutants still fit the code that they patch and the runs that they name.

`make mutants` takes minutes, so these checks report a stale mutant in `make test`.
"""

import inspect
from annotationlib import Format
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from jepsen_like.faults.registry import BY_NAME
from jepsen_like.mutants import runner
from jepsen_like.mutants.mutant import LayerRuns, Mutant, OneTest, SimRuns, patched, wraps
from jepsen_like.mutants.registry import MUTANTS
from jepsen_like.sim.layers.command import LAYERS
from jepsen_like.sim.run import Run

pytestmark = pytest.mark.quick
each_mutant = pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)


def check_parameters(original: Callable[..., Any], replacement: Callable[..., Any]) -> None:
    """Raise TypeError unless the replacement accepts a call with all the original's parameters."""
    # Compiled modules import some annotations only for type checkers.
    signature = partial(inspect.signature, annotation_format=Format.FORWARDREF)
    parameters = signature(original).parameters.values()
    positional = [one for one in parameters if one.kind <= one.POSITIONAL_OR_KEYWORD]
    keywords = {one.name: one for one in parameters if one.kind is one.KEYWORD_ONLY}
    signature(replacement).bind(*positional, **keywords)


@each_mutant
def test_patches_fit_their_targets_and_are_undone(mutant: Mutant) -> None:
    patches = mutant.patches()
    assert patches
    originals = [vars(owner)[name] for owner, name, _ in patches]
    for original, (_, _, replacement) in zip(originals, patches, strict=True):
        if inspect.isfunction(original):
            check_parameters(original, replacement)
    with patched(mutant.patches):
        pass
    for original, (owner, name, _) in zip(originals, patches, strict=True):
        assert vars(owner)[name] is original


def test_a_wrapper_that_lacks_a_new_parameter_is_rejected() -> None:
    class Target:
        def method(self, old: int, new: int) -> None: ...

    [(_, _, wrapper)] = wraps(Target, "method")(lambda original, target, old: None)()
    with pytest.raises(TypeError, match="too many"):
        check_parameters(Target.method, wrapper)


@each_mutant
def test_catching_runs_exist(mutant: Mutant) -> None:
    for run in mutant.caught_by:
        if isinstance(run, OneTest):
            signature = inspect.signature(runner.find(run.test))
            fixtures = {"monkeypatch": None} if "monkeypatch" in signature.parameters else {}
            signature.bind(*run.arguments, **fixtures)
            assert all(one.exists() for one in run.arguments if isinstance(one, Path))
        elif isinstance(run, SimRuns):
            for action in run.script:
                Run(1, run.config).executor.check(action.name, action.details)
        elif isinstance(run, LayerRuns):
            assert run.layer in LAYERS
        else:
            assert run.members >= BY_NAME[run.fault].smallest
