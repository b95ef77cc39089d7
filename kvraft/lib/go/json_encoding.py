"""Encodes JSON byte for byte as Go's encoding/json does; no Python library offers that.

`<`, `>`, `&`, U+2028 and U+2029 are escaped. Of the control characters only newline, return and tab
have a short form. Each byte that is not part of valid UTF-8 becomes the six characters `\\ufffd`,
while a real U+FFFD is kept.

Invariant: escape(a + b"/" + c) is escape(a) + b"/" + escape(c), so that a listing escapes the path
of a directory once for all its children.
"""

from __future__ import annotations

import json
import re
from typing import Final

# Maps every byte that may need escaping to another byte. Translating a string without such bytes
# returns the same object, and is several times faster than any search.
_PLAIN: Final = bytes(
    0x21 if byte < 0x20 or byte > 0x7F or byte in b'"\\<>&' else byte for byte in range(256)
)
_SPECIAL: Final = re.compile(rb'[\x00-\x1f"\\<>&]|\xe2\x80[\xa8\xa9]')
_STRAY: Final = re.compile(f"[{chr(0xDC80)}-{chr(0xDCFF)}]")
_ESCAPES: Final[dict[bytes, bytes]] = {
    **{bytes([byte]): b"\\u%04x" % byte for byte in (*range(0x20), *b"<>&")},
    b'"': b'\\"',
    b"\\": b"\\\\",
    b"\n": b"\\n",
    b"\r": b"\\r",
    b"\t": b"\\t",
    "\u2028".encode(): b"\\u2028",
    "\u2029".encode(): b"\\u2029",
}


def escape(text: bytes) -> bytes:
    """Escape a string for JSON, without the quotes."""
    if text.translate(_PLAIN) is text:
        return text
    escaped = _SPECIAL.sub(_escape_one, text)
    if escaped.isascii():
        return escaped
    try:
        escaped.decode()
    except UnicodeDecodeError:
        # Every undecodable byte becomes one lone surrogate, which valid UTF-8 never holds.
        decoded = escaped.decode(errors="surrogateescape")
        return _STRAY.sub(r"\\ufffd", decoded).encode()
    return escaped


def _escape_one(match: re.Match[bytes]) -> bytes:
    return _ESCAPES[match.group()]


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
        from decimal import Decimal  # for this rare case alone

        digits = format(Decimal(digits), "f")
    return digits.removesuffix(".0").replace("e-0", "e-").encode()
