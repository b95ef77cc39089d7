"""Strings as bytes, as characters, and between quotes."""

from __future__ import annotations

import ast

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvraft.lib.go.template.values import character, is_raw, to_bytes, to_text, well_formed
from kvraft.lib.quoting import quote


@pytest.mark.parametrize(
    ("text", "quoted"),
    [
        ("", '""'),
        ("a\tb\n\r\a\b\f\v", r'"a\tb\n\r\a\b\f\v"'),
        ("\"'\\", '"\\"\'\\\\"'),
        ("\x00\x1f\x7f", r'"\x00\x1f\x7f"'),
        ("é☃\ufffd", '"é☃\ufffd"'),
        ("\xa0\u2028\ufeff", r'"\u00a0\u2028\ufeff"'),
        ("\U000e0001", r'"\U000e0001"'),
        ("\udcff", r'"\xff"'),
    ],
)
def test_quote(text, quoted):
    assert quote(text) == quoted


def test_quote_in_ascii_and_as_a_character():
    assert quote("é𝄞a", ascii_only=True) == r'"\u00e9\U0001d11ea"'
    assert quote("'", "'") == r"'\''"
    assert quote('"', "'") == "'\"'"


@given(st.text())
def test_python_reads_what_is_quoted(text):
    assert ast.literal_eval(quote(text)) == text
    assert ast.literal_eval(quote(text, ascii_only=True)) == text


@given(st.binary())
def test_any_bytes_are_a_string(data):
    assert to_bytes(to_text(data)) == data


def test_characters_that_do_not_exist():
    assert character(0x41) == "A"
    assert [character(code) for code in (-1, 0xD800, 0x110000)] == ["\ufffd"] * 3
    assert well_formed("a\udcff\ud800b") == "a\ufffd\ufffdb"


def test_between_backquotes():
    assert is_raw("a\\b\té")
    assert not any(map(is_raw, ("`", "\n", "\x7f", "\ufeff", "\udcff")))
