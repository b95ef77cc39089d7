"""Formats one value for one verb of `printf`. Values in the text of a template use `%v`.

A verb that does not match the value's type puts an error into the output, `%!d(string=x)`:
formatting never aborts a rendering. `printf` parses the format strings.

The verbs for the address of a value (`%p`) and the bits of a float (`%b`, `%x`) are not
implemented, and are treated as unknown verbs.
"""

from collections.abc import Iterable
from dataclasses import dataclass, replace
from typing import Final

from kvraft.lib.go.template.numbers import float_text
from kvraft.lib.go.template.signatures import Function
from kvraft.lib.go.template.values import (
    MISSING,
    Integer,
    Struct,
    character,
    is_raw,
    to_bytes,
    type_name,
)
from kvraft.lib.quoting import quote

_NIL: Final = "<nil>"
_BASES: Final = {"v": "d", "d": "d", "b": "b", "o": "o", "O": "o", "x": "x", "X": "X"}
_PREFIXES: Final = {"b": "0b", "x": "0x", "X": "0X"}
_UNICODE_DIGITS: Final = 4
# By default, `%#g` shows at least this many significant digits.
_SHARP_DIGITS: Final = 6


@dataclass(frozen=True, slots=True)
class Style:
    """The parts of a directive except its verb: the flags `- + # 0` and blank, width, precision."""

    left: bool = False
    plus: bool = False
    sharp: bool = False
    zero: bool = False
    blank: bool = False
    width: int = 0
    precision: int | None = None
    # of `%+v` and `%#v`, where the flags are about the whole value
    with_names: bool = False
    as_source: bool = False

    def pad(self, text: str) -> str:
        """Pad `text` to the width."""
        if self.left:
            return text.ljust(self.width)
        return text.rjust(self.width, "0" if self.zero else " ")

    def pad_blank(self, text: str) -> str:
        """Like `pad`, but never with zeros, which would change the value."""
        return text.ljust(self.width) if self.left else text.rjust(self.width)


PLAIN: Final = Style()


def text_of(value: object) -> str:
    """`%v`: a value as it appears in a template's output."""
    return value if isinstance(value, str) else format_verb(value, "v", PLAIN)


def format_verb(value: object, verb: str, style: Style) -> str:
    if value is None or value is MISSING:
        return style.pad(_NIL) if verb in "vT" else f"%!{verb}({_NIL})"
    if verb == "T":
        return _format_string(type_name(value), "s", style)
    return _format_value(value, verb, style)


def _format_value(value: object, verb: str, style: Style) -> str:
    match value:
        case str():
            return _format_string(value, verb, style)
        case bool():
            if verb not in "tv":
                return _format_bad_verb(value, verb, style)
            return style.pad("true" if value else "false")
        case int():
            return _format_integer(value, verb, style)
        case float():
            return _format_float(value, verb, style)
        case complex():
            return _format_complex(value, verb, style)
        case list():
            return _format_list(value, verb, style)
        case dict():
            return _format_map(value, verb, style)
        case Struct():
            return _format_struct(value, verb, style)
    raise TypeError(f"{value!r} is not a template value")


def _format_bad_verb(value: object, verb: str, style: Style) -> str:
    return f"%!{verb}({type_name(value)}={_format_value(value, 'v', style)})"


def _format_string(value: str, verb: str, style: Style) -> str:
    if verb in "xX":
        data = to_bytes(value)[: style.precision]
        separator = (" 0x" if style.sharp else " ") if style.blank else ""
        text = data.hex(separator[0]).replace(" ", separator) if separator else data.hex()
        text = "0x" + text if style.sharp and data else text
        return style.pad(text.upper() if verb == "X" else text)
    if verb not in "vsq":
        return _format_bad_verb(value, verb, style)
    text = value[: style.precision]
    if verb == "q" or style.as_source:
        if style.sharp and is_raw(text):
            text = f"`{text}`"
        else:
            text = quote(text, ascii_only=style.plus)
    return style.pad(text)


