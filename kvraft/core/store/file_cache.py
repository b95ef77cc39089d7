"""The JSON of recently used files, since clients poll directories in which few keys change.

A file is immutable and has one path, so an entry never becomes wrong, and writes need not know of
this cache. An entry keeps its file alive, so its size includes the file's.
"""

from __future__ import annotations

from typing import Final

from kvraft.core.store.event import expiration_json, node_json, ttl_json
from kvraft.core.store.node import File, size_of
from kvraft.lib.go.json_encoding import escape

MAX_CACHE_BYTES: Final = 8 << 20  # a part of the sizing rule's base: 8,000 values of 300 bytes
ENTRY_BYTES: Final = 100  # beside the file and the text


class FileCache:
    """It is emptied when it is full, which costs less than tracking the use of each entry."""

    def __init__(self) -> None:
        self.size_bytes = 0
        self._texts: dict[File, bytes] = {}  # of an expiring file, only the part before `ttl`

    def json(self, prefix: bytes, file: File, now_ns: int) -> bytes:
        """Return the JSON object of a file; `prefix` is its escaped path without its name."""
        text = self._texts.get(file) or self._add(prefix + escape(file.name), file)
        if not file.expiration_ns:
            return text
        ttl = ttl_json(file.expiration_ns, now_ns)
        return b'%b%b,"modifiedIndex":%d,"createdIndex":%d}' % (
            text,
            ttl,
            file.modified,
            file.created,
        )

    def discard(self, file: File) -> None:
        """Make room: this file has been replaced."""
        if text := self._texts.pop(file, None):
            self.size_bytes -= _entry_bytes(file, text)

    def _add(self, key: bytes, file: File) -> bytes:
        if file.expiration_ns:
            expiration = expiration_json(file.expiration_ns)
            text = b'{"key":"%b","value":"%b"%b' % (key, escape(file.value), expiration)
        else:
            text = node_json(key, file, 0)
        size = _entry_bytes(file, text)
        if self.size_bytes + size > MAX_CACHE_BYTES:
            self._texts.clear()
            self.size_bytes = 0
        self._texts[file] = text
        self.size_bytes += size
        return text


def _entry_bytes(file: File, text: bytes) -> int:
    return ENTRY_BYTES + size_of(file) + len(text)
