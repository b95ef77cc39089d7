"""`json` and `jsonArray`: JSON as template values, with Go's error messages.

Python's parser accepts the same documents as Go's but has other messages, so a rejected text is
parsed again to get Go's message. Numbers become floats, as in Go. Jinja2 templates print numbers as
Python does, and so get whole numbers as integers.
"""

import json
import math
from collections.abc import Callable
from typing import Final

from kvraft.lib.go.gojson import reject_constant, syntax_error
from kvraft.lib.go.template.signatures import Function, FunctionError, function
from kvraft.lib.go.template.values import ANYTHING, MAP, Slice, to_bytes, well_formed

# The nesting of arrays and objects is limited, because converting and printing them is recursive. A
# depth of 10 is typical.
MAX_JSON_DEPTH: Final = 100

_GO_TYPE_NAMES: Final = {
    dict: "object",
    list: "array",
    str: "string",
    bool: "bool",
    float: "number",
    int: "number",
}


def _read_object(text: str, decoder: json.JSONDecoder) -> dict[str, object]:
    found = _parse(text, decoder)
    if found is None:
        return {}
    if isinstance(found, dict):
        return found
    raise _mismatch(found, MAP)


def _read_array(text: str, decoder: json.JSONDecoder) -> Slice:
    found = _parse(text, decoder)
    if found is None:
        return Slice(ANYTHING)
    if isinstance(found, Slice):
        return found
    raise _mismatch(found, ANYTHING)


def _mismatch(found: object, wanted: str) -> FunctionError:
    name = next(name for kind, name in _GO_TYPE_NAMES.items() if isinstance(found, kind))
    return FunctionError(f"json: cannot unmarshal {name} into Go value of type {wanted}")


def _parse(text: str, decoder: json.JSONDecoder) -> object:
    try:
        return _to_template_value(decoder.decode(text), 0)
    except RecursionError:
        raise FunctionError("exceeded max depth") from None
    except ValueError as error:
        # Go parses bytes, so its message names the first byte of a multi-byte character.
        reason = syntax_error(to_bytes(text).decode("latin-1"))
        raise FunctionError(reason or str(error)) from None


def _to_template_value(found: object, depth: int) -> object:
    """Convert a decoded JSON value to a template value."""
    if isinstance(found, str):
        return well_formed(found)
    if isinstance(found, list | dict) and depth == MAX_JSON_DEPTH:
        raise FunctionError("exceeded max depth")
    if isinstance(found, list):
        return Slice(ANYTHING, [_to_template_value(item, depth + 1) for item in found])
    if isinstance(found, dict):
        return {
            well_formed(key): _to_template_value(item, depth + 1) for key, item in found.items()
        }
    return found


def _parse_float(digits: str) -> float:
    number = float(digits)
    if math.isinf(number):
        raise FunctionError(f"json: cannot unmarshal number {digits} into Go value of type float64")
    return number


_FLOAT_DECODER: Final = json.JSONDecoder(
    parse_float=_parse_float, parse_int=_parse_float, parse_constant=reject_constant
)
_INTEGER_DECODER: Final = json.JSONDecoder(parse_float=_parse_float, parse_constant=reject_constant)


@function("(string) (map[string]interface {}, error)")
def _json_object(text: str) -> dict[str, object]:
    return _read_object(text, _FLOAT_DECODER)


@function("(string) ([]interface {}, error)")
def _json_array(text: str) -> Slice:
    return _read_array(text, _FLOAT_DECODER)


FUNCTIONS: Final[dict[str, Function]] = {"json": _json_object, "jsonArray": _json_array}
JINJA_FUNCTIONS: Final[dict[str, Callable[[str], object]]] = {
    "json": lambda text: _read_object(text, _INTEGER_DECODER),
    "jsonArray": lambda text: _read_array(text, _INTEGER_DECODER),
}
"""The same functions for templates that distinguish integers from floats."""
