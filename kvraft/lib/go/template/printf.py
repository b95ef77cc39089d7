"""The template functions `print`, `println` and `printf`, with Go's format strings.

    %[flags][width][.precision]verb

`*` takes the width or precision from the operands; `[2]` before a `*` or a verb selects an operand.
An invalid format string does not stop the rendering: the error appears in the output.

`verbs` formats the values.
"""

import re
from collections.abc import Sequence
from functools import lru_cache
from typing import Final

from kvraft.lib.go.template.values import MISSING, type_name
from kvraft.lib.go.template.verbs import PLAIN, Style, format_verb, text_of

# The limit for a width, a precision or an operand's index. Go has the same limit for `*` operands.
MAX_PRINTF_NUMBER: Final = 1_000_000

# Most directives have neither `*` nor `[n]`, and short numbers.
_USUAL: Final = re.compile(r"([-+# 0]*)([0-9]{0,6})(?:\.([0-9]{0,6}))?([a-zA-Z%])")
_FLAGS: Final = re.compile("[-+# 0]*")
_NUMBER: Final = re.compile("[0-9]*")


def join(operands: Sequence[object]) -> str:
    """Go's `Sprint`: join the operands, with a space where neither neighbor is a string."""
    pieces: list[str] = []
    after_string = True
    for operand in operands:
        is_string = isinstance(operand, str)
        if not is_string and not after_string:
            pieces.append(" ")
        pieces.append(text_of(operand))
        after_string = is_string
    return "".join(pieces)


def sprintln(operands: Sequence[object]) -> str:
    """Go's `Sprintln`: join the operands with spaces, and append a newline."""
    return " ".join(map(text_of, operands)) + "\n"


def sprintf(template: str, operands: Sequence[object]) -> str:
    """Go's `Sprintf`: replace the directives in `template`."""
    return _Printf(template, operands).result()


class _Printf:
    """The state of one `printf`."""

    def __init__(self, template: str, operands: Sequence[object]) -> None:
        self._template = template
        self._operands = operands
        self._at = 0
        self._operand = 0
        self._reordered = False
        self._index_is_valid = True  # for the current directive
        self._pieces: list[str] = []

    def result(self) -> str:
        """Replace all directives; to be called once."""
        while (start := self._template.find("%", self._at)) >= 0:
            self._pieces.append(self._template[self._at : start])
            self._at = start + 1
            self._expand_directive()
        self._pieces.append(self._template[self._at :])
        if not self._reordered and self._operand < len(self._operands):
            extra = ", ".join(map(_format_with_type, self._operands[self._operand :]))
            self._pieces.append(f"%!(EXTRA {extra})")
        return "".join(self._pieces)

    def _expand_directive(self) -> None:
        self._index_is_valid = True
        match = _USUAL.match(self._template, self._at)
        if match is None:
            verb, style = self._parse_directive()
        else:
            self._at = match.end()
            flags, width, precision, verb = match.groups()
            style = _make_style(
                flags, verb, int(width or 0), None if precision is None else int(precision or 0)
            )
        self._pieces.append(self._format_operand(verb, style))

    def _parse_directive(self) -> tuple[str, Style]:
        """Parse the verb and style of a directive that the fast path does not match."""
        flags = self._take(_FLAGS)
        indexed = self._parse_index()
        starred = self._next() == "*"
        width = self._parse_size("%!(BADWIDTH)")
        self._index_is_valid &= starred or not indexed or width is None
        indexed &= not starred
        precision = None
        if self._next() == "." and self._at + 1 < len(self._template):
            self._at += 1
            self._index_is_valid &= not indexed
            indexed = self._parse_index()
            if self._next() == "*":
                indexed = False
                precision = self._parse_size("%!(BADPREC)", least=0)
            else:
                precision = self._parse_size("") or 0
        if not indexed:
            self._parse_index()
        verb = self._next()
        self._at += 1
        return verb, _make_style(flags, verb, width or 0, precision)

    def _format_operand(self, verb: str, style: Style) -> str:
        if not verb:
            return "%!(NOVERB)"
        if verb == "%":
            return "%"
        if not self._index_is_valid:
            return f"%!{verb}(BADINDEX)"
        if self._operand >= len(self._operands):
            return f"%!{verb}(MISSING)"
        self._operand += 1
        return format_verb(self._operands[self._operand - 1], verb, style)

    def _parse_size(self, problem: str, least: int = -MAX_PRINTF_NUMBER) -> int | None:
        """Parse an optional width or precision: digits, or an operand of at least `least`."""
        if self._next() != "*":
            digits = self._take(_NUMBER)
            size = _parse_bounded_int(digits)
            if digits and size is None:
                self._at = len(self._template)
            return size
        self._at += 1
        if self._operand < len(self._operands):
            operand = self._operands[self._operand]
            self._operand += 1
            if isinstance(operand, int) and not isinstance(operand, bool):
                if least <= operand <= MAX_PRINTF_NUMBER:
                    return operand
        self._pieces.append(problem)
        return None

    def _parse_index(self) -> bool:
        """Read `[n]` if it comes next; it selects the n-th operand."""
        if self._next() != "[":
            return False
        self._reordered = True
        start = self._at + 1
        end = self._template.find("]", start)
        # Go treats `[]` at the very end of the format as an unclosed bracket.
        if end < 0 or len(self._template) < start + 2:
            self._at = start
            self._index_is_valid = False
            return False
        self._at = end + 1
        inside = self._template[start:end]
        number = _parse_bounded_int(inside) if _NUMBER.fullmatch(inside) else None
        if number is not None and 0 < number <= len(self._operands):
            self._operand = number - 1
        else:
            self._index_is_valid = False
        return number is not None

    def _next(self) -> str:
        return self._template[self._at : self._at + 1]

    def _take(self, pattern: re.Pattern[str]) -> str:
        match = pattern.match(self._template, self._at)
        assert match is not None, "these patterns match nothing as well"
        self._at = match.end()
        return match[0]


def _parse_bounded_int(digits: str) -> int | None:
    if not digits or len(digits.lstrip("0")) > len(str(MAX_PRINTF_NUMBER)):
        return None
    number = int(digits)
    return number if number <= MAX_PRINTF_NUMBER else None


@lru_cache(maxsize=256)
def _make_style(flags: str, verb: str, width: int, precision: int | None) -> Style:
    left = "-" in flags or width < 0
    general = verb == "v"
    return Style(
        left=left,
        plus="+" in flags and not general,
        sharp="#" in flags and not general,
        zero="0" in flags and not left,
        blank=" " in flags,
        width=abs(width),
        precision=precision,
        with_names="+" in flags and general,
        as_source="#" in flags and general,
    )


def _format_with_type(operand: object) -> str:
    if operand is None or operand is MISSING:
        return "<nil>"
    return f"{type_name(operand)}={format_verb(operand, 'v', PLAIN)}"
