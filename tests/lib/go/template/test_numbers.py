"""Numbers as Go formats and parses them, and strings as bytes and characters."""

from decimal import Decimal

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvraft.lib.go.template.numbers import float_text, parse_bool, parse_integer, wrap
from kvraft.lib.go.template.signatures import FunctionError
from kvraft.lib.go.template.values import character, is_raw, to_bytes, to_text, well_formed

MAX = (1 << 63) - 1


@pytest.mark.parametrize(
    ("number", "text"),
    [
        (-0.0, "-0"),
        (1.5, "1.5"),
        (1234567.0, "1.234567e+06"),
        (5e-324, "5e-324"),
        (float("inf"), "+Inf"),
        (float("-inf"), "-Inf"),
        (float("nan"), "NaN"),
    ],
)
def test_float_is_formatted_in_its_shortest_form_by_default(number, text):
    assert float_text(number) == text


@given(st.floats(allow_nan=False, allow_infinity=False))
def test_shortest_float_round_trips_and_uses_go_exponent_format(number):
    text = float_text(number)
    mantissa, mark, exponent = text.partition("e")
    assert float(text) == number
    assert str(float(text)) == str(number), "the sign of zero must be kept"
    digits = mantissa.lstrip("-").replace(".", "").strip("0")
    assert (
        len(digits) == len(Decimal(repr(abs(number))).normalize().as_tuple().digits) or not number
    )
    power = Decimal(repr(number)).adjusted() if number else 0
    assert bool(mark) == (power < -4 or power >= 6)
    if mark:
        assert int(exponent) == power
        assert exponent[0] in "+-"
        assert len(exponent) >= 3
        assert len(mantissa.lstrip("-").partition(".")[0]) == 1


@pytest.mark.parametrize(
    ("number", "verb", "precision", "text"),
    [
        (3.14159, "f", None, "3.141590"),
        (3.14159, "f", 2, "3.14"),
        (2.5, "f", 0, "2"),
        (1234.5, "e", None, "1.234500e+03"),
        (1e100, "E", 1, "1.0E+100"),
        (1234567.0, "g", 3, "1.23e+06"),
        (1234567.0, "g", 10, "1234567"),
        (1e6, "G", None, "1E+06"),
    ],
)
def test_float_is_formatted_with_the_given_verb_and_precision(number, verb, precision, text):
    assert float_text(number, verb, precision) == text


@pytest.mark.parametrize(
    ("text", "number"),
    [("40", 40), ("-5", -5), ("+5", 5), ("007", 7), ("0" * 5000 + "1", 1), (str(MAX), MAX)],
)
def test_valid_integer_is_parsed(text, number):
    assert parse_integer(text) == number


@pytest.mark.parametrize("text", ["", " 5", "5 ", "1_000", "0x1", "1.0", "+", "--1", "٣", "5\n"])
def test_invalid_integer_is_rejected(text):
    with pytest.raises(FunctionError, match=r"^strconv\.Atoi: parsing \".*\": invalid syntax$"):
        parse_integer(text)


@pytest.mark.parametrize("text", [str(MAX + 1), str(-MAX - 2), "9" * 5000])
def test_integer_beyond_64_bits_is_out_of_range(text):
    with pytest.raises(FunctionError) as caught:
        parse_integer(text)
    assert str(caught.value) == f'strconv.Atoi: parsing "{text}": value out of range'


def test_parse_bool_accepts_only_go_spellings():
    assert all(map(parse_bool, "1 t T TRUE true True".split()))
    assert not any(map(parse_bool, "0 f F FALSE false False".split()))
    for text in ("yes", "tRUE", "", " true"):
        with pytest.raises(FunctionError) as caught:
            parse_bool(text)
        assert str(caught.value) == f'strconv.ParseBool: parsing "{text}": invalid syntax'


@given(st.integers())
def test_wrap_overflows_like_a_signed_64_bit_integer(number):
    wrapped = wrap(number)
    assert -MAX - 1 <= wrapped <= MAX
    assert (wrapped - number) % (1 << 64) == 0


@given(st.binary())
def test_arbitrary_bytes_round_trip_through_text(data):
    assert to_bytes(to_text(data)) == data


def test_invalid_code_points_become_replacement_characters():
    assert character(0x41) == "A"
    assert [character(code) for code in (-1, 0xD800, 0x110000)] == ["\ufffd"] * 3
    assert well_formed("a\udcff\ud800b") == "a\ufffd\ufffdb"


def test_is_raw_accepts_only_text_that_can_be_backquoted():
    assert is_raw("a\\b\té")
    assert not any(map(is_raw, ("`", "\n", "\x7f", "\ufeff", "\udcff")))