def _format_integer(value: int, verb: str, style: Style) -> str:
    if isinstance(value, Integer) and value.name and verb in "vsxXq" and not style.as_source:
        return _format_string(value.name, verb, style)
    if verb in _BASES:
        if style.as_source and isinstance(value, Integer) and value.type_name.startswith("uint"):
            return _format_digits(value, "x", replace(style, sharp=True))
        return _format_digits(value, verb, style)
    if verb == "c":
        return style.pad(character(value))
    if verb == "q":
        return style.pad(quote(character(value), "'", ascii_only=style.plus))
    if verb == "U":
        least = max(style.precision or 0, _UNICODE_DIGITS)
        text = f"U+{value % (1 << 64):0{least}X}"
        shown = character(value)
        if style.sharp and ord(shown) == value and shown.isprintable():
            text += f" '{shown}'"
        return style.pad_blank(text)
    return _format_bad_verb(value, verb, style)


def _format_digits(value: int, verb: str, style: Style) -> str:
    if style.precision == 0 and value == 0:
        return " " * style.width
    sign = "-" if value < 0 else "+" if style.plus else " " if style.blank else ""
    # A precision also adds leading zeros, and overrides the zero flag.
    least = style.precision
    if least is None:
        least = style.width - len(sign) if style.zero else 0
    digits = f"{abs(value):{_BASES[verb]}}".rjust(least, "0")
    prefix = "0o" if verb == "O" else ""
    if style.sharp:
        octal = "" if digits.startswith("0") else "0"
        prefix += octal if verb in "oO" else _PREFIXES.get(verb, "")
    return style.pad_blank(sign + prefix + digits)


def _format_float(value: float, verb: str, style: Style) -> str:
    if verb not in "veEfFgG":
        return _format_bad_verb(value, verb, style)
    form = {"v": "g", "F": "f"}.get(verb, verb)
    text = float_text(value, form, style.precision)
    if text[-1] in "fN":
        signed = text if text[0] in "+-" else "+" + text
        if style.blank and not style.plus:
            signed = signed.replace("+", " ")
        bare = text == "NaN" and not (style.plus or style.blank)
        return style.pad_blank(text if bare else signed)
    if style.sharp:
        text = _format_alternate_float(text, style.precision, form)
    if text[0] != "-":
        text = ("+" if style.plus else " " if style.blank else "") + text
    if style.zero and text[0] in "+- ":
        return text[0] + text[1:].rjust(style.width - 1, "0")
    return style.pad(text)


def _format_alternate_float(text: str, precision: int | None, form: str) -> str:
    """Format a float for the `#` flag: keep the point, and with `g` the trailing zeros."""
    mantissa, mark, exponent = text.partition("E" if form == "G" else "e")
    if "." not in mantissa:
        mantissa += "."
    if form in "gG":
        digits = mantissa.lstrip("-").replace(".", "")
        shown = len(digits.lstrip("0")) or 1
        mantissa += "0" * ((_SHARP_DIGITS if precision is None else precision) - shown)
    return mantissa + mark + exponent


def _format_complex(value: complex, verb: str, style: Style) -> str:
    if verb not in "veEfFgG":
        return _format_bad_verb(value, verb, style)
    imaginary = _format_float(value.imag, verb, replace(style, plus=True))
    return f"({_format_float(value.real, verb, style)}{imaginary}i)"


def _format_item(value: object, verb: str, style: Style) -> str:
    """Format an element of a list, map or struct; there nil is valid for every verb."""
    if value is None:
        return "interface {}(nil)" if style.as_source else _NIL
    return _format_value(value, verb, style)


def _format_list(value: list[object], verb: str, style: Style) -> str:
    items = (_format_item(item, verb, style) for item in value)
    if style.as_source:
        return _format_go_syntax(value, items)
    return f"[{' '.join(items)}]"


def _format_map(value: dict[str, object], verb: str, style: Style) -> str:
    items = (
        f"{_format_string(key, verb, style)}:{_format_item(value[key], verb, style)}"
        for key in sorted(value, key=to_bytes)
    )
    if style.as_source:
        return _format_go_syntax(value, items)
    return f"map[{' '.join(items)}]"


def _format_struct(value: Struct, verb: str, style: Style) -> str:
    if verb in "vsxXq" and not style.as_source and "String" in (methods := value.methods()):
        own = methods["String"]
        assert isinstance(own, Function)
        return _format_string(str(own.call()), verb, style)
    named = style.with_names or style.as_source
    items = (
        (f"{name}:" if named else "") + _format_item(field, verb, style)
        for name, field in value.fields().items()
    )
    if style.as_source:
        return _format_go_syntax(value, items)
    return f"{{{' '.join(items)}}}"


def _format_go_syntax(value: object, items: Iterable[str]) -> str:
    return f"{type_name(value)}{{{', '.join(items)}}}"
