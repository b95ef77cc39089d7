"""Functions with Go's declarations, and their arguments."""

import pytest

from kvraft.lib.go.template.nodes import Constant
from kvraft.lib.go.template.signatures import (
    ArgumentError,
    accept,
    accept_constant,
    accept_nil,
    function,
)
from kvraft.lib.go.template.values import MISSING, STRINGS, Integer, Slice


def test_declaration_determines_parameter_types():
    @function("(string, ...interface {}) (string, error)")
    def printf(text, *values):
        return text

    assert printf.parameters == ("string", "interface {}")
    assert printf.variadic
    assert [printf.type_of(position) for position in range(3)] == [
        "string",
        "interface {}",
        "interface {}",
    ]
    assert printf.call("x", 1) == "x"


@pytest.mark.parametrize(
    ("value", "wanted", "text"),
    [
        (True, "int", "wrong type for value; expected int; got bool"),
        (Integer(98, "uint8"), "int", "wrong type for value; expected int; got uint8"),
        (None, "string", "wrong type for value; expected string; got interface {}"),
        (MISSING, "string", "invalid value; expected string"),
    ],
)
def test_value_of_wrong_type_is_rejected(value, wanted, text):
    with pytest.raises(ArgumentError) as caught:
        accept(value, wanted)
    assert str(caught.value) == text


def test_named_slice_type_is_accepted_as_its_underlying_type():
    pairs = Slice("memkv.KVPairs", (), "[]memkv.KVPair")
    assert accept(pairs, "[]memkv.KVPair") is pairs
    assert accept(pairs, "interface {}") is pairs


def test_missing_value_is_passed_as_nil():
    assert accept(MISSING, "interface {}") is None
    assert accept(MISSING, STRINGS) == []
    assert accept(MISSING, "map[string]interface {}") == {}


WORD = Constant(0, '"a"', "a")
YES = Constant(0, "true", True)
ONE = Constant(0, "1.0", 1.0, 1, 1.0)
HALF = Constant(0, "0.5", 0.5, None, 0.5)


@pytest.mark.parametrize(
    ("constant", "wanted", "value"),
    [
        (WORD, "string", "a"),
        (YES, "bool", True),
        (ONE, "int", 1),
        (ONE, "float64", 1.0),
        (ONE, "interface {}", 1.0),
        (HALF, "float64", 0.5),
    ],
)
def test_constant_is_converted_to_parameter_type(constant, wanted, value):
    found = accept_constant(constant, wanted)
    assert (found, type(found)) == (value, type(value))


@pytest.mark.parametrize(
    ("constant", "wanted", "text"),
    [
        (ONE, "bool", "expected bool; found 1.0"),
        (HALF, "int", "expected integer; found 0.5"),
        (WORD, "float64", 'expected float; found "a"'),
        (WORD, STRINGS, 'can\'t handle "a" for arg of type []string'),
    ],
)
def test_constant_of_wrong_type_is_rejected(constant, wanted, text):
    with pytest.raises(ArgumentError) as caught:
        accept_constant(constant, wanted)
    assert str(caught.value) == text


def test_nil_is_accepted_for_interface_and_slice():
    assert accept_nil("interface {}") is None
    assert accept_nil(STRINGS) == []
