"""JSON in templates, and Go's errors for invalid JSON."""

import json
import re

import pytest
from hypothesis import assume, given
from hypothesis import strategies as st

from kvraft.layers.confd.functions.json_text import FUNCTIONS, MAX_JSON_DEPTH
from kvraft.lib.go.template.signatures import FunctionError
from kvraft.lib.go.template.values import ANYTHING
from kvraft.lib.go.template.verbs import text_of

VALUE = "looking for beginning of value"
KEY = "looking for beginning of object key string"


def read(text):
    """Read any document, as the only item of a list."""
    found = FUNCTIONS["jsonArray"].call(f"[{text}]")
    return found[0]


def error_message(name, text):
    with pytest.raises(FunctionError) as caught:
        FUNCTIONS[name].call(text)
    return str(caught.value)


def test_json_is_decoded_to_go_values():
    found = FUNCTIONS["json"].call(' {"a": [1, "x", null, true], "b": {"c": 2.5}, "a": [3]} ')
    assert found == {"a": [3.0], "b": {"c": 2.5}}
    assert found["a"].type_name == ANYTHING
    assert type(found["a"][0]) is float
    assert FUNCTIONS["json"].call("null") == {}
    assert text_of(FUNCTIONS["jsonArray"].call("null")) == "[]"


def test_invalid_unicode_becomes_replacement_character():
    assert read(r'"\ud800a\ud83d\ude00"') == "\ufffda\U0001f600"
    assert read('{"\udcff": "\udcc3"}') == {"\ufffd": "\ufffd"}


@pytest.mark.parametrize(
    ("name", "text", "found"),
    [
        ("json", "1", "number into Go value of type map[string]interface {}"),
        ("json", '"a"', "string into Go value of type map[string]interface {}"),
        ("jsonArray", "true", "bool into Go value of type []interface {}"),
        ("jsonArray", "[1e999]", "number 1e999 into Go value of type float64"),
    ],
)
def test_wrong_type_raises_go_unmarshal_error(name, text, found):
    assert error_message(name, text) == f"json: cannot unmarshal {found}"


@pytest.mark.parametrize(
    ("text", "found"),
    [
        ("{b", f"'b' {KEY}"),
        ("NaN", f"'N' {VALUE}"),
        ("[-Infinity]", "'I' in numeric literal"),
        ("\ufeff{}", f"'ï' {VALUE}"),
        ("é", f"'Ã' {VALUE}"),
    ],
)
def test_invalid_json_raises_go_syntax_error(text, found):
    assert error_message("json", text) == f"invalid character {found}"


def test_nesting_depth_is_limited():
    assert read("[" * (MAX_JSON_DEPTH - 1) + "]" * (MAX_JSON_DEPTH - 1)) is not None
    for depth in (MAX_JSON_DEPTH + 1, 100_000):
        assert error_message("jsonArray", "[" * depth + "]" * depth) == "exceeded max depth"


@given(st.text(alphabet='[]{}:,"\\ truefalsn0123.-+eu\n'))
def test_parser_accepts_and_rejects_the_same_input_as_python(text):
    assume(re.search("e[+]?[0-9]{3}", text) is None)  # infinite to Python
    try:
        expected = json.loads(f"[{text}]", parse_int=float)
    except ValueError:
        assert error_message("jsonArray", f"[{text}]").startswith(
            ("invalid character", "unexpected end")
        )
    else:
        assert FUNCTIONS["jsonArray"].call(f"[{text}]") == expected
