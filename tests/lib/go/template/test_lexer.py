"""The tokens of templates."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvraft.lib.go.template.lexer import Kind, Token, tokens


def kinds(text):
    """The kinds of the tokens of an action."""
    found = tokens("{{" + text + "}}")
    assert found[0].kind is Kind.OPENING
    assert [token.kind for token in found[-2:]] == [Kind.CLOSING, Kind.END]
    return " ".join(token.kind.name for token in found[1:-2])


def text_of(template):
    return [token.text for token in tokens(template) if token.kind is Kind.TEXT]


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ('getv `a` "b\\"c" \'x\'', "NAME STRING STRING CHARACTER"),
        ("$ $x .a .a.b .", "VARIABLE VARIABLE FIELD FIELD FIELD DOT"),
        ("$x := 1 | f = (2)", "VARIABLE DECLARE NUMBER PIPE NAME ASSIGN LEFT NUMBER RIGHT"),
        ("-3 +4 .5 1.5.2 0x1F 1e-3 0x1p+4 1_000 2i 1+2i", " ".join(["NUMBER"] * 11)),
        ("true false nil if ifs", "BOOL BOOL NIL KEYWORD NAME"),
        ("größe_1 , @", "NAME OTHER OTHER"),
    ],
)
def test_action_is_split_into_tokens(text, expected):
    assert kinds(text) == expected


def test_tokens_record_position_and_preceding_whitespace():
    assert tokens("é{{ a\n\t.b}}") == [
        Token(Kind.TEXT, "é", 0),
        Token(Kind.OPENING, "{{", 1),
        Token(Kind.NAME, "a", 4, True),
        Token(Kind.FIELD, ".b", 7, True),
        Token(Kind.CLOSING, "}}", 9),
        Token(Kind.END, "", 11),
    ]


@pytest.mark.parametrize(
    ("template", "expected"),
    [("a {{/* }} */}} b", ["a ", " b"]), ("a {{- /* one\ntwo */ -}} b", ["a", "b"])],
)
def test_comments_produce_no_text(template, expected):
    assert text_of(template) == expected


@given(
    st.lists(st.tuples(st.booleans(), st.booleans(), st.text("a \t\r\n", max_size=6)), max_size=4),
    st.text("a \t\r\n", max_size=6),
)
def test_trim_markers_remove_whitespace(actions, first):
    template, expected = first, [first]
    for before, after, text in actions:
        template += ("{{- " if before else "{{") + "1" + (" -}}" if after else "}}") + text
        if before:
            expected[-1] = expected[-1].rstrip()
        expected.append(text.lstrip() if after else text)
    assert text_of(template) == [text for text in expected if text]


@pytest.mark.parametrize(
    ("template", "position", "message"),
    [
        ("{{a", 3, "unclosed action"),
        ("{{a\n", 4, "unclosed action"),
        ("{{/* a }}", 2, "unclosed comment"),
        ("{{/* a */ }}", 2, "comment ends before closing delimiter"),
        ('{{"a}}', 2, "unterminated quoted string"),
        ('{{"a\n"}}', 2, "unterminated quoted string"),
        ("{{`a}}", 2, "unterminated raw quoted string"),
        ("{{'a}}", 2, "unterminated character constant"),
        ("{{(1}}", 4, "unclosed left paren"),
        ("{{1)}}", 3, "unexpected right paren U+0029 ')'"),
        ("{{$x : 1}}", 5, "expected :="),
        ("{{$x=1}}", 2, "bad character U+003D '='"),
        ("{{12ab}}", 2, 'bad number syntax: "12a"'),
        ("{{1+2}}", 2, 'bad number syntax: "1+2}"'),
        ("{{\x01}}", 2, "unrecognized character in action: U+0001"),
        ("{{é€}}", 2, "bad character U+20AC '€'"),
    ],
)
def test_a_syntax_error_is_the_last_token(template, position, message):
    assert tokens(template)[-1] == Token(Kind.ERROR, message, position)


@pytest.mark.parametrize(
    ("token", "shown"),
    [
        (Token(Kind.END, "", 0), "EOF"),
        (Token(Kind.KEYWORD, "if", 0), "<if>"),
        (Token(Kind.DOT, ".", 0), "<.>"),
        (Token(Kind.STRING, '"a"', 0), '"\\"a\\""'),
        (Token(Kind.NAME, "abcdefghijk", 0), '"abcdefghij"...'),
    ],
)
def test_token_is_formatted_for_error_messages(token, shown):
    assert token.shown() == shown
