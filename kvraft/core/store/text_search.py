"""The web UI's search for a text in keys and values, regardless of letter case.

Keys and values are bytes. Those that are not UTF-8 match only themselves.
"""

import re
from collections.abc import Iterator
from typing import Final

from kvraft.core.store.limits import VIEW_CHUNK_BYTES

# Folding shrinks a character by at most this factor: the Kelvin sign becomes `k`.
_MAX_SHRINKING: Final = 3


class TextSearch:
    """A search for one text."""

    def __init__(self, text: bytes) -> None:
        folded = _fold(text)
        # A regex search takes linear time, whereas `in` can take quadratic time.
        self._search = re.compile(re.escape(folded)).search
        # A v3 text can be a part of a letter, which folding would change.
        self._exact = None if text.isascii() else re.compile(re.escape(text))
        self._overlap = _MAX_SHRINKING * len(folded)

    def pieces(self, data: bytes) -> Iterator[bytes]:
        """Split data so that each match lies within one piece."""
        for begin in range(0, max(1, len(data) - self._overlap), VIEW_CHUNK_BYTES):
            yield data[begin : begin + VIEW_CHUNK_BYTES + self._overlap]

    def matches(self, piece: bytes) -> bool:
        return bool(self._search(_fold(piece)) or (self._exact and self._exact.search(piece)))


def _fold(data: bytes) -> bytes:
    if data.isascii():
        return data.lower()
    # Unicode folds the Turkish capital to an `i` with a second dot, which nobody types.
    text = data.decode("utf-8", "surrogateescape").casefold().replace("i\u0307", "i")
    return text.encode("utf-8", "surrogateescape")
