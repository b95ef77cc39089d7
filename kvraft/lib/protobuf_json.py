"""The JSON mapping of Protocol Buffers, for the messages of `protobuf.py`.

Output has the field names of the .proto file, base64 for bytes, strings for 64-bit integers and
names for enums, and omits default values. Input may also use camelCase, null, arrays for bytes, and
integers in any notation of JSON, quoted or not: all that etcd 3.4 or 3.5 accepts.

    PutRequest(b"k", lease=300, prev_kv=True)       {"key":"aw==","lease":"300","prev_kv":true}
    the same, as input only                         {"key":[107],"lease":3e2,"prevKv":true}
"""

from __future__ import annotations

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
    M,
    Message,
    TooManyFields,
    TrailingData,
    Value,
    schema_of,
)

SLICE_MESSAGES: Final = 300  # decoded between two pauses: 1 ms

_URL_SAFE: Final = str.maketrans("-_", "+/")
_NUMBER: Final = re.compile(r" *-?[0-9]+(\.[0-9]+)?([eE][-+]?[0-9]{1,9})? *")
_SURROGATE: Final = re.compile(r"[\ud800-\udfff]")
_BLANKS: Final = re.compile(r"[ \t\r\n]*")
_DECODER: Final = json.JSONDecoder(parse_float=Decimal)  # a float would round a lease ID


def encode_in_slices(
    message: Message, on_slice: Callable[[int], None] | None = None
) -> Generator[None, None, list[bytes]]:
    """Encode a message as one JSON object, in the way of `protobuf.encode_in_slices`."""
    pieces: list[bytes] = []
    out = bytearray()
    yield from _put_message(message, out, pieces, on_slice)
    pieces.append(bytes(out))
    return pieces


def _put_message(
    message: Message,
    out: bytearray,
    pieces: list[bytes],
    on_slice: Callable[[int], None] | None,
) -> Generator[None, None, None]:
    out += b"{"
    comma = b""
    for field in schema_of(type(message)).fields:
        value: Value = message[field.position]
        if not value and (value is None or field.repeated or field.kind != protobuf.MESSAGE):
            continue
        out += b'%b"%b":%b' % (comma, field.name.encode(), b"[" * field.repeated)
        comma = b""
        for item in value if field.repeated else (value,):
            out += comma
            comma = b","
            if field.kind == protobuf.MESSAGE:
                yield from _put_message(item, out, pieces, on_slice)
            else:
                out += _encode_scalar(field, item)
            if len(out) >= protobuf.SLICE_BYTES:
                if on_slice is not None:
                    on_slice(len(out))
                pieces.append(bytes(out))
                out.clear()
                yield
        out += b"]" * field.repeated
    out += b"}"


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


def decode_all(message: type[M], data: bytes, max_fields: int) -> list[M]:
    """Decode concatenated documents, ignoring unknown fields.

    Raises DecodeError; TrailingData if some documents were valid.
    """
    messages: list[M] = []
    for _ in _decode_documents(message, data, max_fields, messages):
        pass
    return messages


def decode_in_slices(message: type[M], data: bytes, max_fields: int) -> Generator[None, None, M]:
    """Decode the first document, which must exist. Yields after each slice of work."""
    messages: list[M] = []
    for count, _ in enumerate(_decode_documents(message, data, max_fields, messages)):
        if messages:
            break
        if count % SLICE_MESSAGES == 0:
            yield
    return messages[0]


def _decode_documents(
    message: type[M], data: bytes, max_fields: int, messages: list[M]
) -> Generator[None, None, None]:
    """Append to `messages`. Yields before each message at any depth, and after each document."""
    field_count = sum(map(data.count, (b",", b"{", b"[")))
    text = data.decode("utf-8-sig", "replace")
    at = _skip_blanks(text, 0)
    while at < len(text):
        if field_count + len(messages) > max_fields:  # a document may be a bare `null`
            raise TooManyFields("the message has too many fields")
        try:
            document, end = _parse_document(text, at)
            messages.append((yield from _decode_message(message, document, protobuf.MAX_DEPTH)))
        except DecodeError as error:
            if messages:
                raise TrailingData(str(error), messages, text[at:].encode()) from None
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


def _decode_message(
    message: type[M], document: object, depth_left: int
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
        if field is None or value is None or (field.repeated and value == []):
            continue
        if field.repeated and not isinstance(value, list):
            raise DecodeError(f"field {name} must be an array")
        items: list[object] = []
        for item in value if field.repeated else (value,):
            if field.kind == protobuf.MESSAGE:
                items.append((yield from _decode_message(field.message, item, depth_left - 1)))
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
        text = value.replace("\n", "").replace("\r", "").translate(_URL_SAFE)
        try:
            return a2b_base64(text + "=" * (-len(text) % 4), strict_mode=True)
        except ValueError:
            pass
    raise DecodeError(f"illegal base64 data in field {field.name}")
