"""Functions over integers with 64 bits, which wrap; and those that parse numbers and booleans."""

from __future__ import annotations

from typing import Final

from kvraft.lib.go.template.numbers import parse_bool, parse_integer, wrap
from kvraft.lib.go.template.signatures import Function, FunctionError, function
from kvraft.lib.go.template.values import INTEGERS, Slice

MAX_SEQUENCE: Final = (
    1_000_000  # numbers of one `seq`: 40 MB; a key with a wrong count asks for more
)


@function("(int, int) int")
def _add(first: int, second: int) -> int:
    return wrap(first + second)


@function("(int, int) int")
def _subtract(first: int, second: int) -> int:
    return wrap(first - second)


@function("(int, int) int")
def _multiply(first: int, second: int) -> int:
    return wrap(first * second)


@function("(int, int) int")
def _divide(first: int, second: int) -> int:
    return wrap(_quotient(first, second))


@function("(int, int) int")
def _remainder(first: int, second: int) -> int:
    return first - second * _quotient(first, second)


def _quotient(first: int, second: int) -> int:
    """Rounded towards zero, where Python rounds down."""
    if not second:
        raise FunctionError("runtime error: integer divide by zero")
    size = abs(first) // abs(second)
    return size if (first < 0) == (second < 0) else -size


@function("(int, int) []int")
def _sequence(first: int, last: int) -> Slice:
    if last - first >= MAX_SEQUENCE:
        raise FunctionError(
            f"{first} to {last} are more than {MAX_SEQUENCE} numbers, the most that seq makes"
        )
    return Slice(INTEGERS, range(first, last + 1))


ARITHMETIC: Final[dict[str, Function]] = {
    "add": _add,
    "atoi": function("(string) (int, error)")(parse_integer),
    "div": _divide,
    "mod": _remainder,
    "mul": _multiply,
    "parseBool": function("(string) (bool, error)")(parse_bool),
    "seq": _sequence,
    "sub": _subtract,
}
