"""The binary encoding of Protocol Buffers (proto3), for messages that are NamedTuples.

A field's number is its position from 1, and its type follows from its annotation: `int` (int64),
`bool`, `bytes`, `str`, `Message | None`, or a `Sequence` of these. `Annotated[..., Field(...)]`
overrides the rest. The members of a `oneof` are plain fields.

Invariants: decode(type(m), encode(m)) == m, with lists for sequences; any other input gives a
message or raises DecodeError.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from functools import lru_cache
from types import UnionType
from typing import (
    Annotated,
    Any,
    Final,
    NamedTuple,
    TypeVar,
    Union,
    get_args,
    get_origin,
    get_type_hints,
)

MAX_DEPTH: Final = 100  # of nested messages, as in Google's parsers: each level is a stack frame
SLICE_BYTES: Final = 16 << 10  # encoded between two pauses: at most 700 small messages, 2 ms
LIST_ITEM_BYTES: Final = 256  # assumed for each item, to give up on a long list before encoding it

INT64: Final = 0
UINT64: Final = 1
BOOL: Final = 2
ENUM: Final = 3
BYTES: Final = 4
STRING: Final = 5
MESSAGE: Final = 6
_KINDS: Final[dict[object, int]] = {int: INT64, bool: BOOL, bytes: BYTES, str: STRING}
_VARINT: Final = 0
_FIXED64: Final = 1
_LENGTH_DELIMITED: Final = 2
_FIXED32: Final = 5
_UINT64_MASK: Final = (1 << 64) - 1
_SHORT: Final = 1 << 56  # compiled code needs no object for a smaller integer
_BYTE: Final = [bytes([number]) for number in range(256)]

M = TypeVar("M", bound=tuple[Any, ...])

new_message: Final = tuple.__new__
"""Builds a message from all its fields, in a third of the time that its class takes."""


class DecodeError(ValueError):
    """The input is not a valid message."""


class TooManyFields(DecodeError):
    """The input has more fields, or deeper nesting, than the caller allows."""


class TrailingData(DecodeError):
    """The input begins with valid documents. The rest is invalid, or still incomplete."""

    def __init__(self, reason: str, messages: list[Any], rest: bytes) -> None:
        super().__init__(reason)
        self.messages = messages
        self.rest = rest


class Field(NamedTuple):
    """What the name, position and type of an attribute do not say about its field."""

    name: str = ""  # in the .proto file, and therefore in JSON
    number: int = 0
    unsigned: bool = False
    enum: tuple[str, ...] = ()  # the names of the values 0, 1, ...
    json_number: bool = False  # a 32-bit integer, which JSON does not quote


class FieldSchema:
    """How one attribute is encoded."""

    def __init__(self, position: int, name: str, annotation: Any) -> None:
        options = Field()
        if get_origin(annotation) is Annotated:
            annotation, options = get_args(annotation)
        self.position = position
        self.name = options.name or name
        self.number = options.number or position + 1
        self.enum = options.enum
        self.json_number = options.json_number
        self.repeated = get_origin(annotation) is Sequence
        if self.repeated or get_origin(annotation) in (Union, UnionType):
            annotation = get_args(annotation)[0]
        self.message: Any = annotation  # the class, if this is a message
        self.kind: int = (
            ENUM if self.enum else UINT64 if options.unsigned else _KINDS.get(annotation, MESSAGE)
        )
        self.is_varint = self.kind <= ENUM
        self.tag = _varint(self.number << 3 | (_VARINT if self.is_varint else _LENGTH_DELIMITED))


class Schema:
    """The fields of one message class."""

    def __init__(self, message: Any) -> None:
        hints = get_type_hints(message, include_extras=True)
        self.fields = [FieldSchema(at, name, hints[name]) for at, name in enumerate(hints)]
        self.by_number = {field.number: field for field in self.fields}
        self.defaults: list[Any] = list(message())
        self.has_lists = any(field.repeated for field in self.fields)


_schemas: Final[dict[object, Schema]] = {}


def schema_of(message: type) -> Schema:
    schema = _schemas.get(message)
    if schema is None:
        schema = _schemas[message] = Schema(message)
    return schema


# --- encoding --------------------------------------------------------------------------------


def encode(message: tuple[Any, ...]) -> bytes:
    out: list[bytes] = []
    _put_message(out, message, _SHORT, 0)
    return b"".join(out)


def encode_if_small(message: tuple[Any, ...], first: int = 0) -> bytes | None:
    """Encode the fields from this position on; None if that may take a whole slice."""
    out: list[bytes] = []
    return b"".join(out) if _put_message(out, message, SLICE_BYTES, first) < SLICE_BYTES else None


def encode_in_slices(
    message: tuple[Any, ...], on_slice: Callable[[int], None] | None = None
) -> Generator[None, None, list[bytes]]:
    """Encode a message of any size. Yields after each slice of work; returns the pieces.

    `on_slice` gets the size of each slice, and may raise to limit the memory.
    """
    pieces: list[bytes] = []
    out: list[bytes] = []
    size = 0
    for field in schema_of(type(message)).fields:
        value = message[field.position]
        if not field.repeated:
            if not value and (value is None or field.kind != MESSAGE):
                continue
            value = (value,)
        for item in value:
            if field.kind != MESSAGE or not may_be_large(item):
                size += _put_field(out, field, item, _SHORT)
            else:
                inner = yield from encode_in_slices(item, on_slice)
                start = field.tag + _varint(sum(map(len, inner)))
                out += [start, inner[0]] if len(inner) == 1 else [start]
                size += len(start) + len(inner[0])
                if len(inner) > 1:
                    pieces += [b"".join(out), *inner]
                    out, size = [], 0
            if size >= SLICE_BYTES:
                if on_slice is not None:
                    on_slice(size)
                pieces.append(b"".join(out))
                out, size = [], 0
                yield
    pieces.append(b"".join(out))
    return pieces


def may_be_large(message: tuple[Any, ...]) -> bool:
    """True if the message, or one within it, can have repeated fields."""
    schema = schema_of(type(message))
    if schema.has_lists:
        return True
    for field in schema.fields:
        if field.kind == MESSAGE:
            value = message[field.position]
            if value is not None and may_be_large(value):
                return True
    return False


def _put_message(out: list[bytes], message: tuple[Any, ...], room: int, first: int) -> int:
    """Append the encoding and return its size, or give up and return at least `room`."""
    size = 0
    for field in schema_of(type(message)).fields:
        value = message[field.position]
        if value is None or field.position < first:
            continue
        if field.repeated:
            if LIST_ITEM_BYTES * len(value) > room:
                return room
            for item in value:
                size += _put_field(out, field, item, room - size)
                if size >= room:
                    break
        elif value or field.kind == MESSAGE:
            size += _put_field(out, field, value, room - size)
        if size >= room:
            break
    return size


def _put_field(out: list[bytes], field: FieldSchema, value: Any, room: int) -> int:
    tag, kind = field.tag, field.kind
    out.append(tag)
    if kind == MESSAGE:
        at = len(out)
        out.append(b"")
        size = _put_message(out, value, room, 0)
        out[at] = length = _BYTE[size] if size < 0x80 else _varint(size)
        return len(tag) + len(length) + size
    if kind <= ENUM:
        number: int = value
        data = _varint(number) if 0 <= number < _SHORT else _long_varint(value)
        out.append(data)
        return len(tag) + len(data)
    data = value if kind == BYTES else value.encode()
    size = len(data)
    length = _BYTE[size] if size < 0x80 else _varint(size)
    out.append(length)
    out.append(data)
    return len(tag) + len(length) + size


@lru_cache(maxsize=256)  # the same member and cluster ids are in every response
def _long_varint(number: int) -> bytes:
    return _varint(number & _UINT64_MASK)


def _varint(number: int) -> bytes:
    start = b""
    while number > 0x7F:
        start += _BYTE[number & 0x7F | 0x80]
        number >>= 7
    return start + _BYTE[number]


# --- decoding --------------------------------------------------------------------------------


def decode(message: type[M], data: bytes, max_fields: int, max_depth: int = MAX_DEPTH) -> M:
    """Decode a message, skipping unknown fields. Raises DecodeError.

    `max_fields` limits the work: a megabyte can hold half a million empty messages.
    """
    decoded: M = _Decoder(data, max_fields).message(message, len(data), max_depth)
    return decoded


class _Decoder:
    def __init__(self, data: bytes, max_fields: int) -> None:
        self._data = data
        self._at = 0
        self._fields_left = max_fields

    def message(self, message: Any, end: int, depth_left: int) -> Any:
        if not depth_left:
            raise TooManyFields("messages are nested too deeply")
        schema = schema_of(message)
        values = schema.defaults.copy()
        while self._at < end:
            self._count_field()
            tag = self._varint(end)
            field = schema.by_number.get(tag >> 3)
            wire_type = tag & 7
            if field is None:
                self._skip(tag, end)
                continue
            if wire_type == (_VARINT if field.is_varint else _LENGTH_DELIMITED):
                value = self._value(field, end, depth_left)
                if not field.repeated:
                    values[field.position] = value
                    continue
                items = [value]
            elif wire_type == _LENGTH_DELIMITED and field.repeated:
                items = self._packed(field, self._end_of_value(end))
            else:
                raise DecodeError(f"wrong wire type {wire_type} for field {field.name}")
            if values[field.position]:
                values[field.position] += items
            else:
                values[field.position] = items
        return new_message(message, values)

    def _value(self, field: FieldSchema, end: int, depth_left: int) -> Any:
        kind = field.kind
        if field.is_varint:
            number = self._varint(end)
            if kind == BOOL:
                return number != 0
            is_negative = number >= _SHORT and kind != UINT64 and number >> 63
            return number - (1 << 64) if is_negative else number
        end = self._end_of_value(end)
        if kind == MESSAGE:
            return self.message(field.message, end, depth_left - 1)
        data = self._data[self._at : end]
        self._at = end
        if kind == BYTES:
            return data
        try:
            return data.decode()
        except UnicodeDecodeError:
            raise DecodeError(f"field {field.name} is not valid UTF-8") from None

    def _packed(self, field: FieldSchema, end: int) -> list[Any]:
        items = []
        while self._at < end:
            self._count_field()
            items.append(self._value(field, end, 0))
        return items

    def _count_field(self) -> None:
        self._fields_left -= 1
        if self._fields_left < 0:
            raise TooManyFields("the message has too many fields")

    def _skip(self, tag: int, end: int) -> None:
        wire_type = tag & 7
        if tag < 8:
            raise DecodeError("illegal field number 0")
        if wire_type == _VARINT:
            self._varint(end)
        elif wire_type == _LENGTH_DELIMITED:
            self._at = self._end_of_value(end)
        elif wire_type in (_FIXED64, _FIXED32):
            self._at += 8 if wire_type == _FIXED64 else 4
            if self._at > end:
                raise DecodeError("unexpected end of the message")
        else:
            raise DecodeError(f"illegal wire type {wire_type}")

    def _end_of_value(self, end: int) -> int:
        length = self._varint(end)
        if self._at + length > end:
            raise DecodeError("unexpected end of the message")
        return self._at + length

    def _varint(self, end: int) -> int:
        data = self._data
        at = self._at
        if at < end and (number := data[at]) < 0x80:
            self._at = at + 1
            return number
        number = shift = 0
        while at < end and shift < 64:
            byte = data[at]
            at += 1
            number |= (byte & 0x7F) << shift
            if byte < 0x80:
                self._at = at
                return number if shift < 63 else number & _UINT64_MASK
            shift += 7
        raise DecodeError("unexpected end of the message" if at >= end else "integer overflow")
