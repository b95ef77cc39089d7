"""The built-in template functions: comparison, `index`, `slice`, `len`, escaping, printing.

`and` and `or` are in `evaluation`, because they short-circuit. confd's own functions are in
`confd/functions`. Error messages are Go's.
"""

import re
from typing import Final
from urllib.parse import quote_plus

from kvraft.lib.go.template.printf import join, sprintf, sprintln
from kvraft.lib.go.template.signatures import Function, FunctionError, function
from kvraft.lib.go.template.values import (
    MISSING,
    Integer,
    Slice,
    is_true,
    to_bytes,
    to_text,
    type_name,
)

_HTML: Final = str.maketrans(
    {'"': "&#34;", "'": "&#39;", "&": "&amp;", "<": "&lt;", ">": "&gt;", "\0": "\ufffd"}
)
_JS_ESCAPES: Final = {"\\": "\\\\", "'": "\\'", '"': '\\"'}
# Lists the ordinary characters: a range up to the last one would take 15 ms to compile.
_JS_SPECIAL: Final = re.compile(r"[^\x20!#-%(-;?-\[\]-\x7f]")
_LONE_BYTES: Final = range(0xDC80, 0xDD00)
_SLICE_INDEXES: Final = 3


# --- comparison -----------------------------------------------------------------------------------


@function("(interface {}, ...interface {}) (bool, error)")
def _equal(first: object, *others: object) -> bool:
    if not others:
        raise FunctionError("missing argument for comparison")
    return any(_is_equal(first, other) for other in others)


@function("(interface {}, interface {}) (bool, error)")
def _differ(first: object, second: object) -> bool:
    return not _is_equal(first, second)


@function("(interface {}, interface {}) (bool, error)")
def _less(first: object, second: object) -> bool:
    return _is_less(first, second)


@function("(interface {}, interface {}) (bool, error)")
def _at_most(first: object, second: object) -> bool:
    return _is_less(first, second) or _is_equal(first, second)


@function("(interface {}, interface {}) (bool, error)")
def _greater(first: object, second: object) -> bool:
    return not (_is_less(first, second) or _is_equal(first, second))


@function("(interface {}, interface {}) (bool, error)")
def _at_least(first: object, second: object) -> bool:
    return not _is_less(first, second)


def _kind(value: object) -> type | None:
    """Return the comparison class of a value; None for values that are not of a basic type."""
    for kind in (bool, int, float, complex, str):
        if isinstance(value, kind):
            return kind
    return None


def _is_equal(first: object, second: object) -> bool:
    kind = _kind(first)
    if kind is not _kind(second):
        if first is None or second is None:
            return False
        raise FunctionError("incompatible types for comparison")
    if isinstance(first, str) and isinstance(second, str):
        return to_bytes(first) == to_bytes(second)
    if kind is None and first is not None and second is not None:
        _check_comparable(first, second)
    return first == second


def _check_comparable(first: object, second: object) -> None:
    """Structs can be compared with each other, lists and maps with nil alone."""
    if (isinstance(first, list), isinstance(first, dict)) != (
        isinstance(second, list),
        isinstance(second, dict),
    ):
        types = (first, type_name(first), type_name(second), second)
        raise FunctionError(sprintf("non-comparable types %s: %v, %s: %v", types))
    if isinstance(second, list | dict):
        raise FunctionError(sprintf("non-comparable type %s: %v", (second, type_name(second))))


def _is_less(first: object, second: object) -> bool:
    if _kind(first) is None or _kind(second) is None:
        raise FunctionError("invalid type for comparison")
    if _kind(first) is not _kind(second):
        raise FunctionError("incompatible types for comparison")
    if isinstance(first, str) and isinstance(second, str):
        return to_bytes(first) < to_bytes(second)
    if isinstance(first, int | float) and isinstance(second, int | float):
        if not isinstance(first, bool):
            return first < second
    raise FunctionError("invalid type for comparison")


@function("(interface {}) bool")
def _negate(value: object) -> bool:
    return not is_true(value)


# --- parts of values ------------------------------------------------------------------------------


@function("(interface {}) (int, error)")
def _length(value: object) -> int:
    if value is None:
        raise FunctionError("len of nil pointer")
    if isinstance(value, str):
        return len(to_bytes(value))
    if isinstance(value, list | dict):
        return len(value)
    raise FunctionError(f"len of type {type_name(value)}")


