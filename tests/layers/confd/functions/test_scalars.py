"""Functions of strings, paths, integers and lists."""

from base64 import b64encode

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvraft.layers.confd.functions import keys, scalars
from kvraft.layers.confd.functions.keys import PAIRS_TYPE, Pair
from kvraft.layers.confd.functions.scalars import MAX_SEQUENCE
from kvraft.lib.go.template.signatures import FunctionError
from kvraft.lib.go.template.values import ANYTHING, STRINGS, Slice
from kvraft.lib.go.template.verbs import text_of

FUNCTIONS = {**scalars.FUNCTIONS, **keys.FUNCTIONS}


def call(name, *arguments):
    return FUNCTIONS[name].call(*arguments)


@pytest.mark.parametrize(
    ("name", "arguments", "expected"),
    [
        ("dir", ["//a"], "/"),
        ("split", ["aé", ""], ["a", "é"]),
        ("split", ["", ""], []),
        ("join", [["c", "b"], "-"], "c-b"),
        ("toUpper", ["value é ß ŉ ᾳ ǆ"], "VALUE É ß ŉ ᾼ Ǆ"),
        ("toLower", ["VALUE É İ ΣΣ"], "value é i σσ"),
        ("toUpper", ["é\udcff"], "É\ufffd"),
        ("replace", ["a-b-c", "-", "_", -7], "a_b_c"),
        ("trimSuffix", ["abab", "ab"], "ab"),
        ("base64Encode", ["é\udcff"], "w6n/"),
        ("base64Decode", ["w6n/"], "é\udcff"),
        ("base64Decode", ["VmFs\r\ndWU=\n"], "Value"),
        ("base64Decode", [""], ""),
        ("map", ["z", 1, "a", None, "z", 2], {"z": 2, "a": None}),
    ],
)
def test_string_path_and_map_functions_return_expected_values(name, arguments, expected):
    assert call(name, *arguments) == expected


@pytest.mark.parametrize(
    ("text", "offset"),
    [
        ("VmFsdQ=", 7),
        ("VmFsdQ=x", 6),
        ("VmFsdQ==x", 8),
        ("VmFsdWU=\nx", 9),
        ("VmFsdWU==", 8),
        ("=", 0),
        ("Vm\nF", 1),
        ("V===", 1),
        ("VmF_", 3),
        ("é", 0),
    ],
)
def test_invalid_base64_error_reports_byte_offset(text, offset):
    with pytest.raises(FunctionError) as caught:
        call("base64Decode", text)
    assert str(caught.value) == f"illegal base64 data at input byte {offset}"


@given(st.binary(), st.integers(0, 20))
def test_corrupt_base64_error_offset_is_within_the_input(data, at):
    text = b64encode(data).decode()
    assert call("base64Encode", call("base64Decode", text)) == text
    with pytest.raises(FunctionError) as caught:
        call("base64Decode", text[:at] + "!" + text[at:])
    assert 0 <= int(str(caught.value).rpartition(" ")[2]) <= len(text) + 1


def test_reverse_modifies_list_in_place():
    words = Slice(STRINGS, ["a", "b", "c"])
    assert call("reverse", words) is words
    assert words == ["c", "b", "a"]
    pairs = [Pair("/long", "1"), Pair("/s", "2")]
    assert call("reverse", Slice("memkv.KVPairs", pairs, PAIRS_TYPE)) == pairs
    sorted_pairs = call("sortKVByLength", Slice("memkv.KVPairs", pairs, PAIRS_TYPE))
    assert sorted_pairs == pairs[::-1]
    assert call("reverse", sorted_pairs) == pairs
    assert call("reverse", Slice(ANYTHING, [1, 2])) == [1, 2]
    assert call("reverse", "ab") == "ab"


def test_sorting_by_length_counts_bytes_and_is_stable():
    assert call("sortByLength", Slice(STRINGS, "ccc a é bb dddd x".split())) == (
        "a x é bb ccc dddd".split()
    )


@pytest.mark.parametrize(
    ("items", "text"), [(["a"], "invalid map call"), ([1, 2], "map keys must be strings")]
)
def test_map_rejects_invalid_arguments(items, text):
    with pytest.raises(FunctionError, match=f"^{text}$"):
        call("map", *items)


MIN, MAX = -(1 << 63), (1 << 63) - 1


@pytest.mark.parametrize(
    ("name", "first", "second", "result"),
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
def test_arithmetic_follows_go_int64_semantics(name, first, second, result):
    assert call(name, first, second) == result


@given(st.integers(MIN, MAX), st.integers(MIN, MAX).filter(bool))
def test_div_and_mod_are_consistent(first, second):
    remainder = call("mod", first, second)
    assert call("add", call("mul", call("div", first, second), second), remainder) == first
    assert abs(remainder) < abs(second)
    assert not remainder or (remainder < 0) == (first < 0)


def test_seq_length_is_limited():
    assert text_of(call("seq", 1, 3)) == "[1 2 3]"
    with pytest.raises(FunctionError, match=f"exceeds the limit of {MAX_SEQUENCE} numbers"):
        call("seq", 1, MAX_SEQUENCE + 1)
