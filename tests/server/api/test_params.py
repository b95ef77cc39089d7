"""Parsing and validation of parameters, against etcd-2.3.8.md sections 2 and 3."""

import re
from urllib.parse import parse_qsl, quote_from_bytes, quote_plus

import pytest
from hypothesis import assume, given
from hypothesis import strategies as st

from kvraft.server.api.params import (
    MAX_SHARED_QUERIES,
    NO_PARAMS,
    BadParameters,
    Params,
    get_params,
    parse_params,
    read_content_type,
)


def failure(query, form=b"", method=b"PUT"):
    with pytest.raises(BadParameters) as caught:
        parse_params(query, form, method)
    return caught.value.code.number, caught.value.cause


# In validation order: each entry is invalid, and hides all later ones.
IN_ORDER = [
    (b"prevIndex=x", 203, b'invalid value for "prevIndex"'),
    (b"waitIndex=-1", 203, b'invalid value for "waitIndex"'),
    (b"recursive=yes", 209, b'invalid value for "recursive"'),
    (b"sorted=", 209, b'invalid value for "sorted"'),
    (b"wait=tRUE", 209, b'invalid value for "wait"'),
    (b"dir", 209, b'invalid value for "dir"'),
    (b"quorum=2", 209, b'invalid value for "quorum"'),
    (b"stream=on", 209, b'invalid value for "stream"'),
    (b"prevValue=", 201, b'"prevValue" cannot be empty'),
    (b"noValueOnSuccess=maybe", 209, b'invalid value for "noValueOnSuccess"'),
    (b"ttl=1.5", 202, b'invalid value for "ttl"'),
    (b"prevExist=", 209, b"invalid value for prevExist"),
    (b"refresh=no", 209, b"invalid value for refresh"),
]


@pytest.mark.parametrize("position", range(len(IN_ORDER)))
def test_first_invalid_parameter_in_validation_order_is_reported(position):
    wrong = b"&".join(query for query, _, _ in reversed(IN_ORDER[position:]))
    assert failure(wrong) == IN_ORDER[position][1:]


@pytest.mark.parametrize(
    ("text", "number"),
    [
        (b"0", 0),
        (b"007", 7),
        (b"18446744073709551615", 2**64 - 1),
        (b"0" * 100 + b"5", 5),
    ],
)
def test_unsigned_integers_are_parsed(text, number):
    assert parse_params(b"ttl=" + text, b"", b"PUT").ttl_seconds == number
    assert parse_params(b"prevIndex=" + text, b"", b"PUT").prev_index == number


def test_unknown_parameters_are_ignored_where_they_have_no_effect():
    assert get_params(b"noValueOnSuccess=maybe&x=y&Wait=true") == NO_PARAMS
    assert parse_params(b"noValueOnSuccess=maybe", b"", b"DELETE") == NO_PARAMS
    assert parse_params(b"noValueOnSuccess=true", b"", b"POST").no_value


@pytest.mark.parametrize(
    ("form", "value"),
    [
        (b"value=plain", b"plain"),
        (b"value=a+b%20c", b"a b c"),
        (b"value=%2b%26%3D", b"+&="),
        (b"value=a=b", b"a=b"),
        (b"&&value=x&&", b"x"),
        (b"value", b""),
        (b"%76alue=x", b"x"),
        (b"value=%c3%bc%00", b"\xc3\xbc\x00"),
        (b"value=\xc3%bc", b"\xc3\xbc"),
        (b"Value=x&value=y", b"y"),
        (b"value=line\r\n", b"line\r\n"),
    ],
)
def test_form_values_are_decoded(form, value):
    assert parse_params(b"", form, b"PUT").value == value


@pytest.mark.parametrize(
    ("form", "cause"),
    [
        (b"value=%zz", b'"%zz"'),
        (b"value=%", b'"%"'),
        (b"value=%4", b'"%4"'),
        (b"value=%4&x=1", b'"%4"'),
        (b"x=%u0041", b'"%u0"'),
        (b"%gg=%hh", b'"%gg"'),
        (b"a=1&b=%41%x", b'"%x"'),
        (b'value=%"x', b'"%\\"x"'),
        (b"value=%\n\x01", b'"%\\n\\x01"'),
        (b"value=%\xff\xc3\xa9", b'"%\\xff\\xc3"'),
        (b"value=%\xc3\xa9", '"%é"'.encode()),
        (b"value=%+", b'"%+"'),
    ],
)
def test_malformed_escapes_are_rejected(form, cause):
    assert failure(b"", form) == (210, b"invalid URL escape " + cause)


def test_semicolons_are_rejected_and_form_errors_precede_query_errors():
    semicolon = (210, b"invalid semicolon separator in query")
    assert failure(b"", b"a;b=1") == semicolon
    assert failure(b"", b"value=%zz&x;y") == semicolon
    assert failure(b"value=%zz", b"a;b") == semicolon
    assert failure(b"a;b", b"value=%zz") == (210, b'invalid URL escape "%zz"')
    assert failure(b"a;b&dir=x", b"value=1") == semicolon


def test_query_cache_is_limited():
    for number in range(2 * MAX_SHARED_QUERIES):
        assert get_params(b"waitIndex=%d" % number).wait_index == number
    assert get_params(b"waitIndex=3") is get_params(b"waitIndex=3")
    long = b"recursive=true&x=" + b"y" * 100
    assert get_params(long) == get_params(long) == Params(recursive=True)


@given(st.binary(), st.binary())
def test_any_value_survives_encoding(value, other):
    for encode in (quote_plus, quote_from_bytes):
        form = f"x={encode(other)}&value={encode(value)}".encode()
        assert parse_params(b"anyBytes=true", form, b"PUT").value == value


@given(st.text(alphabet="ab=&%41+v", max_size=20))
def test_pairs_are_split_like_parse_qsl(text):
    assume(not re.search("%(?![0-9A-Fa-f]{2})", text))
    params = parse_params(text.encode(), b"", b"PUT")
    pairs = dict(reversed(parse_qsl(text, keep_blank_values=True)))
    assert params.value == pairs.get("value", "").encode()


@pytest.mark.parametrize(
    ("content_type", "form", "problem"),
    [
        (b"application/x-www-form-urlencoded", True, None),
        (b"Application/X-WWW-Form-URLEncoded", True, None),
        (b"application/x-www-form-urlencoded; charset=utf-8", True, None),
        (b'application/x-www-form-urlencoded ; a="b\\"c" ; d=e', True, None),
        (b"application/x-www-form-urlencoded;", True, None),
        (b"application/x-www-form-urlencoded; ", True, None),
        (b"application/json", False, None),
        (b"multipart/form-data; boundary=B", False, None),
        (b"text", False, None),
        (b"", False, None),
        (b";;;", False, b"mime: no media type"),
        (b" ", False, b"mime: no media type"),
        (b"a/b; =", False, b"mime: invalid media parameter"),
        (b"a/b; c", False, b"mime: invalid media parameter"),
        (b"application/x-www-form-urlencoded; =", True, b"mime: invalid media parameter"),
        (b"a/b; c=1; C=2", False, b"mime: duplicate parameter name"),
        (b"a/b; c=1; C=1", False, None),
        (b"a b", False, b"mime: expected slash after first token"),
        (b"a/", False, b"mime: expected token after slash"),
        (b"a/b c", False, b"mime: unexpected content after media subtype"),
    ],
)
def test_content_type_is_parsed(content_type, form, problem):
    assert read_content_type(content_type) == (form, problem)