@function("(interface {}, ...interface {}) (interface {}, error)")
def _index(value: object, *indexes: object) -> object:
    if value is None:
        raise FunctionError("index of untyped nil")
    for index in indexes:
        value = _item(value, index)
    return value


def _item(value: object, index: object) -> object:
    if value is None or value is MISSING:
        raise FunctionError("index of nil pointer")
    if isinstance(value, dict):
        if index is None:
            raise FunctionError("value is nil; should be of type string")
        if not isinstance(index, str):
            raise FunctionError(f"value has type {type_name(index)}; should be string")
        return value.get(index, MISSING)
    if not isinstance(value, str | list):
        raise FunctionError(f"can't index item of type {type_name(value)}")
    items = to_bytes(value) if isinstance(value, str) else value
    position = _position(index, len(items))
    if position == len(items):
        kind = "string" if isinstance(value, str) else "slice"
        raise FunctionError(f"reflect: {kind} index out of range")
    return Integer(items[position], "uint8") if isinstance(items, bytes) else items[position]


def _position(index: object, length: int) -> int:
    """Validate an index that may equal the length, like the end of a slice."""
    if index is None:
        raise FunctionError("cannot index slice/array with nil")
    if not isinstance(index, int) or isinstance(index, bool):
        raise FunctionError(f"cannot index slice/array with type {type_name(index)}")
    if not 0 <= index <= length:
        raise FunctionError(f"index out of range: {index:d}")
    return index


@function("(interface {}, ...interface {}) (interface {}, error)")
def _slice(value: object, *indexes: object) -> object:
    if value is None:
        raise FunctionError("slice of untyped nil")
    if len(indexes) > _SLICE_INDEXES:
        raise FunctionError(f"too many slice indexes: {len(indexes)}")
    if isinstance(value, str):
        if len(indexes) == _SLICE_INDEXES:
            raise FunctionError("cannot 3-index slice a string")
        data = to_bytes(value)
        start, end = _bounds(indexes, len(data))
        return to_text(data[start:end])
    if isinstance(value, Slice):
        start, end = _bounds(indexes, len(value))
        return Slice(value.type_name, value[start:end])
    raise FunctionError(f"can't slice item of type {type_name(value)}")


def _bounds(indexes: tuple[object, ...], length: int) -> tuple[int, int]:
    """Return the start and end of a slice. A third index is a capacity, which is unused here."""
    given = [_position(index, length) for index in indexes]
    bounds = given + [0, length][len(given) :]
    for first, second in zip(bounds, bounds[1:], strict=False):
        if first > second:
            raise FunctionError(f"invalid slice index: {first} > {second}")
    return bounds[0], bounds[1]


@function("(interface {}, ...interface {}) (interface {}, error)")
def _call(value: object, *_: object) -> object:
    """The builtin `call`, which always fails: no template value is a function here."""
    if value is None:
        raise FunctionError("call of nil")
    raise FunctionError(f"non-function of type {type_name(value)}")


# --- escaping and printing ------------------------------------------------------------------------


@function("(...interface {}) string")
def _html(*values: object) -> str:
    return _join_operands(values).translate(_HTML)


@function("(...interface {}) string")
def _js(*values: object) -> str:
    return _JS_SPECIAL.sub(_escape_js, _join_operands(values))


@function("(...interface {}) string")
def _url_query(*values: object) -> str:
    return quote_plus(to_bytes(_join_operands(values)))


def _join_operands(values: tuple[object, ...]) -> str:
    return join(["<no value>" if value is None else value for value in values])


def _escape_js(match: re.Match[str]) -> str:
    each = match[0]
    if (escape := _JS_ESCAPES.get(each)) is not None:
        return escape
    if not each.isascii() and (each.isprintable() or ord(each) in _LONE_BYTES):
        return each
    return f"\\u{ord(each):04X}"


@function("(...interface {}) string")
def _print(*values: object) -> str:
    return join(values)


@function("(...interface {}) string")
def _println(*values: object) -> str:
    return sprintln(values)


@function("(string, ...interface {}) string")
def _printf(template: str, *values: object) -> str:
    return sprintf(template, values)


BUILTINS: Final[dict[str, Function]] = {
    "call": _call,
    "eq": _equal,
    "ge": _at_least,
    "gt": _greater,
    "html": _html,
    "index": _index,
    "js": _js,
    "le": _at_most,
    "len": _length,
    "lt": _less,
    "ne": _differ,
    "not": _negate,
    "print": _print,
    "printf": _printf,
    "println": _println,
    "slice": _slice,
    "urlquery": _url_query,
}
