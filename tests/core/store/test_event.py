"""Strings and times in the JSON documents of events."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvraft.core.store.event import remaining_seconds, rfc3339, wrap64
from kvraft.lib.go.json_encoding import escape

NS = 1_000_000_000


@pytest.mark.parametrize(
    ("plain", "escaped"),
    [
        (b"", b""),
        (b"plain / text", b"plain / text"),
        (b'"\\', b'\\"\\\\'),
        (b"\n\r\t", b"\\n\\r\\t"),
        (b"\b\f\x00\x1f", b"\\u0008\\u000c\\u0000\\u001f"),
        (b"<&>", b"\\u003c\\u0026\\u003e"),
        ("\u2028\u2029".encode(), b"\\u2028\\u2029"),
        (b"\x7f", b"\x7f"),
        ("ü \U0001f600 \ufffd".encode(), "ü \U0001f600 \ufffd".encode()),
        (b"\xff", b"\\ufffd"),
        (b"\xe2\x82", b"\\ufffd\\ufffd"),  # one per byte of a truncated sequence
        (b"\xed\xa0\x80", b"\\ufffd\\ufffd\\ufffd"),  # a surrogate is not a character
        (b"\xc0\xaf", b"\\ufffd\\ufffd"),  # overlong
        (b"\xf4\x90\x80\x80", b"\\ufffd" * 4),  # beyond U+10FFFF
        (b"<\xffa\n\xc3\xbc", b"\\u003c\\ufffda\\n\xc3\xbc"),
        (b"\\u2028", b"\\\\u2028"),
    ],
)
def test_escape_encodes_bytes_for_a_json_string(plain: bytes, escaped: bytes) -> None:
    assert escape(plain) == escaped


@given(st.text())
def test_escaped_text_round_trips_through_json(text: str) -> None:
    escaped = escape(text.encode())
    assert json.loads(b'"%b"' % escaped) == text
    assert not set(escaped) & set(b'<>&\n\r\t"') or b'\\"' in escaped


@given(st.binary())
def test_any_bytes_become_a_json_string(value: bytes) -> None:
    shown = json.loads((b'"%b"' % escape(value)).decode())
    expected = value.decode(errors="surrogateescape")
    assert shown == "".join("\ufffd" if "\udc80" <= c <= "\udcff" else c for c in expected)


@given(st.binary(), st.binary())
def test_escaping_path_components_equals_escaping_the_path(left: bytes, right: bytes) -> None:
    assert escape(left + b"/" + right) == escape(left) + b"/" + escape(right)


@pytest.mark.parametrize(
    ("time_ns", "expected"),
    [
        (0, b"1970-01-01T00:00:00Z"),
        (1, b"1970-01-01T00:00:00.000000001Z"),
        (1_795_197_788_189_422_340, b"2026-11-20T18:03:08.18942234Z"),
        (-1, b"1969-12-31T23:59:59.999999999Z"),
        (-(1 << 63), b"1677-09-21T00:12:43.145224192Z"),
        ((1 << 63) - 1, b"2262-04-11T23:47:16.854775807Z"),
    ],
)
def test_rfc3339_formats_nanosecond_timestamps(time_ns: int, expected: bytes) -> None:
    assert rfc3339(time_ns) == expected


@pytest.mark.parametrize(
    ("left_ns", "seconds"),
    [
        (10 * NS, 10),
        (10 * NS - 1, 10),
        (9 * NS + 1, 10),
        (1, 1),
        (0, 0),
        (-1, 0),
        (-NS + 1, 0),
        (-NS, -1),
        (-6 * NS - 5, -6),
        (-(1 << 64), -9223372036),
    ],
)
def test_remaining_seconds_round_up_before_expiry_and_toward_zero_after(
    left_ns: int, seconds: int
) -> None:
    assert remaining_seconds(1000 + left_ns, 1000) == seconds


@given(st.integers())
def test_wrap64_wraps_to_a_signed_64_bit_integer(number: int) -> None:
    wrapped = wrap64(number)
    assert -(1 << 63) <= wrapped < 1 << 63
    assert (wrapped - number) % (1 << 64) == 0
