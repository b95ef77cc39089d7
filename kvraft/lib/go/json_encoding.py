"""Encodes JSON byte for byte as Go's encoding/json does; no Python library offers that.

`<`, `>`, `&`, U+2028 and U+2029 are escaped. Of the control characters only newline, return and tab
have a short form. Each byte that is not part of valid UTF-8 becomes the six characters `\\ufffd`,
while a real U+FFFD is kept.

Invariant: escape(a + b"/" + c) is escape(a) + b"/" + escape(c), so that a listing escapes the path
of a directory once for all its children.
"""

import json
from collections.abc import Iterator
from typing import Final

# `fill_in_slices` escapes about this much at a time, so that other work can run in between. A slice
# takes 0.1 ms for JSON text and 4 ms for random bytes.
ESCAPE_SLICE_BYTES: Final = 64 << 10
# This byte never occurs in encoded JSON, so it can mark the places where text is inserted later.
PLACEHOLDER: Final = b"\0"

# Up to this length, `escape` first checks with `_MARK_SPECIAL` whether a text needs any escaping.
# For longer texts, that check saves no time.
_SHORT_BYTES: Final = 256
# Maps every byte that may need escaping to another byte. Translating a string without such bytes
# returns the same object, and is several times faster than any search.
_MARK_SPECIAL: Final = bytes(
    0x21 if byte < 0x20 or byte > 0x7F or byte in b'"\\<>&' else byte for byte in range(256)
)


def escape(text: bytes) -> bytes:
    """Escape a string for JSON, without the quotes."""
    if len(text) <= _SHORT_BYTES and text.translate(_MARK_SPECIAL) is text:
        return text
    try:
        decoded = text.decode()
        escaped = _escape_ascii(decoded)
    except UnicodeDecodeError:
        # Latin-1 carries each byte through msgspec, which accepts only valid text.
        escaped = _escape_ascii(text.decode("latin-1")).decode().encode("latin-1")
        # Each undecodable byte becomes a lone surrogate, which the encoder replaces with a `?`.
        decoded = escaped.replace(b"?", PLACEHOLDER).decode("utf-8", "surrogateescape")
        escaped = decoded.encode("utf-8", "replace").replace(b"?", b"\\ufffd")
        escaped = escaped.replace(PLACEHOLDER, b"?")
    if "\u2028" in decoded or "\u2029" in decoded:
        escaped = escaped.replace(b"\xe2\x80\xa8", b"\\u2028").replace(b"\xe2\x80\xa9", b"\\u2029")
    return escaped


def _escape_ascii(text: str) -> bytes:
    """Escape the ASCII characters with msgspec, and correct its differences from Go."""
    import msgspec  # imported late: that takes 8 ms, and most commands escape nothing

    escaped = msgspec.json.encode(text)[1:-1]
    if "\b" in text or "\f" in text:
        # Hide the escaped backslashes, because a `b` or an `f` may follow them.
        escaped = escaped.replace(b"\\\\", PLACEHOLDER).replace(b"\\b", b"\\u0008")
        escaped = escaped.replace(b"\\f", b"\\u000c").replace(PLACEHOLDER, b"\\\\")
    return escaped.replace(b"&", b"\\u0026").replace(b"<", b"\\u003c").replace(b">", b"\\u003e")


def fill_in_slices(
    template: bytes, texts: list[bytes], slice_bytes: int = ESCAPE_SLICE_BYTES
) -> Iterator[bytes]:
    """Yield the template with an escaped text for each PLACEHOLDER; no piece is empty."""
    parts = template.split(PLACEHOLDER)
    piece, size = parts[0], 0
    for number, text in enumerate(texts):
        start = 0
        while start < len(text):
            if size >= slice_bytes:
                yield piece
                piece, size = b"", 0
            end = _end_of_character(text, start + slice_bytes - size)
            piece += escape(text[start:end])
            size += end - start
            start = end
        piece += parts[number + 1]
    yield piece


def _end_of_character(text: bytes, position: int) -> int:
    """Skip UTF-8's continuation bytes, of which a character has at most three."""
    limit = min(position + 3, len(text))
    while position < limit and text[position] & 0xC0 == 0x80:
        position += 1
    return min(position, limit)


def go_json(value: object) -> bytes:
    """Encode a JSON document as Go does, without a trailing newline."""
    if isinstance(value, str):
        return b'"%b"' % escape(value.encode("utf-8", "surrogateescape"))
    if isinstance(value, dict):
        return b"{%b}" % b",".join(
            b"%b:%b" % (go_json(str(name)), go_json(item)) for name, item in value.items()
        )
    if isinstance(value, (list, tuple)):
        return b"[%b]" % b",".join(go_json(item) for item in value)
    if isinstance(value, float):
        return _go_float(value)
    return json.dumps(value).encode()


def _go_float(number: float) -> bytes:
    """Format a float with the fewest exact digits; only extreme values get an exponent."""
    digits = repr(number)
    if "e" in digits and 1e-6 <= abs(number) < 1e21:
        from decimal import Decimal  # imported late: this case is rare

        digits = format(Decimal(digits), "f")
    return digits.removesuffix(".0").replace("e-0", "e-").encode()
