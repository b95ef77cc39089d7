"""Parses JSON, and reports syntax errors at the positions and with the messages of Go's parser.

Users search for these messages, which appear in the output of commands and in errors about their
own files. Pure.
"""

import json
import re
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from kvraft.lib.quoting import quote

_SPACE: Final = re.compile(r"[ \t\r\n]*")
_NUMBER: Final = re.compile(r"-?(?:0|[1-9][0-9]*)(?:\.[0-9]+)?(?:[eE][+-]?[0-9]+)?")
_BAD_NUMBER: Final = re.compile(
    r"(?P<minus>-)(?![0-9])"
    r"|-?(?:0|[1-9][0-9]*)(?P<point>\.)(?![0-9])"
    r"|-?(?:0|[1-9][0-9]*)(?:\.[0-9]+)?(?P<exponent>[eE][+-]?+)(?![0-9])"
)
_IN_NUMBER: Final = {
    "minus": "in numeric literal",
    "point": "after decimal point in numeric literal",
    "exponent": "in exponent of numeric literal",
}
_STRING: Final = re.compile(r'"(?:[^"\\\x00-\x1f]|\\["\\/bfnrt]|\\u[0-9a-fA-F]{4})*')
_WORDS: Final = ("true", "false", "null")
_UNEXPECTED_END: Final = "unexpected end of JSON input"
_KINDS: Final = {str: "string", bool: "bool", int: "number", float: "number", list: "array"}
# Python's parser goes much deeper than the recursive code that reads its result can, so `load`
# enforces this limit on nesting.
MAX_DEPTH: Final = 1000


class JsonError(ValueError):
    """The text is not valid JSON."""


def load(text: str, convert: Callable[[dict[str, object]], object] | None = None) -> object:
    """Parse a JSON text; `convert` replaces each object once it is parsed. Raises JsonError."""
    with suppress(RecursionError, ValueError):
        value: object = json.loads(text, object_hook=convert, parse_constant=reject_constant)
        if _depth(value) <= MAX_DEPTH:
            return value
    # The search for the error runs in Python, so only a rejected text pays for it.
    raise JsonError(
        syntax_error(text) or "the JSON is nested too deeply, or contains a number that is too long"
    )


def reject_constant(name: str) -> object:
    """Reject `NaN` and `Infinity`, which Python would accept."""
    raise ValueError(name)


def _depth(value: object) -> int:
    depth, level = 0, [value]
    while containers := [one for one in level if isinstance(one, list | dict)]:
        depth += 1
        level = [x for one in containers for x in (one.values() if isinstance(one, dict) else one)]
    return depth


def kind(value: object) -> str:
    """Go's name for the type of a value, for error messages."""
    return _KINDS.get(type(value), "object")


class _SyntaxErrorAt(Exception):
    """The position of a syntax error, and what was expected there."""

    def __init__(self, place: int, expected: str) -> None:
        super().__init__(place, expected)
        self.place = place
        self.expected = expected


def syntax_error(text: str) -> str | None:
    """Return Go's message for the first syntax error; None if the text is valid JSON."""
    try:
        end = _skip_space(text, _skip_value(text, 0))
        if end < len(text):
            raise _SyntaxErrorAt(end, "after top-level value")
    except _SyntaxErrorAt as stop:
        if stop.place >= len(text):
            return _UNEXPECTED_END
        return f"invalid character {_character(text[stop.place])} {stop.expected}"
    return None


def _character(found: str) -> str:
    return quote(found, "'")


def _skip_space(text: str, at: int) -> int:
    found = _SPACE.match(text, at)
    assert found is not None
    return found.end()


def _skip_value(text: str, at: int) -> int:
    """Skip whitespace and one value, and return its end; iterative, since nesting may be deep."""
    # This stack holds the closing character of each object or array that is still open.
    open_parts: list[str] = []
    while True:
        at = _skip_space(text, at)
        first = text[at : at + 1]
        if first in ("{", "["):
            at = _skip_space(text, at + 1)
            close = "}" if first == "{" else "]"
            if text[at : at + 1] != close:
                open_parts.append(close)
                if first == "{":
                    at = _skip_key(text, at, "looking for beginning of object key string")
                continue
            at += 1
        else:
            at = _skip_scalar(text, at)
        # a value has ended, and perhaps some of the objects and arrays around it
        while open_parts:
            at = _skip_space(text, at)
            close = open_parts[-1]
            found = text[at : at + 1]
            if found == ",":
                at += 1
                if close == "}":
                    at = _skip_key(
                        text, _skip_space(text, at), "looking for beginning of object key string"
                    )
                break
            if found != close:
                what = "object key:value pair" if close == "}" else "array element"
                raise _SyntaxErrorAt(at, f"after {what}")
            open_parts.pop()
            at += 1
        else:
            return at


def _skip_key(text: str, at: int, expected: str) -> int:
    """Skip an object key and its colon, and return the position after them."""
    if text[at : at + 1] != '"':
        raise _SyntaxErrorAt(at, expected)
    at = _skip_space(text, _skip_string(text, at))
    if text[at : at + 1] != ":":
        raise _SyntaxErrorAt(at, "after object key")
    return at + 1


def _skip_scalar(text: str, at: int) -> int:
    first = text[at : at + 1]
    if first == '"':
        return _skip_string(text, at)
    if first and first in "-0123456789":
        return _skip_number(text, at)
    for word in _WORDS:
        if first == word[0:1]:
            for offset, letter in enumerate(word):
                if text[at + offset : at + offset + 1] != letter:
                    raise _SyntaxErrorAt(
                        at + offset, f"in literal {word} (expecting {_character(letter)})"
                    )
            return at + len(word)
    raise _SyntaxErrorAt(at, "looking for beginning of value")


def _skip_number(text: str, at: int) -> int:
    bad = _BAD_NUMBER.match(text, at)
    if bad is not None and bad.lastgroup is not None:
        raise _SyntaxErrorAt(bad.end(), _IN_NUMBER[bad.lastgroup])
    found = _NUMBER.match(text, at)
    assert found is not None
    return found.end()


def _skip_string(text: str, at: int) -> int:
    found = _STRING.match(text, at)
    assert found is not None
    end = found.end()
    if text[end : end + 1] == '"':
        return end + 1
    if text[end : end + 1] != "\\":
        raise _SyntaxErrorAt(end, "in string literal")
    if text[end + 1 : end + 2] != "u":
        raise _SyntaxErrorAt(end + 1, "in string escape code")
    bad = end + 2
    while text[bad : bad + 1] and text[bad] in "0123456789abcdefABCDEF":
        bad += 1
    raise _SyntaxErrorAt(bad, "in \\u hexadecimal character escape")
