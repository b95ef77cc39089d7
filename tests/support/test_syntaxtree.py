"""Parsing while garbage is collected."""

import ast
import gc

import pytest

from tests.support.syntaxtree import parse


class Parsing:
    """Garbage whose finalizer calls `ast.parse`, as printing a traceback would."""

    def __init__(self) -> None:
        self.itself = self

    def __del__(self) -> None:
        ast.parse("a + b * (c + d)")


@pytest.mark.ci
def test_parse_is_safe_from_finalizers_that_parse(request: pytest.FixtureRequest) -> None:
    text = "\n".join(f"a{number} = {number}" for number in range(5000))
    thresholds = gc.get_threshold()
    request.addfinalizer(lambda: gc.set_threshold(*thresholds))
    gc.set_threshold(50)
    for _ in range(3):
        garbage = [Parsing() for _ in range(30)]
        del garbage
        assert len(parse(text).body) == 5000
    assert gc.isenabled()
