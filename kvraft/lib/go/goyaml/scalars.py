"""The values of YAML scalars: go-yaml 2.2's types, in Go 1.19's notation. Pure.

The rules are neither YAML 1.1 nor 1.2: `22:22` and dates are strings, `y` is true, `0644` and
`0o644` are octal, and `1e3` is a number only with the sign that YAML 1.1 requires, `1e+3`.
"""

import math
import re
from base64 import b64decode
from decimal import Decimal
from typing import Final

type Value = None | bool | int | float | str

TAG: Final = "tag:yaml.org,2002:"
_WORDS: Final[dict[str, Value]] = {
    **dict.fromkeys("y Y yes Yes YES true True TRUE on On ON".split(), True),
    **dict.fromkeys("n N no No NO false False FALSE off Off OFF".split(), False),
    **dict.fromkeys(("", "~", "null", "Null", "NULL")),
    **dict.fromkeys((".nan", ".NaN", ".NAN"), math.nan),
    **dict.fromkeys((".inf", ".Inf", ".INF", "+.inf", "+.Inf", "+.INF"), math.inf),
    **dict.fromkeys(("-.inf", "-.Inf", "-.INF"), -math.inf),
}
_NUMERIC: Final = frozenset("+-.0123456789")  # what a number begins with
# At most the digits of a 64-bit number: Python is slow for thousands of digits, and rejects more.
_INTEGER: Final = re.compile(
    "([-+]?)(?:0[xX]([0-9a-fA-F]+)|0[oO]?([0-7]+)|0[bB]([01]+)|(0|[1-9][0-9]{0,19}))"
)
# These are the bases of the groups that follow the sign in `_INTEGER`.
_BASES: Final = (16, 8, 2, 10)
_FLOAT: Final = re.compile(r"[-+]?([0-9]+(\.[0-9]+)?|\.[0-9]+)([eE][-+][0-9]+)?")
_FRACTION: Final = re.compile(r"\.[0-9]+(_[0-9]+)*([eE][-+]?[0-9]+)?")
_INT64: Final = range(-(1 << 63), 1 << 63)
_UINT64: Final = range(1 << 64)


class BadScalar(ValueError):
    """A scalar is not valid for its tag."""


def resolve(text: str) -> Value:
    """Return the value of a plain scalar, which has no quotes and no tag."""
    if text in _WORDS:
        return _WORDS[text]
    if text[0] not in _NUMERIC:
        return text
    if text[0] == ".":
        return _float(text, text) if _FRACTION.fullmatch(text) else text
    digits = text.replace("_", "")
    if found := _INTEGER.fullmatch(digits):
        sign, *groups = found.groups()
        number = next(int(each, base) for each, base in zip(groups, _BASES, strict=True) if each)
        if sign == "-":
            number = -number
        if number in _INT64 or (number in _UINT64 and not sign):
            return number
    return _float(digits, text) if _FLOAT.fullmatch(digits) else text


def tagged(tag: str, text: str) -> Value:
    """Return the value of a tagged scalar; an unknown tag gives a string. Raises BadScalar."""
    kind = tag.removeprefix(TAG)
    if kind == "binary":
        try:
            data = b64decode("".join(text.split()), validate=True)
        except ValueError as error:
            raise BadScalar(f"!!binary is not valid base64: {error}") from None
        return data.decode("utf-8", "surrogateescape")
    if kind not in ("int", "float", "bool", "null"):
        return text
    value = resolve(text)
    if kind == "float" and type(value) is int:
        value = float(value)
    if {int: "int", float: "float", bool: "bool", type(None): "null"}.get(type(value)) != kind:
        raise BadScalar(f"{text} is not a valid !!{kind}")
    return value


def format_scalar(value: bool | float | str) -> str:
    """A value as Go prints it; a float with the fewest exact digits, and no exponent."""
    if isinstance(value, bool):
        return "true" if value else "false"
    if not isinstance(value, float):
        return str(value)
    if math.isinf(value):
        return "+Inf" if value > 0 else "-Inf"
    if math.isnan(value):
        return "NaN"
    text = f"{Decimal(repr(value)):f}"
    return text.rstrip("0").rstrip(".") if "." in text else text


def _float(digits: str, text: str) -> float | str:
    """A number, or its text if it is too large for a float."""
    number = float(digits)
    return text if math.isinf(number) else number
