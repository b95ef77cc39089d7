"""Template values: each of Go's types as the nearest Python type.

    | Go | here |
    |---|---|
    | string | `str`; a byte that is not UTF-8 is a lone surrogate (surrogateescape) |
    | bool, int, float64, complex128 | `bool`, `int`, `float`, `complex` |
    | uint8, other integer types | `Integer`, which has the name of its type |
    | nil | `None` |
    | the missing entry of a map | `MISSING` |
    | []T, and named slice types | `Slice`, which has its type |
    | map[string]interface {} | `dict` |
    | a struct | `Struct` |

Where Go works on the bytes of a string (length, index, order), so does this package (`to_bytes`).
No I/O. Invariant: every value that a template can refer to has one of these types.
"""

import re
from abc import ABC, abstractmethod
from collections.abc import Iterable
from enum import Enum
from typing import Final

lazy from kvraft.lib.go.template.signatures import Function

STRINGS: Final = "[]string"
INTEGERS: Final = "[]int"
ANYTHING: Final = "[]interface {}"
MAP: Final = "map[string]interface {}"


_NAMES: Final[dict[type, str]] = {
    str: "string",
    bool: "bool",
    int: "int",
    float: "float64",
    complex: "complex128",
}


class Missing(Enum):
    """The type of `MISSING`."""

    MISSING = "<no value>"


MISSING: Final = Missing.MISSING
"""The value of a key that a map does not have, and the dot of a template without data."""


class Integer(int):
    """An integer of another type than `int`, such as a byte of a string.

    Some types have names for their numbers, which are printed instead: `November`.
    """

    type_name: str
    name: str

    def __new__(cls, value: int, type_name: str, name: str = "") -> Integer:
        """`type_name` as Go writes it: `uint8`."""
        made = super().__new__(cls, value)
        made.type_name = type_name
        made.name = name
        return made


class Slice(list[object]):
    """A Go slice, with the name of its type, such as `[]string`.

    For a named slice type such as `memkv.KVPairs`, `plain_type` is the underlying type,
    `[]memkv.KVPair`. A function that is declared with either accepts both.
    """

    __slots__ = ("plain_type", "type_name")

    def __init__(self, type_name: str, items: Iterable[object] = (), plain_type: str = "") -> None:
        super().__init__(items)
        self.type_name = type_name
        self.plain_type = plain_type or type_name


class Struct(ABC):
    """The base of all values with fields, and perhaps methods."""

    __slots__ = ()

    @property
    @abstractmethod
    def type_name(self) -> str:
        """As Go writes it: `memkv.KVPair`."""

    @abstractmethod
    def fields(self) -> dict[str, object]:
        """The exported fields in the order in which they are printed."""

    def methods(self) -> dict[str, Function]:
        return {}


def type_name(value: object) -> str:
    """The name of a value's type, as Go's error texts and `%T` write it."""
    if (name := _NAMES.get(type(value))) is not None:
        return name
    if isinstance(value, Integer | Slice | Struct):
        return value.type_name
    return MAP if isinstance(value, dict) else "<nil>"


def is_true(value: object) -> bool:
    """Whether `if` treats the value as true: all but nil, zero and empty values."""
    if value is None or value is MISSING:
        return False
    return True if isinstance(value, Struct) else bool(value)


REPLACEMENT: Final = "\ufffd"
_SURROGATES: Final = re.compile("[\ud800-\udfff]")
# Characters that a backquoted string cannot contain.
_NOT_RAW: Final = re.compile("[\x00-\x08\x0a-\x1f`\x7f\ufeff\ud800-\udfff]")
_CODE_END: Final = 0x110000


def to_bytes(text: str) -> bytes:
    """The bytes of a string; strings are ordered and compared by them."""
    return text.encode(errors="surrogateescape")


def to_text(data: bytes) -> str:
    return data.decode(errors="surrogateescape")


def well_formed(text: str) -> str:
    """`text` with U+FFFD for each lone surrogate."""
    return _SURROGATES.sub(REPLACEMENT, text)


def character(code: int) -> str:
    """The character with this number, U+FFFD where there is none."""
    return well_formed(chr(code)) if 0 <= code < _CODE_END else REPLACEMENT


def is_raw(text: str) -> bool:
    """Whether `text` can be backquoted unchanged."""
    return _NOT_RAW.search(text) is None
