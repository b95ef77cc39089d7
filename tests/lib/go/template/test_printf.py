"""`print`, `println` and `printf` produce the same output as in Go."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvraft.lib.go.template.printf import join, sprintf, sprintln
from kvraft.lib.go.template.signatures import function
from kvraft.lib.go.template.values import ANYTHING, MISSING, STRINGS, Integer, Slice, Struct
from kvraft.lib.go.template.verbs import text_of
from kvraft.lib.quoting import quote


class Pair(Struct):
    """A struct with two fields."""

    type_name = "memkv.KVPair"

    def fields(self):
        return {"Key": "/k", "Value": "v"}


class Time(Pair):
    """A struct with a `String` method."""

    type_name = "time.Time"

    def methods(self):
        return {"String": function("() string")(lambda: "noon")}


WORDS = Slice(STRINGS, ["a", "b"])
NESTED = {"b": Slice(ANYTHING, [1.0, "x", None, True, {"k": "v"}]), "a": {"z": 1.5, "y": None}}


@pytest.mark.parametrize(
    ("value", "text"),
    [
        ("a b", "a b"),
        (7, "7"),
        (True, "true"),
        (1e6, "1e+06"),
        (2j, "(0+2i)"),
        (None, "<nil>"),
        (MISSING, "<nil>"),
        (Integer(98, "uint8"), "98"),
        (WORDS, "[a b]"),
        (Slice(STRINGS), "[]"),
        ({}, "map[]"),
        (NESTED, "map[a:map[y:<nil> z:1.5] b:[1 x <nil> true map[k:v]]]"),
        (Pair(), "{/k v}"),
        (Time(), "noon"),
        (Slice("[]time.Time", [Time()]), "[noon]"),
    ],
)
def test_values_have_the_default_format_of_go(value, text):
    assert text_of(value) == text
    assert sprintf("%v", [value]) == text


@pytest.mark.parametrize(
    ("template", "operands", "text"),
    [
        ("100%%", [], "100%"),
        ("%d %5d|%-5d|%05d|%+d|% d", [1, 2, 3, -4, 5, 6], "1     2|3    |-0004|+5| 6"),
        ("%.3d|%6.3d|%06.3d|%.0d|", [7, 7, 7, 0], "007|   007|   007||"),
        ("%b %o %O %x %X", [5, 8, 8, 255, 255], "101 10 0o10 ff FF"),
        ("%#b %#o %#x %#X %x", [5, 8, 255, 255, -255], "0b101 010 0xff 0XFF -ff"),
        ("%#08x", [255], "0x000000ff"),
        ("%c%c %U %#U %#U", [0x65E5, -1, 0x65E5, 0x65E5, 7], "日\ufffd U+65E5 U+65E5 '日' U+0007"),
        ("%q %+q %q", [233, 233, 39], r"'é' '\u00e9' '\''"),
        ("%t|%6t|%-6t|", [True, True, False], "true|  true|false |"),
        ("%6s|%-6s|%06s|%.2s", ["é", "é", "é", "日本語"], "     é|é     |00000é|日本"),
        (
            "%x %X % x %#x %# X|%x|%.1x",
            ["hi"] * 5 + ["", "hi"],
            "6869 6869 68 69 0x6869 0X68 0X69||68",
        ),
        ("%q %#q %#q", ['a"b', "a\\b", "a`b"], '"a\\"b" `a\\b` "a`b"'),
        ("%08.3f|%6.2f|%+.1f|% .1f", [3.14159, 3.14159, 2.0, 2.0], "0003.142|  3.14|+2.0| 2.0"),
        (
            "%e %E %g %G %F",
            [1e6, 1e6, 1e6, 1e6, 0.5],
            "1.000000e+06 1.000000E+06 1e+06 1E+06 0.500000",
        ),
        ("%+08.1f|%-8.1f|%08.1f", [1.5, 1.5, -1.5], "+00001.5|1.5     |-00001.5"),
        (
            "%#g %#g %#.0f %#.3g %#g",
            [1.0, 0.0, 2.0, 1e10, 1e-10],
            "1.00000 0.00000 2. 1.00e+10 1.00000e-10",
        ),
        (
            "%5v|%05f|%+v|%f|% f",
            [float("inf")] * 2 + [float("nan")] * 3,
            " +Inf| +Inf|NaN|NaN| NaN",
        ),
        ("%#.0e %#G", [2.0, 1e10], "2.e+00 1.00000E+10"),
        ("%.1f", [1.25 + 2j], "(1.2+2.0i)"),
        ("%v %+v %#v", [Pair()] * 3, '{/k v} {Key:/k Value:v} memkv.KVPair{Key:"/k", Value:"v"}'),
        ("%#v %#v %#v", ["s", 1, True], '"s" 1 true'),
        ("%#v %#v", [WORDS, Integer(98, "uint8")], '[]string{"a", "b"} 0x62'),
        ("%#v", [{"a": None, "b": 1.0}], 'map[string]interface {}{"a":interface {}(nil), "b":1}'),
        ("%q %x %5s|", [WORDS, WORDS, WORDS], '["a" "b"] [61 62] [    a     b]|'),
        ("%T %T %T %T %T", [1, "s", 1.5, WORDS, None], "int string float64 []string <nil>"),
        ("%q|%d", [Time(), Time()], '"noon"|{%!d(string=/k) %!d(string=v)}'),
        ("%*d|%-*d|%*d|", [5, 42, 5, 42, -5, 42], "   42|42   |42   |"),
        ("%.*f|%[3]*.[2]*[1]f", [2, 1.0], "1.00|%!(BADWIDTH)%!(BADPREC)%!f(BADINDEX)"),
        ("%[3]*.[2]*[1]f", [12.0, 2, 6], " 12.00"),
        ("%[1]d %d %[1]q", [65, 66], "65 66 'A'"),
    ],
)
def test_sprintf_formats_operands_as_in_go(template, operands, text):
    assert sprintf(template, operands) == text


@pytest.mark.parametrize(
    ("template", "operands", "text"),
    [
        ("%d", ["x"], "%!d(string=x)"),
        ("%s %s", [5, None], "%!s(int=5) %!s(<nil>)"),
        ("%d %d", [1], "1 %!d(MISSING)"),
        ("%d", [1, 2, "a"], "1%!(EXTRA int=2, string=a)"),
        ("", [None], "%!(EXTRA <nil>)"),
        ("%z %t %d", [1, 1, True], "%!z(int=1) %!t(int=1) %!d(bool=true)"),
        ("%s %x", [1.5, 1j], "%!s(float64=1.5) %!x(complex128=(0+1i))"),
        ("%d", [WORDS], "[%!d(string=a) %!d(string=b)]"),
        ("%", [], "%!(NOVERB)"),
        ("%-", [], "%!(NOVERB)"),
        ("%!", [], "%!!(MISSING)"),
        ("%[3]d", [1, 2], "%!d(BADINDEX)"),
        ("%[0]d %[x]d %[]d", [1], "%!d(BADINDEX) %!d(BADINDEX) %!d(BADINDEX)"),
        ("%[1]2d", [1], "%!d(BADINDEX)"),
        ("%[1].2d", [1], "%!d(BADINDEX)"),
        ("%[1", [1], "%!(NOVERB)"),
        ("%[5]d %[2]d %d", [1, 2, 3], "%!d(BADINDEX) 2 3"),
        ("%d %[3]d %d", [1, 2], "1 %!d(BADINDEX) 2"),
        ("%[d", [2, 1], "%!d(BADINDEX)"),
        ("%]d", [2, 1], "%!](int=2)d%!(EXTRA int=1)"),
        ("%.[]", [], "%!](BADINDEX)"),
        ("%.", [3], "%!.(int=3)"),
        ("%s %.2", ["a"], "a %!(NOVERB)"),
        ("%*d", ["a", 5], "%!(BADWIDTH)5"),
        ("%*d %6d", [5, "foo", True], "%!d(string=  foo) %!d(bool=  true)"),
        ("%*d", [10_000_000, 5], "%!(BADWIDTH)5"),
        ("%.*d", [-1, 5], "%!(BADPREC)5"),
        ("%10000000d", [5], "%!(NOVERB)%!(EXTRA int=5)"),
    ],
)
def test_printf_errors_appear_in_the_output(template, operands, text):
    assert sprintf(template, operands) == text


def test_print_adds_spaces_between_non_string_operands():
    assert join([1, 2, "a", "b", 3, 4]) == "1 2ab3 4"
    assert join([True, None]) == "true <nil>"
    assert join([]) == ""
    assert sprintln(["x", 1]) == "x 1\n"
    assert sprintln([]) == "\n"


@given(st.integers(-(1 << 63), (1 << 63) - 1), st.integers(0, 30), st.sampled_from(["", "-", "0"]))
def test_integer_formats_match_python(number, width, flag):
    align = {"": ">", "-": "<", "0": "0="}[flag]
    for verb in "dxXob":
        assert sprintf(f"%{flag}{width or ''}{verb}", [number]) == f"{number:{align}{width}{verb}}"


@given(st.text(), st.integers(0, 20))
def test_string_formats_match_python(text, width):
    assert (
        sprintf(f"%{width or ''}s|%-{width or ''}s", [text] * 2)
        == f"{text:>{width}}|{text:<{width}}"
    )
    assert sprintf("%q", [text]) == quote(text)
    assert sprintf("%x", [text]) == text.encode().hex()


@given(
    st.text(alphabet="%[]1230.*-+# dsqxvfgTUce\u00e9"),
    st.lists(st.sampled_from([1, "s", 2.5, None, WORDS])),
)
def test_arbitrary_format_does_not_crash(template, operands):
    text = sprintf(template, operands)
    assert "%" in template or text.startswith(template)
