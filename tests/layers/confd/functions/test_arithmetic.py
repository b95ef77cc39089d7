"""Functions over integers."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvraft.layers.confd.functions.scalars import FUNCTIONS, MAX_SEQUENCE
from kvraft.lib.go.template.signatures import FunctionError
from kvraft.lib.go.template.verbs import text_of

MIN, MAX = -(1 << 63), (1 << 63) - 1


def call(name, *arguments):
    return FUNCTIONS[name].call(*arguments)


@pytest.mark.parametrize(
    ("name", "first", "second", "answer"),
    [
        ("add", MAX, 1, MIN),
        ("sub", MIN, 1, MAX),
        ("mul", MAX, 2, -2),
        ("div", -7, 2, -3),
        ("div", 7, -2, -3),
        ("div", MIN, -1, MIN),
        ("mod", -7, 2, -1),
        ("mod", 7, -2, 1),
        ("mod", MIN, -1, 0),
        ("seq", 2, 4, [2, 3, 4]),
        ("seq", 4, 2, []),
    ],
)
def test_answers(name, first, second, answer):
    assert call(name, first, second) == answer


@given(st.integers(MIN, MAX), st.integers(MIN, MAX).filter(bool))
def test_quotient_and_remainder_belong_together(first, second):
    remainder = call("mod", first, second)
    assert call("add", call("mul", call("div", first, second), second), remainder) == first
    assert abs(remainder) < abs(second)
    assert not remainder or (remainder < 0) == (first < 0)


def test_sequences_have_a_bound():
    assert text_of(call("seq", 1, 3)) == "[1 2 3]"
    with pytest.raises(FunctionError, match=f"more than {MAX_SEQUENCE} numbers"):
        call("seq", 1, MAX_SEQUENCE + 1)
