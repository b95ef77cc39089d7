"""Values of YAML scalars; each was recorded from go-yaml 2.2.1, built with Go 1.19."""

import math

import pytest

from kvraft.lib.go.goyaml.scalars import BadScalar, Value, format_scalar, resolve, tagged

UNTAGGED: dict[str, Value] = {
    # decimal, octal, hexadecimal, binary
    "42": 42,
    "+5": 5,
    "-0": 0,
    "0644": 420,
    "0o17": 15,
    "08": 8.0,
    "0x1F": 31,
    "-0b11": -3,
    "0b102": "0b102",
    "1_000": 1000,
    "_1": "_1",
    "9223372036854775808": 9223372036854775808,
    "18446744073709551616": 18446744073709551616.0,
    "0xFFFFFFFFFFFFFFFFF": "0xFFFFFFFFFFFFFFFFF",
    # fractions
    "1.50": 1.5,
    ".5": 0.5,
    ".80_2": 0.802,
    "5.": "5.",
    "1e3": "1e3",
    "1.0e+3": 1000.0,
    "1e+400": "1e+400",
    ".inf": math.inf,
    "-.Inf": -math.inf,
    # booleans and nulls
    "y": True,
    "On": True,
    "NO": False,
    "tRUE": "tRUE",
    "~": None,
    "Null": None,
    "": None,
    # strings here, but numbers, timestamps or special values in other YAML parsers
    "22:22": "22:22",
    "2222:22": "2222:22",
    "52:54:00:12:34:56": "52:54:00:12:34:56",
    "2016-01-02": "2016-01-02",
    "2001-12-14t21:59:43.10-05:00": "2001-12-14t21:59:43.10-05:00",
    "=": "=",
    "<<": "<<",
    ".": ".",
    "-": "-",
    "1.2.3": "1.2.3",
}


def test_untagged_scalars_resolve_as_in_go_yaml():
    found = {text: resolve(text) for text in UNTAGGED}
    assert found == UNTAGGED
    assert {text: type(value) for text, value in found.items()} == {
        text: type(value) for text, value in UNTAGGED.items()
    }
    assert math.isnan(float(resolve(".NaN") or 0))


def test_tagged_scalars_are_converted_or_rejected():
    tag = "tag:yaml.org,2002:"
    for kind, text, value in (
        ("int", "5", 5),
        ("float", "5", 5.0),
        ("str", "5", "5"),
        ("bool", "off", False),
        ("null", "~", None),
        ("timestamp", "2016-01-02", "2016-01-02"),
        ("binary", "aGVs\nbG8K", "hello\n"),
        ("binary", "/w==", "\udcff"),
        ("nobody-knows", "5", "5"),
    ):
        found = tagged(tag + kind, text)
        assert (found, type(found)) == (value, type(value)), kind
    assert tagged("!vault", "5") == "5"
    for kind, text in (("int", "x"), ("bool", "5"), ("null", "x"), ("binary", "a"), ("float", "y")):
        with pytest.raises(BadScalar):
            tagged(tag + kind, text)


@pytest.mark.ci
def test_long_numbers_resolve_in_linear_time():
    """Quadratic steps would need hours for these."""
    digits = "9" * 1_000_000
    assert resolve(digits) == digits
    assert resolve(f"{digits}x") == f"{digits}x"
    assert resolve(f"0x{digits}") == f"0x{digits}"
    assert resolve(f"0.{digits}") == 1.0


def test_scalars_are_formatted_as_in_go():
    for value, text in (
        (True, "true"),
        (18446744073709551615, "18446744073709551615"),
        (1.5, "1.5"),
        (1000.0, "1000"),
        (1e-7, "0.0000001"),
        (-0.0, "-0"),
        (math.inf, "+Inf"),
        (-math.inf, "-Inf"),
        (math.nan, "NaN"),
        ("1.50", "1.50"),
    ):
        assert format_scalar(value) == text
