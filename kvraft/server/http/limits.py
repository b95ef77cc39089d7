"""Limits that several modules of the HTTP server share, each with its reason."""

from typing import Final

# This limits the total size of a port's requests that are incomplete or wait to be served. With a
# memory limit, `bootstrap.sizing` may lower this limit and the next two.
MAX_BUFFERED_BODY_BYTES: Final = 512 << 20
# This limits the memory of a port's responses: output that slow clients have not read yet, and
# large responses that are still being encoded.
MAX_UNSENT_BYTES: Final = 512 << 20
# This limits a port's v3 calls, and its HTTP/2 streams, including streams that only wait for the
# client to read.
MAX_CALLS: Final = 65536
# An HTTP/2 connection or a v3 response that buffers more than this is heavy. The last fifth of the
# port's limits is kept for clients that are not heavy. The largest request (10 MiB) is not heavy.
HEAVY_BYTES: Final = 16 << 20
# A long form or query is decoded in pieces of this size, each in about 1 ms or less. The size also
# limits other steps, such as buffering a request line that must be normalized.
PARSE_SLICE_BYTES: Final = 64 << 10
# Input up to this size costs little time and memory, so several limits ignore it. For example, an
# HTTP/1.x connection does not charge it to the loop's budget.
SMALL_INPUT_BYTES: Final = 2048
# As in etcd, a response body up to this size has a Content-Length, and a larger body is chunked.
SMALL_RESPONSE_BYTES: Final = 2048
# When the server ends a connection, a client that may still be sending gets this long to read the
# last output. Closing the socket with unread input could make the client lose that output.
LINGER_TIMEOUT_S: Final = 1
