r"""Glob patterns with the syntax of Go's path.Match; a pattern must match the whole text.

    *        any characters except `/`
    ?        one character except `/`
    [a-c]    one of these characters; [^a-c] any other character
    \        escapes the next character

Matching takes time proportional to the length of the text times that of the pattern: each `*` stops
at the first match of the text before the next `*`, and never backtracks. Used by confd and fleet.
"""

import re
from typing import Final

_SPECIAL: Final = re.compile(r"[*?\[\\]")
# These are errors in a character class unless escaped; the empty string is the pattern's end.
_NO_CHARACTER: Final = ("", "-", "]")
_NEVER: Final = "(?!)"
_ALWAYS: Final = "(?s:.)"


class PatternError(ValueError):
    """An unterminated pattern, which matches nothing."""


def literal_start(pattern: str) -> str:
    """The literal prefix of every matching text."""
    return _SPECIAL.split(pattern, maxsplit=1)[0]


def translate(pattern: str) -> re.Pattern[str]:
    """Translate a glob to a regular expression for `fullmatch`. Raises PatternError."""
    chunks = [""]
    at = 0
    while at < len(pattern):
        each = pattern[at]
        if each == "*":
            at += 1
            if pattern[at : at + 1] != "*":
                chunks.append("")
        elif each == "?":
            at += 1
            chunks[-1] += "[^/]"
        elif each == "[":
            text, at = _translate_class(pattern, at + 1)
            chunks[-1] += text
        else:
            each, at = _read_character(pattern, at)
            chunks[-1] += re.escape(each)
    first, *others = chunks
    if not others:
        return re.compile(first)
    *middle, last = others
    return re.compile(first + "".join(f"(?>[^/]*?{chunk})" for chunk in middle) + f"[^/]*{last}")


def _translate_class(pattern: str, at: int) -> tuple[str, int]:
    """Translate the class that opens before `at`; also returns the position after it."""
    negated = pattern[at : at + 1] == "^"
    at += negated
    start = at
    ranges = ""
    while at == start or pattern[at : at + 1] != "]":
        low, at = _read_character(pattern, at, _NO_CHARACTER)
        high = low
        if pattern[at : at + 1] == "-":
            high, at = _read_character(pattern, at + 1, _NO_CHARACTER)
        if low <= high:
            ranges += f"{re.escape(low)}-{re.escape(high)}"
    if not ranges:
        return _ALWAYS if negated else _NEVER, at + 1
    return f"[{'^' if negated else ''}{ranges}]", at + 1


def _read_character(pattern: str, at: int, forbidden: tuple[str, ...] = ("",)) -> tuple[str, int]:
    """Return the possibly escaped character at `at`, and the position after it."""
    found = pattern[at : at + 1]
    if found == "\\":
        at += 1
        found = pattern[at : at + 1]
        forbidden = ("",)
    if found in forbidden:
        raise PatternError("syntax error in pattern")
    return found, at + 1
