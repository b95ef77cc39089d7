"""The JSON mapping of Protocol Buffers, for the messages of `protobuf.py`.

Output has the field names of the .proto file, base64 for bytes, strings for 64-bit integers and
names for enums, and omits default values. Input may also use camelCase, null, arrays for bytes, and
integers in any notation of JSON, quoted or not: all that etcd 3.4 or 3.5 accepts.

    PutRequest(b"k", lease=300, prev_kv=True)       {"key":"aw==","lease":"300","prev_kv":true}
    the same, as input only                         {"key":[107],"lease":3e2,"prevKv":true}
"""

import json
import re
from binascii import a2b_base64, b2a_base64
from collections.abc import Callable, Generator
from decimal import Decimal, InvalidOperation
from functools import cache
from typing import Final

from kvraft.lib import protobuf
from kvraft.lib.protobuf import (
    DecodeError,
    FieldSchema,
    Message,
    Schema,
    TooManyFields,
    TrailingData,
    Value,
    schema_of,
)

# The decoder pauses after this many messages, which take 1 ms.
SLICE_MESSAGES: Final = 300
# A long bytes value is encoded in slices of this size, which take 0.4 ms each. The size is a
# multiple of 3, so that only the last slice gets base64 padding.
BASE64_SLICE_BYTES: Final = 3 << 16

_URL_SAFE: Final = bytes.maketrans(b"-_", b"+/")
_NOT_PUNCTUATION: Final = bytes(range(256)).translate(None, b",{[")
_NUMBER: Final = re.compile(r" *+-?[0-9]++(\.[0-9]++)?([eE][-+]?[0-9]{1,9})? *+")
_SURROGATE: Final = re.compile(r"[\ud800-\udfff]")
_BLANKS: Final = re.compile(r"[ \t\r\n]*")
_MORE_FIELDS: Final = re.compile(r'[ \t\r\n]*+,[ \t\r\n]*+"')

type OnUnknown = Callable[[type, dict[str, object], str], None]
"""Gets the class and the object of a message, and an unknown name in it. May raise DecodeError."""


def _unique_fields(pairs: list[tuple[str, object]]) -> dict[str, object]:
    """Reject a repeated field, because one of its values would be lost."""
    fields = dict(pairs)
    if len(fields) < len(pairs) and any(fields[name] != value for name, value in pairs):
        raise DecodeError("a field is repeated with another value")
    return fields


# A float would round a lease ID.
_DECODER: Final = json.JSONDecoder(parse_float=Decimal, object_pairs_hook=_unique_fields)


def encode_if_small(message: Message, first: int = 0) -> bytes | None:
    """As `protobuf.encode_if_small`; the fields have no braces around them."""
    return _encode_fields(schema_of(type(message)), message, protobuf.SLICE_BYTES, first)


def _encode_fields(schema: Schema, message: Message, room: int, first: int) -> bytes | None:
    """Give up and return None if the fields need `room` bytes or more."""
    out: list[bytes] = []
    for field in schema.fields:
        value: Value = message[field.position]
        if value is field.default or field.position < first or _is_omitted(field, value):
            continue
        text = _encode_list(field, value, room) if field.repeated else _encode(field, value, room)
        if text is None:
            return None
        out.append(b'"%b":%b' % (field.json_name, text))
        room -= len(out[-1])
    return b",".join(out) if room > 0 else None


def _encode_list(field: FieldSchema, items: Value, room: int) -> bytes | None:
    if protobuf.LIST_ITEM_BYTES * len(items) > room:
        return None
    out = field.encode_run(items, 0, room, b"")
    room -= sum([len(each) for each in out])
    for at in range(len(out), len(items)):
        text = _encode(field, items[at], room)
        if text is None:
            return None
        out.append(text)
        room -= len(text)
    return b"[%b]" % b",".join(out)


def _encode(field: FieldSchema, value: Value, room: int) -> bytes | None:
    if field.kind == protobuf.MESSAGE:
        fields = _encode_fields(field.schema(), value, room, 0)
        return None if fields is None else b"{%b}" % fields
    return _encode_scalar(field, value) if field.is_varint or len(value) < room else None


def _is_omitted(field: FieldSchema, value: Value) -> bool:
    return not value and (value is None or field.repeated or field.kind != protobuf.MESSAGE)


def encode_in_slices(
    message: Message, on_slice: Callable[[int], None] | None = None
) -> Generator[None, None, list[bytes]]:
    """Encode a message as one JSON object, in the way of `protobuf.encode_in_slices`."""
    out = _Output(on_slice)
    yield from _put_message(out, message)
    return [*out.pieces, b"".join(out.parts)]


