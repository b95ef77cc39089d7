"""Strings as Go holds them: as bytes.

Templates get `str`, in which each byte that is not part of UTF-8 is a lone surrogate. What Go does
by bytes (length, index, order) is done here over the bytes; what it does by characters is done over
the `str`.
"""

from __future__ import annotations

import re
from typing import Final

REPLACEMENT: Final = "\ufffd"
_SURROGATES: Final = re.compile("[\ud800-\udfff]")
# Characters that cannot stand between backquotes.
_NOT_RAW: Final = re.compile("[\x00-\x08\x0a-\x1f`\x7f\ufeff\ud800-\udfff]")
_CODE_END: Final = 0x110000


def to_bytes(text: str) -> bytes:
    """The bytes of a string; strings are ordered and compared by them."""
    return text.encode(errors="surrogateescape")


def to_text(data: bytes) -> str:
    return data.decode(errors="surrogateescape")


def well_formed(text: str) -> str:
    """`text` with a U+FFFD for each byte or half of a character that stands alone."""
    return _SURROGATES.sub(REPLACEMENT, text)


def character(code: int) -> str:
    """The character with this number, U+FFFD where there is none."""
    return well_formed(chr(code)) if 0 <= code < _CODE_END else REPLACEMENT


def is_raw(text: str) -> bool:
    """Whether `text` can stand between backquotes as it is."""
    return _NOT_RAW.search(text) is None
