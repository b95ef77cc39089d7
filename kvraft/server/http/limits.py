"""Limits that several modules of the HTTP server share, each with its reason."""

from __future__ import annotations

from typing import Final

MAX_BUFFERED_BODY_BYTES: Final = 512 << 20  # requests of all clients, unfinished or waiting
MAX_UNSENT_BYTES: Final = 512 << 20  # responses to all clients that read too slowly
MAX_PORT_STREAMS: Final = 65536  # HTTP/2 streams, including those with only unread output
HEAVY_BYTES: Final = 16 << 20  # a connection that buffers more is heavy; a few maximal requests
PARSE_SLICE_BYTES: Final = 64 << 10  # what is handled in one piece: 0.1 ms of copying
SMALL_INPUT_BYTES: Final = 2048  # input up to this size is not charged to the budget
SMALL_RESPONSE_BYTES: Final = 2048  # up to here Go sends Content-Length, beyond it chunks
LINGER_TIMEOUT_S: Final = 1  # time for a rejected client to read the response
