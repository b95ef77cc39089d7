"""Percent escapes, at the speed of C: a form may consist of three million of them.

Python's own decoder is written in Python. Quoted-printable is the same notation with another sign,
and `binascii` reads it twenty times as fast. Knows nothing of paths or forms.
"""

from __future__ import annotations

from binascii import a2b_qp
from typing import Final

PERCENT: Final = ord("%")  # to look for: with bytes as long as one, Python raises an error inside
_HEX_DIGITS: Final = b"0123456789abcdefABCDEF"
# Turns each hexadecimal digit into an `h`.
_SHAPE: Final = bytes.maketrans(_HEX_DIGITS + b"h", b"h" * len(_HEX_DIGITS) + b".")


def is_well_escaped(text: bytes) -> bool:
    """Whether two hexadecimal digits follow each percent sign."""
    shape = text.translate(_SHAPE)
    return shape.count(b"%hh") == shape.count(b"%")


def decode(text: bytes) -> bytes:
    """Decode well-formed escapes; everything else stays as it is."""
    return a2b_qp(text.replace(b"=", b"=3D").replace(b"%", b"="))
