"""The values of constants in templates."""

import pytest

from kvraft.lib.go.template.constants import Number, character, number, string


@pytest.mark.parametrize(
    ("source", "meaning"),
    [
        ('""', ""),
        ('"é"', "é"),
        (r'"\a\b\f\n\r\t\v\\\""', '\a\b\f\n\r\t\v\\"'),
        (r'"\x41\101\u00e9\U0001F600"', "AA\u00e9\U0001f600"),
        (r'"\xc3\xa9"', "é"),
        (r'"\xff"', "\udcff"),
        ("`a\\n\r\n`", "a\\n\n"),
    ],
)
def test_string_literal_is_unquoted(source, meaning):
    assert string(source) == meaning


@pytest.mark.parametrize("escape", [r"\'", r"\z", r"\x4", r"\400", r"\ud800", r"\U00110000"])
def test_invalid_escape_in_a_string_is_rejected(escape):
    with pytest.raises(ValueError, match="invalid syntax"):
        string(f'"{escape}"')


@pytest.mark.parametrize(
    ("source", "code"), [("'a'", 97), ("'é'", 233), (r"'\n'", 10), (r"'\''", 39), (r"'\xff'", 255)]
)
def test_character_literal_evaluates_to_its_code_point(source, code):
    assert character(source) == Number(code, code, code)


def test_empty_character_literal_is_a_syntax_error():
    with pytest.raises(ValueError, match="invalid syntax"):
        character("''")


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("0x1F", Number(31, 31, 31.0)),
        ("-0b101", Number(-5, -5, -5.0)),
        ("0o17", Number(15, 15, 15.0)),
        ("0_17", Number(15, 15, 15.0)),
        ("+1_000", Number(1000, 1000, 1000.0)),
        ("1.0", Number(1.0, 1, 1.0)),
        ("1e3", Number(1000.0, 1000, 1000.0)),
        ("1.5", Number(1.5, None, 1.5)),
        ("1e30", Number(1e30, None, 1e30)),
        ("0x1.8p1", Number(3.0, 3, 3.0)),
        ("2i", Number(2j, None, None)),
        ("1-2i", Number(1 - 2j, None, None)),
        ("0i", Number(0j, 0, 0.0)),
        ("9223372036854775807", Number(2**63 - 1, 2**63 - 1, 2.0**63)),
    ],
)
def test_number_literal_has_the_expected_value_and_type(source, expected):
    found = number(source)
    assert found == expected
    assert type(found.value) is type(expected.value)


@pytest.mark.parametrize(
    ("source", "message"),
    [
        ("08", 'integer overflow: "08"'),
        ("9223372036854775808", 'integer overflow: "9223372036854775808"'),
        ("1e999", 'illegal number syntax: "1e999"'),
        ("1__0", 'illegal number syntax: "1__0"'),
        ("+", 'illegal number syntax: "\\+"'),
        ("0x", 'illegal number syntax: "0x"'),
        ("0x1.8", 'illegal number syntax: "0x1.8"'),
        ("0x1i", 'illegal number syntax: "0x1i"'),
    ],
)
def test_invalid_number_is_rejected(source, message):
    with pytest.raises(ValueError, match=message):
        number(source)
