"""The built-in template functions, called directly."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvraft.lib.go.template.builtins import BUILTINS
from kvraft.lib.go.template.signatures import FunctionError
from kvraft.lib.go.template.values import ANYTHING, INTEGERS, STRINGS, Integer, Slice

NUMBERS = Slice(INTEGERS, [1, 2, 3, 4, 5])
BYTE = Integer(98, "uint8")


def call(name, *arguments):
    return BUILTINS[name].call(*arguments)


@pytest.mark.parametrize(
    ("name", "arguments", "expected"),
    [
        ("eq", [98, BYTE], True),
        ("eq", [None, None], True),
        ("eq", [None, 1], False),
        ("eq", [NUMBERS, None], False),
        ("ne", [1.5, 2.5], True),
        ("ne", [True, True], False),
        ("lt", ["\uffff", "\U00010000"], True),
        ("lt", [2, 2], False),
        ("le", [2, 2], True),
        ("gt", [2.5, 1.5], True),
        ("gt", [2, 2], False),
        ("not", [None], True),
        ("len", [NUMBERS], 5),
        ("len", [{"a": 1}], 1),
        ("index", [NUMBERS, BYTE - 96], 3),
        ("index", [{"n": {"x": "y"}}, "n", "x"], "y"),
        ("index", [5], 5),
        ("slice", ["é", 0, 1], "\udcc3"),
        ("slice", [NUMBERS, 1, 3], [2, 3]),
        ("slice", [NUMBERS, 1, 3, 4], [2, 3]),
        ("html", ["<a href='x'>&\"\0"], "&lt;a href=&#39;x&#39;&gt;&amp;&#34;\ufffd"),
        ("html", [None], "&lt;no value&gt;"),
        ("js", ['it\'s <b> "q" é=\n\u2028\\'], r"it\'s \u003Cb\u003E \"q\" é\u003D\u000A\u2028\\"),
        ("urlquery", ["a b&c=d/é~"], "a+b%26c%3Dd%2F%C3%A9~"),
        ("print", [1, 2], "1 2"),
        ("printf", ["%03d", 7], "007"),
    ],
)
def test_builtin_returns_the_expected_value(name, arguments, expected):
    assert call(name, *arguments) == expected


@pytest.mark.parametrize(
    ("name", "arguments", "text"),
    [
        ("eq", [{}, 1], "incompatible types for comparison"),
        ("eq", [{}, {}], "non-comparable type map[]: map[string]interface {}"),
        (
            "eq",
            [Slice(INTEGERS, [1]), Slice(INTEGERS, [2])],
            "non-comparable type [%!s(int=2)]: []int",
        ),
        (
            "ne",
            [Slice(STRINGS, ["a"]), {}],
            "non-comparable types [a]: []string, map[string]interface {}: map[]",
        ),
        ("lt", [True, False], "invalid type for comparison"),
        ("lt", [None, 1], "invalid type for comparison"),
        ("gt", [1, "a"], "incompatible types for comparison"),
        ("len", [5], "len of type int"),
        ("len", [None], "len of nil pointer"),
        ("index", [{}, "a", "b"], "index of nil pointer"),
        ("index", [5, 1], "can't index item of type int"),
        ("index", [NUMBERS, 7], "index out of range: 7"),
        ("index", [NUMBERS, -1], "index out of range: -1"),
        ("index", [NUMBERS, 5], "reflect: slice index out of range"),
        ("index", ["abc", 3], "reflect: string index out of range"),
        ("index", [NUMBERS, "0"], "cannot index slice/array with type string"),
        ("index", [NUMBERS, 1.0], "cannot index slice/array with type float64"),
        ("index", [NUMBERS, None], "cannot index slice/array with nil"),
        ("index", [{}, 5], "value has type int; should be string"),
        ("index", [{}, None], "value is nil; should be of type string"),
        ("slice", [None], "slice of untyped nil"),
        ("slice", [5], "can't slice item of type int"),
        ("slice", ["abc", 0, 1, 2], "cannot 3-index slice a string"),
        ("slice", [NUMBERS, 0, 1, 2, 3], "too many slice indexes: 4"),
        ("slice", ["abc", 2, 1], "invalid slice index: 2 > 1"),
        ("slice", [NUMBERS, 0, 3, 2], "invalid slice index: 3 > 2"),
        ("slice", ["abc", 4], "index out of range: 4"),
        ("call", [None], "call of nil"),
    ],
)
def test_invalid_builtin_call_raises_function_error(name, arguments, text):
    with pytest.raises(FunctionError) as caught:
        call(name, *arguments)
    assert str(caught.value) == text


def test_slice_keeps_the_list_type():
    part = call("slice", Slice(ANYTHING, [1, 2]), 1)
    assert part.type_name == ANYTHING


@given(st.text(), st.text())
@pytest.mark.ci
def test_strings_are_ordered_by_bytes(first, second):
    assert call("lt", first, second) == (first.encode() < second.encode())
    assert call("ge", first, second) == (first.encode() >= second.encode())
