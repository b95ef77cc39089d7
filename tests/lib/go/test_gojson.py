"""Go's error messages for invalid JSON."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvraft.lib.go import gojson
from kvraft.lib.go.gojson import syntax_error

VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False, allow_infinity=False)
    | st.text(),
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(st.text(), inner, max_size=4),
)  # fmt: skip


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("garbage", "invalid character 'g' looking for beginning of value"),
        ("<html>", "invalid character '<' looking for beginning of value"),
        ("'x'", r"invalid character '\'' looking for beginning of value"),
        ("é", "invalid character 'é' looking for beginning of value"),
        ("404 page not found\n", "invalid character 'p' after top-level value"),
        ("{} {}", "invalid character '{' after top-level value"),
        ('""""', "invalid character '\"' after top-level value"),
        ("{a", "invalid character 'a' looking for beginning of object key string"),
        ('{"a":1,}', "invalid character '}' looking for beginning of object key string"),
        ('{"a" 1}', "invalid character '1' after object key"),
        ('{"a":1 "b"', "invalid character '\"' after object key:value pair"),
        ("[1 2]", "invalid character '2' after array element"),
        ("[1,]", "invalid character ']' looking for beginning of value"),
        ('"a\nb"', r"invalid character '\n' in string literal"),
        (r'"\x"', "invalid character 'x' in string escape code"),
        (r'"\u12g4"', r"invalid character 'g' in \u hexadecimal character escape"),
        ("-x", "invalid character 'x' in numeric literal"),
        ("1.x", "invalid character 'x' after decimal point in numeric literal"),
        ("1e+x", "invalid character 'x' in exponent of numeric literal"),
        ("[1.5ex]", "invalid character 'x' in exponent of numeric literal"),
        ("[1.5.2]", "invalid character '.' after array element"),
        ('{"a":1]', "invalid character ']' after object key:value pair"),
        ('{"a":}', "invalid character '}' looking for beginning of value"),
        ("[}", "invalid character '}' looking for beginning of value"),
        ("[1}", "invalid character '}' after array element"),
        ("[\\]", r"invalid character '\\' looking for beginning of value"),
        ('"a\x01"', r"invalid character '\x01' in string literal"),
        ("01", "invalid character '1' after top-level value"),
        ("nope", "invalid character 'o' in literal null (expecting 'u')"),
        ("tree", "invalid character 'e' in literal true (expecting 'u')"),
    ],
)
def test_invalid_character_is_reported_as_in_go(text: str, error: str) -> None:
    assert syntax_error(text) == error


@pytest.mark.parametrize(
    "text",
    ["", " ", "{", "[1", "[1,", '{"a"', '{"a":', '"abc', '"\\', '"\\u12', "tr", "-", "1.", "1e"],
)
def test_truncated_json_reports_unexpected_end(text: str) -> None:
    assert syntax_error(text) == "unexpected end of JSON input"


@pytest.mark.ci
@given(VALUES)
def test_valid_json_has_no_syntax_error(value: object) -> None:
    assert syntax_error(json.dumps(value)) is None
    assert syntax_error(json.dumps(value, indent=2, ensure_ascii=False)) is None


@given(st.text(alphabet='{}[]":,\\ tru1-.e\nu0'))
def test_syntax_check_agrees_with_json_loads(text: str) -> None:
    try:
        json.loads(text)
    except ValueError:
        assert syntax_error(text) is not None
    else:
        assert syntax_error(text) is None


def test_load_does_not_scan_valid_json_in_python(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(gojson, "syntax_error", None)
    assert gojson.load('{"a": [1, null]}') == {"a": [1, None]}


@pytest.mark.parametrize(
    "text", ["NaN", "[Infinity]", "[-Infinity]", "\ufeff1", '"\n"', "[" * 5000]
)
def test_load_rejects_what_go_rejects(text: str) -> None:
    with pytest.raises(gojson.JsonError) as raised:
        gojson.load(text)
    assert str(raised.value) == syntax_error(text)