class _Output:
    """Collects the text of each slice into one piece."""

    def __init__(self, on_slice: Callable[[int], None] | None) -> None:
        self.pieces: list[bytes] = []
        self.parts: list[bytes] = []
        self._size = 0
        self._on_slice = on_slice

    def add(self, text: bytes) -> None:
        self.parts.append(text)
        self._size += len(text)

    def end_slice(self) -> bool:
        """End the slice if it is full; then the caller must yield."""
        if self._size < protobuf.SLICE_BYTES:
            return False
        if self._on_slice is not None:
            self._on_slice(self._size)
        self.pieces.append(b"".join(self.parts))
        self.parts, self._size = [], 0
        return True


def _put_message(out: _Output, message: Message) -> Generator[None]:
    out.add(b"{")
    comma = b""
    for field in schema_of(type(message)).fields:
        value: Value = message[field.position]
        if _is_omitted(field, value):
            continue
        out.add(b'%b"%b":%b' % (comma, field.json_name, b"[" if field.repeated else b""))
        comma, at = b",", 0
        items: Value = value if field.repeated else [value]
        while at < len(items):
            if at:
                out.add(comma)
            if count := _put_at_once(out, field, items, at):
                at += count - 1
            elif field.kind == protobuf.MESSAGE:
                yield from _put_message(out, items[at])
            else:
                yield from _put_base64(out, items[at])
            at += 1
            if out.end_slice():
                yield
        if field.repeated:
            out.add(b"]")
    out.add(b"}")


def _put_at_once(out: _Output, field: FieldSchema, items: Value, at: int) -> int:
    """Add and count some items from this position on; none if the first may need slices."""
    if run := field.encode_run(items, at, protobuf.RUN_BYTES, b""):
        out.add(b",".join(run))
        return len(run)
    item = items[at]
    if field.kind == protobuf.MESSAGE and protobuf.may_be_large(item):
        return 0
    # A string is encoded at once, because string fields hold names and similar short texts.
    is_string = field.kind == protobuf.STRING
    text = _encode_scalar(field, item) if is_string else _encode(field, item, BASE64_SLICE_BYTES)
    if text is None:
        return 0
    out.add(text)
    return 1


def _put_base64(out: _Output, data: bytes) -> Generator[None]:
    out.add(b'"')
    for start in range(0, len(data), BASE64_SLICE_BYTES):
        out.add(b2a_base64(data[start : start + BASE64_SLICE_BYTES], newline=False))
        if out.end_slice():
            yield
    out.add(b'"')


def _encode_scalar(field: FieldSchema, value: Value) -> bytes:
    if field.kind == protobuf.BYTES:
        return b'"%b"' % b2a_base64(value, newline=False)
    if field.kind == protobuf.BOOL:
        return b"true" if value else b"false"
    if field.kind == protobuf.STRING:
        return json.dumps(value).encode()
    if field.kind == protobuf.ENUM:
        known = 0 <= value < len(field.enum)
        return b'"%b"' % field.enum[value].encode() if known else b"%d" % value
    return b"%d" % value if field.json_number else b'"%d"' % value


def decode_all[M: Message](
    message: type[M], data: bytes, max_fields: int, on_unknown: OnUnknown
) -> list[M]:
    """Decode concatenated documents.

    Raises DecodeError; TrailingData if some documents were valid.
    """
    messages: list[M] = []
    for _ in _decode_documents(message, data, max_fields, on_unknown, messages):
        pass
    return messages


def decode_in_slices[M: Message](
    message: type[M], data: bytes, max_fields: int, on_unknown: OnUnknown
) -> Generator[None, None, M]:
    """Decode the first document; none counts as `{}`. Yields after each slice of work."""
    messages: list[M] = []
    for count, _ in enumerate(_decode_documents(message, data, max_fields, on_unknown, messages)):
        if messages:
            break
        # The first step scans the whole text and the second parses it, so a pause follows each.
        if count < 2 or count % SLICE_MESSAGES == 0:
            yield
    return messages[0] if messages else message()


