"""The binary encoding of Protocol Buffers (proto3), for messages that are NamedTuples.

A field's number is its position from 1, and its type follows from its annotation: `int` (int64),
`bool`, `bytes`, `str`, `Message | None`, or a `Sequence` of these. `Annotated[..., Field(...)]`
overrides the rest. The members of a `oneof` are plain fields.

    class PutRequest(NamedTuple):
        key: bytes = b""
        value: bytes = b""
        lease: int = 0

    encode(PutRequest(b"k", lease=300)) == bytes.fromhex("0a 01 6b  18 ac 02")

A field begins with its *tag*, which is its number times 8 plus its wire type. 0a is field 1 with a
length, here 1. 18 is field 3 as a *varint*: 7 bits per byte, the lowest first, and the top bit set
in all bytes but the last. A field with its default value, such as `value`, is left out.

Invariants: decode(type(m), encode(m)) == m, with lists for sequences; any other input gives a
message or raises DecodeError.
"""

from abc import abstractmethod
from collections.abc import Callable, Generator, Sequence
from functools import lru_cache
from types import UnionType
from typing import (
    Annotated,
    Any,
    Final,
    NamedTuple,
    Union,
    get_args,
    get_origin,
    get_type_hints,
)

# Decoded messages may nest this deep, as in Google's parsers. The limit protects the stack, because
# the encoders and the JSON decoder recurse for each level.
MAX_DEPTH: Final = 100
# The encoder pauses after this much output: about 700 small messages, which take 2 ms.
# `encode_if_small` gives up at this size, or earlier on a long list.
SLICE_BYTES: Final = 16 << 10
# The decoder pauses after this many fields, which take 1 ms.
SLICE_FIELDS: Final = 1000
# `encode_if_small` assumes this size per list item, to give up on a long list before encoding it.
LIST_ITEM_BYTES: Final = 256
# A `ListTemplate` encodes at most this many list items in one call, which takes 1 ms.
RUN_ITEMS: Final = 500
# When a message is encoded in slices, a call of a `ListTemplate` stops at about this many bytes, so
# that they fit into the CPU's cache.
RUN_BYTES: Final = 64 << 10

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
# Non-negative integers below this value take a fast path: the mypyc build does not allocate them.
_SHORT: Final = 1 << 56
# No number of bytes or fields reaches this value.
_UNLIMITED: Final = _SHORT
_BYTE: Final = [bytes([number]) for number in range(256)]

type Message = tuple[object, ...]
"""An instance of any message class."""
type Value = Any
"""The value of a field; its `FieldSchema` says of which type."""

new_message: Final = tuple.__new__
"""Builds a message from all its fields, in a third of the time that its class takes.

Only for code that runs per key or per read. Pass variables with the names of the fields.
"""


class DecodeError(ValueError):
    """The input is not a valid message."""


class TooManyFields(DecodeError):
    """The input has more fields, or deeper nesting, than the caller allows."""


class TrailingData(DecodeError):
    """The input begins with valid documents. The rest is invalid, or still incomplete."""

    def __init__(self, reason: str, messages: list[Value], rest: bytes) -> None:
        super().__init__(reason)
        self.messages = messages
        self.rest = rest


class Field(NamedTuple):
    """What the name, position and type of an attribute do not say about its field."""

    # `name` is the field's name in the .proto file, and therefore in JSON.
    name: str = ""
    number: int = 0
    unsigned: bool = False
    # `enum` lists the names of the values 0, 1, and so on.
    enum: tuple[str, ...] = ()
    # `json_number` marks a 32-bit integer, which JSON writes without quotes.
    json_number: bool = False


class ListTemplate:
    """A faster codec for the lists of one message class; see `Schema.template`."""

    @abstractmethod
    def encode(self, items: Sequence[Value], at: int, room: int, tag: bytes) -> list[bytes]:
        """Encode a *run* of items from this position on: at most RUN_ITEMS, in about `room` bytes.

        Each becomes a field with this tag, or a JSON object if the tag is empty. The run may end
        before any item, even the first.
        """

    def decode(self, data: bytes, at: int, end: int) -> tuple[Value, int]:
        """Return the item at these positions, and its number of fields at both of its levels.

        That number is 0 if the item does not fit the template, or is invalid.
        """
        return None, 0


