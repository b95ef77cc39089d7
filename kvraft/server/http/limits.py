"""Limits that several modules of the HTTP server share, each with its reason."""

from __future__ import annotations

from typing import Final

MAX_BUFFERED_BODY_BYTES: Final = 512 << 20  # requests of all clients, unfinished or waiting
MAX_UNSENT_BYTES: Final = 512 << 20  # answers of all clients that read too slowly
PARSE_SLICE_BYTES: Final = 64 << 10  # what is handled in one piece: 0.1 ms of copying
SMALL_INPUT_BYTES: Final = 2048  # what arrives at once and is no flood: not worth counting
SMALL_RESPONSE_BYTES: Final = 2048  # up to here Go sends Content-Length, beyond it chunks
LINGER_TIMEOUT_S: Final = 1  # a refused client may still read the answer for so long
