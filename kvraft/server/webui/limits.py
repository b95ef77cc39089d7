"""Bounds of the web page's own routes, each with the reason for its number."""

from __future__ import annotations

from typing import Final

MAX_NAMES: Final = 200_000  # of one directory: 10 MB, which a browser sorts in half a second
MAX_FIELDS: Final = 10  # of a query: there are five
MAX_TEXT_BYTES: Final = 4096  # searched for: it takes 3 ms to prepare the search