class FieldSchema:
    """How one attribute is encoded."""

    def __init__(self, position: int, name: str, annotation: Any, default: object) -> None:
        options = Field()
        if get_origin(annotation) is Annotated:
            annotation, options = get_args(annotation)
        self.position = position
        self.default = default
        self.name = options.name or name
        self.json_name = self.name.encode()
        self.number = options.number or position + 1
        self.enum = options.enum
        self.json_number = options.json_number
        self.repeated = get_origin(annotation) is Sequence
        if self.repeated or get_origin(annotation) in (Union, UnionType):
            annotation = get_args(annotation)[0]
        self.message: type[Message] = annotation  # the class, if this is a message
        self.kind: int = (
            ENUM if self.enum else UINT64 if options.unsigned else _KINDS.get(annotation, MESSAGE)
        )
        self.is_varint = self.kind <= ENUM
        self.tag_number = self.number << 3 | (_VARINT if self.is_varint else _LENGTH_DELIMITED)
        self.tag = varint(self.tag_number)
        self._schema: Schema | None = None

    def schema(self) -> Schema:
        """Return the schema of a field that is a message, on demand, since it may be recursive."""
        if self._schema is None:
            self._schema = schema_of(self.message)
        return self._schema

    def encode_run(self, items: Value, at: int, room: int, tag: bytes) -> list[bytes]:
        """As `ListTemplate.encode`; the run is empty unless this is a list with a template."""
        template = self.schema().template if self.repeated and self.kind == MESSAGE else None
        return [] if template is None else template.encode(items, at, room, tag)


class Schema:
    """The fields of one message class."""

    def __init__(self, message: type[Message]) -> None:
        hints = get_type_hints(message, include_extras=True)
        self.defaults: list[Value] = list(message())
        self.fields = [
            FieldSchema(at, name, hints[name], self.defaults[at]) for at, name in enumerate(hints)
        ]
        self.message = message
        self.by_number = {field.number: field for field in self.fields}
        tag_count = (max(self.by_number, default=0) + 1) << 3
        self.by_tag: list[FieldSchema | None] = [None] * tag_count
        for field in self.fields:
            self.by_tag[field.tag_number] = field
        self.has_lists = any(field.repeated for field in self.fields)
        self.template: ListTemplate | None = None  # set by the module that defines it


_schemas: Final[dict[object, Schema]] = {}


def schema_of(message: type[Message]) -> Schema:
    """Return the schema of a message class, which is derived once from its annotations."""
    schema = _schemas.get(message)
    if schema is None:
        schema = _schemas[message] = Schema(message)
    return schema


# --- encoding --------------------------------------------------------------------------------


def encode(message: Message) -> bytes:
    """Encode a message at once. For one that may be large, use `encode_in_slices`."""
    out: list[bytes] = []
    _put_message(out, schema_of(type(message)), message, _UNLIMITED, 0)
    return b"".join(out)


def encode_if_small(message: Message, first: int = 0) -> bytes | None:
    """Encode the fields from this position on; None if that may take a whole slice."""
    out: list[bytes] = []
    size = _put_message(out, schema_of(type(message)), message, SLICE_BYTES, first)
    return b"".join(out) if size < SLICE_BYTES else None


