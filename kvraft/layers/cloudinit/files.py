"""The content and the permissions of a file as `write_files` gives them. Pure."""

from __future__ import annotations

import binascii
import zlib
from base64 import b64decode
from typing import Final

from kvraft.errors import CallerError
from kvraft.layers.cloudinit.document import Item
from kvraft.lib.quoting import quote

MAX_FILE_BYTES: Final = 64 << 20  # of one unpacked file: a few bytes can unpack to gigabytes
MAX_CONTENT_BYTES: Final = 256 << 20  # of all files together, which are held in memory

DEFAULT_MODE: Final = 0o644
_GZIP: Final = 16 + zlib.MAX_WBITS


class BadContent(CallerError):
    """A file cannot be decoded."""


def encode(text: str) -> bytes:
    """A text in UTF-8; the bytes of `!!binary` stay as they are."""
    return text.encode("utf-8", "surrogateescape")


def content_of(file: Item) -> bytes:
    """The decoded content of a `write_files` entry. Raises BadContent."""
    data = encode(file.word("content"))
    for encoding in file.word("encoding").split("+")[::-1]:
        if encoding in ("b64", "base64"):
            try:
                data = b64decode(data.translate(None, b"\r\n"), validate=True)
            except binascii.Error as error:
                raise BadContent(f"Unable to decode base64: {error}") from None
        elif encoding in ("gz", "gzip"):
            data = gunzip(data)
        elif encoding:
            raise BadContent(f"Unsupported encoding {quote(encoding)}")
    return data


def mode_of(file: Item) -> int:
    """The permissions of a `write_files` entry, which have to be octal."""
    text = file.word("permissions")
    return int(text, 8) if text else DEFAULT_MODE


def gunzip(data: bytes) -> bytes:
    """Decompress, up to a bound. Raises BadContent."""
    unpacker = zlib.decompressobj(_GZIP)
    try:
        content = unpacker.decompress(data, MAX_FILE_BYTES)
    except zlib.error as error:
        raise BadContent(f"Unable to decode gzip: {quote(str(error))}") from None
    if not unpacker.eof:
        what = "it is larger than 64 MiB" if unpacker.unconsumed_tail else "unexpected EOF"
        raise BadContent(f"Unable to decode gzip: {quote(what)}")
    return content
