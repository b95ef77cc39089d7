"""Quoting, and the removal of credentials."""

import ast

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvraft.lib.quoting import one_line, quote, without_credentials


@pytest.mark.parametrize(
    ("text", "left"),
    [
        ("http://user:secret@h:1/token", "http://***@h:1/token"),
        ("http://secret@h:1", "http://***@h:1"),
        ("a=http://u:secret@h:1,b=https://u:sec@ret@i:2", "a=http://***@h:1,b=https://***@i:2"),
        ('parse "http://u:secret@h": no port', 'parse "http://***@h": no port'),
        ("http://user:12/secret@h:1", "http://***@h:1"),
        ("http://h:1/,http://user:#secret@[::1]:2", "http://h:1/,http://***@[::1]:2"),
        ("http://user:se/cr?et@h:1", "http://***@h:1"),
        ("--discovery-proxy=user:secret@proxy:3128", "--discovery-proxy=***@proxy:3128"),
        ("user:secret@proxy:3128", "***@proxy:3128"),
        ("variable ETCD_DISCOVERY_PROXY=user:se=cret@h", "variable ETCD_DISCOVERY_PROXY=***@h"),
    ],
)
def test_credentials_are_redacted(text: str, left: str) -> None:
    assert without_credentials(text) == left


@pytest.mark.parametrize(
    "text",
    [
        *("http://h:1/v2/keys/me@home", "http://h/me@home", "http://[::1]:2/a:b@c"),
        *("http://h:1/v2/keys/web@10.0.0.1:80", "http://h:1/fleet/v1/units/web@1.service: 404"),
        *("mail me@home", "no such user: a@b", "http://h:1 to a@b"),
    ],
)
def test_text_without_credentials_is_unchanged(text: str) -> None:
    assert without_credentials(text) == text


def test_one_line_escapes_line_breaks_and_keeps_printable_text() -> None:
    assert one_line("a\r\nb\x1b\t\u3000👩\u200d💻") == "a\\r\\nb\\x1b\t\u3000👩\u200d💻"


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
def test_quote_escapes_text_as_in_go(text, quoted):
    assert quote(text) == quoted


def test_quote_escapes_non_ascii_on_request_and_only_the_chosen_delimiter():
    assert quote("é𝄞a", ascii_only=True) == r'"\u00e9\U0001d11ea"'
    assert quote("'", "'") == r"'\''"
    assert quote('"', "'") == "'\"'"


@given(st.text())
def test_quoted_text_is_a_valid_python_literal(text):
    assert ast.literal_eval(quote(text)) == text
    assert ast.literal_eval(quote(text, ascii_only=True)) == text