def encode_in_slices(
    message: Message, on_slice: Callable[[int], None] | None = None
) -> Generator[None, None, list[bytes]]:
    """Encode a message of any size. Yields after each slice of work; returns the pieces.

    `on_slice` gets the size of each slice, and may raise to limit the memory.
    """
    pieces: list[bytes] = []
    out: list[bytes] = []
    size = 0
    for field in schema_of(type(message)).fields:
        value: Value = message[field.position]
        if not field.repeated:
            if not value and (value is None or field.kind != MESSAGE):
                continue
            value = (value,)
        at = 0
        while at < len(value):
            if run := field.encode_run(value, at, RUN_BYTES, field.tag):
                out.append(b"".join(run))
                size += len(out[-1])
                at += len(run)
                # Free the encoded items before the yield below. `out` has a copy of them, and the
                # size that `on_slice` gets for its memory limit includes only that copy.
                run.clear()
            elif field.kind != MESSAGE or not may_be_large(value[at]):
                item, first = value[at], len(out)
                item_size = _put_field(out, field, item, _UNLIMITED)
                count = _count_repeats(value, at, SLICE_BYTES // item_size)
                if count > 1:
                    out[first:] = [b"".join(out[first:]) * count]
                size += item_size * count
                at += count
            else:
                inner = yield from encode_in_slices(value[at], on_slice)
                at += 1
                start = field.tag + varint(sum(map(len, inner)))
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


def _count_repeats(items: Sequence[Value], at: int, limit: int) -> int:
    """Count how often one object occurs in a row, as the responses to the puts of a Txn do."""
    item, count, limit = items[at], 1, min(limit, len(items) - at)
    while count < limit and items[at + count] is item:
        count += 1
    return count


def may_be_large(message: Message) -> bool:
    """True if the message, or one within it, can have repeated fields."""
    schema = schema_of(type(message))
    if schema.has_lists:
        return True
    for field in schema.fields:
        if field.kind == MESSAGE:
            value: Value = message[field.position]
            if value is not None and may_be_large(value):
                return True
    return False


def _put_message(out: list[bytes], schema: Schema, message: Message, room: int, first: int) -> int:
    """Append the encoding and return its size, or give up and return at least `room`."""
    size = 0
    for field in schema.fields:
        value: Value = message[field.position]
        if value is field.default or field.position < first:
            continue
        if field.repeated:
            if LIST_ITEM_BYTES * len(value) > room:
                return room
            run = field.encode_run(value, 0, room - size, field.tag)
            for data in run:
                out.append(data)
                size += len(data)
            for at in range(len(run), len(value)):
                size += _put_field(out, field, value[at], room - size)
                if size >= room:
                    break
        elif field.kind == MESSAGE or value:
            size += _put_field(out, field, value, room - size)
        if size >= room:
            break
    return size


def _put_field(out: list[bytes], field: FieldSchema, value: Value, room: int) -> int:
    """Append the tag and one value, and return their size; `room` is for `_put_message`."""
    tag, kind = field.tag, field.kind
    out.append(tag)
    if kind == MESSAGE:
        at = len(out)
        out.append(b"")
        size = _put_message(out, field.schema(), value, room, 0)
        out[at] = length = _BYTE[size] if size < 0x80 else varint(size)
        return len(tag) + len(length) + size
    if kind <= ENUM:
        number: int = value
        data = varint(number) if 0 <= number < _SHORT else _long_varint(value)
        out.append(data)
        return len(tag) + len(data)
    data = value if kind == BYTES else value.encode()
    size = len(data)
    length = _BYTE[size] if size < 0x80 else varint(size)
    out.append(length)
    out.append(data)
    return len(tag) + len(length) + size


# The cache pays off because a member's responses repeat its member ID and cluster ID.
@lru_cache(maxsize=256)
def _long_varint(number: int) -> bytes:
    return varint(number & _UINT64_MASK)


def varint(number: int) -> bytes:
    """Encode a number that is not negative."""
    if number < 0x80:
        return _BYTE[number]
    first = _BYTE[number & 0x7F | 0x80]
    if number < 0x4000:
        return first + _BYTE[number >> 7]
    return b"%b%b%b" % (first, _BYTE[number >> 7 & 0x7F | 0x80], varint(number >> 14))


# --- decoding --------------------------------------------------------------------------------


def decode[M: Message](
    message: type[M], data: bytes, max_fields: int, max_depth: int = MAX_DEPTH
) -> M:
    """Decode a message, skipping unknown fields. Raises DecodeError.

    `max_fields` limits the work: a megabyte can hold half a million empty messages.
    """
    decoded = Decoder(message, data, max_fields, max_depth).advance(_UNLIMITED)
    assert decoded is not None
    return decoded


class _OpenMessage:
    """A message whose fields are being decoded. Unless it is the outermost, it is a field too."""

    def __init__(
        self, schema: Schema, end: int, outer: _OpenMessage | None, field: FieldSchema | None
    ) -> None:
        self.schema = schema
        self.values = schema.defaults.copy()
        self.end = end
        self.outer = outer
        self.field = field

    def append(self, field: FieldSchema, item: object) -> None:
        items = self.values[field.position]
        if isinstance(items, list):
            items.append(item)
        else:
            self.values[field.position] = [item]


class Decoder[M: Message]:
    """As `decode`, but it can pause between any two fields."""

    def __init__(
        self, message: type[M], data: bytes, max_fields: int, max_depth: int = MAX_DEPTH
    ) -> None:
        self._data = data
        self._at = 0
        self._fields_left = max_fields
        self._depth_left = max_depth - 1
        self._innermost = _OpenMessage(schema_of(message), len(data), None, None)

    def advance(self, field_count: int) -> M | None:
        """Decode so many fields; return the message if it is complete. Raises DecodeError."""
        current = self._innermost
        value: object
        pause_at = self._fields_left - field_count
        while self._fields_left > pause_at:
            end = current.end
            if self._at == end:
                message: Value = new_message(current.schema.message, current.values)
                outer, field, value = current.outer, current.field, message
                if outer is None or field is None:
                    complete: M = message
                    return complete
                current = outer
                self._depth_left += 1
            else:
                self._count_field()
                tag, by_tag = self._varint(end), current.schema.by_tag
                field = by_tag[tag] if tag < len(by_tag) else None
                if field is None:
                    self._unusual_field(current, tag)
                    continue
                if field.is_varint:
                    value = _number(field, self._varint(end))
                elif field.kind == MESSAGE:
                    schema, end = field.schema(), self._end_of_value(end)
                    value = schema.template and self._from_template(schema.template, end)
                    if value is None:
                        current = _OpenMessage(schema, end, current, field)
                        self._depth_left -= 1
                        if self._depth_left < 0:
                            raise TooManyFields("messages are nested too deeply")
                        continue
                else:
                    end = self._end_of_value(end)
                    data, self._at = self._data[self._at : end], end
                    value = data if field.kind == BYTES else _text(field, data)
            if field.repeated:
                current.append(field, value)
            else:
                current.values[field.position] = value
        self._innermost = current
        return None

    def finish_in_slices(self) -> Generator[None, None, M]:
        """Decode the rest, and yield after each slice of work."""
        while (message := self.advance(SLICE_FIELDS)) is None:
            yield
        return message

    def _from_template(self, template: ListTemplate, end: int) -> Value:
        """Decode a message at once; None if it does not fit the template or the limits."""
        message, field_count = template.decode(self._data, self._at, end)
        if not 0 < field_count <= self._fields_left or self._depth_left < 2:
            return None
        self._fields_left -= field_count
        self._at = end
        return message

    def _unusual_field(self, current: _OpenMessage, tag: int) -> None:
        """Skip an unknown field, or decode a packed list."""
        field, wire_type = current.schema.by_number.get(tag >> 3), tag & 7
        if field is None:
            self._skip(tag, current.end)
            return
        if wire_type != _LENGTH_DELIMITED or not field.repeated:
            raise DecodeError(f"wrong wire type {wire_type} for field {field.name}")
        end = self._end_of_value(current.end)
        while self._at < end:
            self._count_field()
            current.append(field, _number(field, self._varint(end)))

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


def _number(field: FieldSchema, number: int) -> object:
    if field.kind == BOOL:
        return number != 0
    is_negative = number >= _SHORT and field.kind != UINT64 and number >> 63
    return number - (1 << 64) if is_negative else number


def _text(field: FieldSchema, data: bytes) -> str:
    try:
        return data.decode()
    except UnicodeDecodeError:
        raise DecodeError(f"field {field.name} is not valid UTF-8") from None
