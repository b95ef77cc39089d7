"""Template functions for strings, paths, base64, booleans and wrapping 64-bit integers."""

import operator
import posixpath
import re
from base64 import b64decode, b64encode
from typing import Final

from kvraft.lib.go.template.numbers import parse_bool, parse_integer, wrap
from kvraft.lib.go.template.signatures import Function, FunctionError, function
from kvraft.lib.go.template.values import INTEGERS, STRINGS, Slice, to_bytes, to_text, well_formed

# One `seq` may return this many numbers, which take 40 MB. Without a limit, a wrong count in a key
# could exhaust the memory.
MAX_SEQUENCE: Final = 1_000_000

_LINE_ENDS: Final = b"\r\n"
_BASE64: Final = re.compile(rb"(?:[A-Za-z0-9+/]{4})*(?:[A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?")
_BASE64_DIGIT: Final = re.compile(rb"[A-Za-z0-9+/]")
_BASE64_GROUP: Final = 4  # digits that make three bytes
_PADDING: Final = b"="


def clean(path: str) -> str:
    """Return the shortest equivalent path, as Go's `path.Clean`; `.` for an empty one."""
    shortest = posixpath.normpath(path)
    # two slashes in front have a special meaning in POSIX, but not in Go
    return "/" + shortest.lstrip("/") if path.startswith("/") else shortest


def base(path: str) -> str:
    if not path:
        return "."
    return path.rstrip("/").rpartition("/")[2] or "/"


def directory(path: str) -> str:
    return clean(path[: path.rfind("/") + 1])


@function("(string, string) []string")
def _split(text: str, separator: str) -> Slice:
    return Slice(STRINGS, text.split(separator) if separator else text)


@function("([]string, string) string")
def _join(items: list[str], separator: str) -> str:
    return separator.join(items)


@function("(string) string")
def _to_upper(text: str) -> str:
    return text.upper() if text.isascii() else "".join(map(_upper_char, well_formed(text)))


@function("(string) string")
def _to_lower(text: str) -> str:
    return text.lower() if text.isascii() else "".join(c.lower()[0] for c in well_formed(text))


def _upper_char(each: str) -> str:
    """Upper-case one character to one, as Go does; title case stands in if Python gives several."""
    return next((upper for upper in (each.upper(), each.title()) if len(upper) == 1), each)


@function("(string, string, string, int) string")
def _replace(text: str, old: str, new: str, count: int) -> str:
    return text.replace(old, new, max(count, -1))


@function("(string) string")
def _base64_encode(text: str) -> str:
    return b64encode(to_bytes(text)).decode()


@function("(string) (string, error)")
def _base64_decode(text: str) -> str:
    data = to_bytes(text)
    bare = data.translate(None, _LINE_ENDS)
    if _BASE64.fullmatch(bare) is None:
        raise FunctionError(f"illegal base64 data at input byte {_base64_error_offset(data)}")
    return to_text(b64decode(bare))


def _base64_error_offset(data: bytes) -> int:
    """Find the offset at which Go reports the error in invalid base64."""
    filled = position = 0
    while (position := _skip_line_ends(data, position)) < len(data):
        if not _BASE64_DIGIT.match(data, position):
            break
        filled = (filled + 1) % _BASE64_GROUP
        position += 1
    else:
        return len(data) - filled
    if data[position : position + 1] != _PADDING or filled < _BASE64_GROUP // 2:
        return position
    after = _skip_line_ends(data, position + 1)
    if filled == _BASE64_GROUP - 1 or after == len(data):
        return after
    return _skip_line_ends(data, after + 1) if data[after : after + 1] == _PADDING else after - 1


def _skip_line_ends(data: bytes, position: int) -> int:
    """Return the first position at or after `position` that is not a line ending."""
    while position < len(data) and data[position] in _LINE_ENDS:
        position += 1
    return position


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
    """Divide, rounding towards zero as Go does; Python rounds down."""
    if not second:
        raise FunctionError("runtime error: integer divide by zero")
    size = abs(first) // abs(second)
    return size if (first < 0) == (second < 0) else -size


@function("(int, int) []int")
def _sequence(first: int, last: int) -> Slice:
    if last - first >= MAX_SEQUENCE:
        raise FunctionError(
            f"the range {first} to {last} exceeds the limit of {MAX_SEQUENCE} numbers"
        )
    return Slice(INTEGERS, range(first, last + 1))


FUNCTIONS: Final[dict[str, Function]] = {
    "add": _add,
    "atoi": function("(string) (int, error)")(parse_integer),
    "base": function("(string) string")(base),
    "base64Decode": _base64_decode,
    "base64Encode": _base64_encode,
    "contains": function("(string, string) bool")(operator.contains),
    "dir": function("(string) string")(directory),
    "div": _divide,
    "join": _join,
    "mod": _remainder,
    "mul": _multiply,
    "parseBool": function("(string) (bool, error)")(parse_bool),
    "replace": _replace,
    "seq": _sequence,
    "split": _split,
    "sub": _subtract,
    "toLower": _to_lower,
    "toUpper": _to_upper,
    "trimSuffix": function("(string, string) string")(str.removesuffix),
}
