"""Formats and parses 64-bit integers and floats as Go does, with Go's error messages.

`verbs` adds widths, signs and padding.
"""

import math
import re
from decimal import Decimal
from typing import Final

from kvraft.lib.go.template.signatures import FunctionError
from kvraft.lib.quoting import quote

_HALF: Final = 1 << 63
_INTEGER: Final = re.compile(r"([+-]?)([0-9]+)")
# The largest signed 64-bit integer has this many digits.
_INTEGER_DIGITS: Final = 19
_TRUE: Final = frozenset(("1", "t", "T", "TRUE", "true", "True"))
_FALSE: Final = frozenset(("0", "f", "F", "FALSE", "false", "False"))
# Outside of these powers of ten the shortest form of a float has an exponent.
_PLAIN_POWERS: Final = range(-4, 6)


def wrap(number: int) -> int:
    """Wrap a number around as signed 64-bit arithmetic does."""
    return (number + _HALF) % (2 * _HALF) - _HALF


def parse_integer(text: str) -> int:
    """strconv.Atoi: digits after at most one sign, and nothing else."""
    match = _INTEGER.fullmatch(text)
    if match is None:
        raise FunctionError(f"strconv.Atoi: parsing {quote(text)}: invalid syntax")
    digits = match[2].lstrip("0") or "0"
    number = int(match[1] + digits) if len(digits) <= _INTEGER_DIGITS else _HALF
    if wrap(number) != number:
        raise FunctionError(f"strconv.Atoi: parsing {quote(text)}: value out of range")
    return number


def parse_bool(text: str) -> bool:
    """strconv.ParseBool."""
    if text in _TRUE:
        return True
    if text in _FALSE:
        return False
    raise FunctionError(f"strconv.ParseBool: parsing {quote(text)}: invalid syntax")


def float_text(number: float, verb: str = "g", precision: int | None = None) -> str:
    """Format a float for one of the verbs `eEfgG`.

    Without a precision, `g` and `G` use the fewest digits that identify the number.
    """
    if math.isnan(number):
        return "NaN"
    if math.isinf(number):
        return "+Inf" if number > 0 else "-Inf"
    if precision is None and verb in "gG":
        text = _shortest(number)
        return text.upper() if verb == "G" else text
    return f"{number:.{6 if precision is None else precision}{verb}}"


def _shortest(number: float) -> str:
    decimal = Decimal(repr(number)).normalize()
    sign, digits, _ = decimal.as_tuple()
    power = decimal.adjusted()
    if not number or power in _PLAIN_POWERS:
        return f"{decimal:f}"
    first, *rest = map(str, digits)
    fraction = "." + "".join(rest) if rest else ""
    return f"{'-' if sign else ''}{first}{fraction}e{power:+03d}"