def _decode_documents[M: Message](
    message: type[M], data: bytes, max_fields: int, on_unknown: OnUnknown, messages: list[M]
) -> Generator[None]:
    """Append to `messages`. Yields around each document, and before each message in it."""
    field_count = len(data.translate(None, _NOT_PUNCTUATION))
    # A byte that is not UTF-8 becomes a lone surrogate, which `_decode_scalar` rejects.
    text = data.decode("utf-8", "surrogateescape").removeprefix("\ufeff")
    at = _skip_blanks(text, 0)
    while at < len(text):
        # Each document counts as a field too, because a bare `null` has no punctuation to count.
        if field_count + len(messages) > max_fields:
            raise TooManyFields("the message has too many fields")
        yield
        try:
            document, end = _parse_document(text, at)
            if _MORE_FIELDS.match(text, end):
                raise DecodeError("invalid JSON: more fields follow the closing brace")
            decoded = yield from _decode_message(message, document, on_unknown, protobuf.MAX_DEPTH)
            messages.append(decoded)
        except DecodeError as error:
            if messages:
                rest = text[at:].encode("utf-8", "surrogateescape")
                raise TrailingData(str(error), messages, rest) from None
            raise
        yield
        at = _skip_blanks(text, end)


def _parse_document(text: str, at: int) -> tuple[object, int]:
    try:
        return _DECODER.raw_decode(text, at)
    except InvalidOperation:
        raise DecodeError("invalid JSON: an exponent is too large") from None
    except (ValueError, RecursionError) as error:
        raise DecodeError(f"invalid JSON: {error}") from None


def _skip_blanks(text: str, at: int) -> int:
    blanks = _BLANKS.match(text, at)
    return at if blanks is None else blanks.end()


@cache
def _fields_by_name(message: type[Message]) -> dict[str, FieldSchema]:
    return {
        name: field
        for field in schema_of(message).fields
        for name in (field.name, re.sub("_(.)", lambda found: found[1].upper(), field.name))
    }


def _decode_message[M: Message](
    message: type[M], document: object, on_unknown: OnUnknown, depth_left: int
) -> Generator[None, None, M]:
    yield
    if not depth_left:
        raise TooManyFields("messages are nested too deeply")
    if document is None:
        document = {}
    if not isinstance(document, dict):
        raise DecodeError(f"{message.__name__} must be a JSON object")
    fields = _fields_by_name(message)
    values = schema_of(message).defaults.copy()
    for name, value in document.items():
        field = fields.get(name)
        if field is None:
            on_unknown(message, document, name)
            continue
        if value is None or (field.repeated and value == []):
            continue
        if field.repeated and not isinstance(value, list):
            raise DecodeError(f"field {name} must be an array")
        items: list[object] = []
        for item in value if field.repeated else (value,):
            if field.kind == protobuf.MESSAGE:
                child = yield from _decode_message(field.message, item, on_unknown, depth_left - 1)
                items.append(child)
            else:
                items.append(_decode_scalar(field, item))
        values[field.position] = items if field.repeated else items[0]
    return protobuf.new_message(message, values)


def _decode_scalar(field: FieldSchema, value: Value) -> object:
    kind = field.kind
    if kind == protobuf.BYTES:
        return _decode_base64(field, value)
    if kind in (protobuf.BOOL, protobuf.STRING):
        if type(value) is not (bool if kind == protobuf.BOOL else str):
            wanted = "true or false" if kind == protobuf.BOOL else "a string"
            raise DecodeError(f"field {field.name} must be {wanted}")
        if type(value) is str and _SURROGATE.search(value):
            raise DecodeError(f"field {field.name} is not valid Unicode")
        return value
    if value in field.enum:
        return field.enum.index(value)
    if type(value) is str and _NUMBER.fullmatch(value):
        value = Decimal(value)
    lowest = 0 if kind == protobuf.UINT64 else -(1 << 63)
    in_range = type(value) in (int, Decimal) and lowest <= value < lowest + (1 << 64)
    if not in_range or value != int(value):
        wanted = f"one of {', '.join(field.enum)}" if field.enum else "a 64-bit integer"
        raise DecodeError(f"field {field.name} must be {wanted}")
    return int(value)


def _decode_base64(field: FieldSchema, value: object) -> bytes:
    """Accept both alphabets, with or without padding; ignore line breaks, as Go does."""
    if type(value) is list and all(type(item) is int and 0 <= item < 256 for item in value):
        return bytes(value)
    if type(value) is str and value.isascii():
        text = value
        if "-" in text or "_" in text or "\n" in text or "\r" in text:
            text = text.encode().translate(_URL_SAFE, b"\r\n").decode()
        try:
            return a2b_base64(text + "=" * (-len(text) % 4), strict_mode=True)
        except ValueError:
            pass
    raise DecodeError(f"illegal base64 data in field {field.name}")
