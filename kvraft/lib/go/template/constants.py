"""Constants in templates: `"a\\tb"`, `'x'`, `0x1F`, `1_000`, `1e3`, `2i`.

Errors are `ValueError`s with Go's texts.
"""

import re
from math import isinf
from typing import Final, NamedTuple

from kvraft.lib.go.template.values import to_bytes, to_text
from kvraft.lib.quoting import quote

_ESCAPE: Final = re.compile(
    r"\\(?:x[0-9a-fA-F]{2}|u[0-9a-fA-F]{4}|U[0-9a-fA-F]{8}|[0-7]{3}|.)", re.DOTALL
)
_NAMED: Final = dict(zip("abfnrtv\\", "\a\b\f\n\r\t\v\\", strict=True))
_LEADING_ZERO: Final = re.compile("0[0-9_]+")
_BYTE_END: Final = 0x100
_ASCII_END: Final = 0x80
# A byte that is not valid UTF-8 is stored in a `str` as this code point plus the byte's value.
_LONE_BYTES: Final = 0xDC00
_SURROGATES: Final = range(0xD800, 0xE000)  # UTF-16 surrogates, which are not characters
_CODE_END: Final = 0x110000
_INT_END: Final = 1 << 63


class Number(NamedTuple):
    """A number, and the types that it can have: `1.0` is an int where a function wants one."""

    value: int | float | complex
    integer: int | None
    real: float | None


def string(source: str) -> str:
    inside = source[1:-1]
    if source[0] == "`":
        return inside.replace("\r", "")
    if "\\" not in inside:
        return inside
    # several escaped bytes may form one character
    return to_text(to_bytes(_ESCAPE.sub(lambda match: _decode_escape(match[0], '"'), inside)))


def character(source: str) -> Number:
    """The value of `'x'`: the number of the character."""
    inside = source[1:-1]
    if not inside:
        raise ValueError("invalid syntax")
    escape = _ESCAPE.match(inside)
    if (escape.end() if escape else 1) != len(inside):
        raise ValueError(f"malformed character constant: {source}")
    code = ord(_decode_escape(inside, "'") if escape else inside)
    if _LONE_BYTES <= code < _LONE_BYTES + _BYTE_END:
        code -= _LONE_BYTES
    return Number(code, code, float(code))


def number(source: str) -> Number:
    if source.endswith("i"):
        return _complex(source)
    integer = _integer(source)
    if integer is not None and -_INT_END <= integer < _INT_END:
        return Number(integer, integer, float(integer))
    real = _real(source)
    if integer is not None or (real is not None and not re.search("[.eEpP]", source)):
        raise ValueError(f"integer overflow: {quote(source)}")
    if real is None:
        raise ValueError(f"illegal number syntax: {quote(source)}")
    return Number(real, _exact_int(real), real)


def _decode_escape(escape: str, mark: str) -> str:
    kind = escape[1]
    if kind == mark:
        return mark
    if kind in _NAMED:
        return _NAMED[kind]
    if len(escape) == 2:
        raise ValueError("invalid syntax")
    if kind in "uU":
        code = int(escape[2:], 16)
        if code >= _CODE_END or code in _SURROGATES:
            raise ValueError("invalid syntax")
        return chr(code)
    code = int(escape[2:], 16) if kind == "x" else int(escape[1:], 8)
    if code >= _BYTE_END:
        raise ValueError("invalid syntax")
    return chr(code if code < _ASCII_END else _LONE_BYTES + code)


def _integer(source: str) -> int | None:
    digits = source.lstrip("+-")
    if _LEADING_ZERO.fullmatch(digits):
        digits = "0o" + digits[1:]
    try:
        value = int(digits, 0)
    except ValueError:
        return None
    return -value if source[0] == "-" else value


def _real(source: str) -> float | None:
    try:
        if "x" not in source.lower():
            real = float(source)
        elif "p" in source.lower():
            real = float.fromhex(source.replace("_", ""))
        else:
            return None
    except ValueError, OverflowError:
        return None
    return None if isinf(real) else real


def _complex(source: str) -> Number:
    try:
        value = complex(source[:-1] + "j")
    except ValueError:
        raise ValueError(f"illegal number syntax: {quote(source)}") from None
    if value.imag:
        return Number(value, None, None)
    return Number(value, _exact_int(value.real), value.real)


def _exact_int(real: float) -> int | None:
    """The int that a float is equal to, if there is one."""
    return int(real) if real.is_integer() and -_INT_END <= real < _INT_END else None
