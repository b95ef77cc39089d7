"""Limits that several modules of the HTTP server share, each with its reason."""

from __future__ import annotations

from typing import Final

# This limits the total size of a port's requests that are incomplete or wait to be served.
MAX_BUFFERED_BODY_BYTES: Final = 512 << 20
# This limits the total size of a port's responses to clients that read too slowly.
MAX_UNSENT_BYTES: Final = 512 << 20
# This limits a port's HTTP/2 streams, including streams that only wait for the client to read.
MAX_PORT_STREAMS: Final = 65536
# A connection that buffers more than this is heavy, and must leave the port's reserve to other
# connections. The size holds a few of the largest requests.
HEAVY_BYTES: Final = 16 << 20
# Long input is handled in pieces of this size. Copying one piece takes 0.1 ms.
PARSE_SLICE_BYTES: Final = 64 << 10
# Input up to this size is not charged to the loop's budget.
SMALL_INPUT_BYTES: Final = 2048
# Go sends a body up to this size with a Content-Length, and a larger body in chunks.
SMALL_RESPONSE_BYTES: Final = 2048
# A rejected client has this long to read the response before its connection is closed.
LINGER_TIMEOUT_S: Final = 1
