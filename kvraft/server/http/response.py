"""Status lines, common headers and fixed error responses, byte for byte as Go sends them.

Explicit headers come first, sorted by name; then Date, Content-Length, a Content-Type that was
guessed from the body, Connection and Transfer-Encoding.
"""

from http import HTTPStatus
from typing import Final

# `escape` imports this on first use. A server loads it now, before an upgrade can replace it.
import msgspec  # noqa: F401

from kvraft.lib.go.json_encoding import escape

JSON: Final = b"Content-Type: application/json\r\n"
TEXT: Final = b"text/plain; charset=utf-8"
METRICS: Final = b"Content-Type: text/plain; version=0.0.4\r\n"
PLAIN_ERROR: Final = (
    b"Content-Type: text/plain; charset=utf-8\r\nX-Content-Type-Options: nosniff\r\n"
)
CONTINUE: Final = b"HTTP/1.1 100 Continue\r\n\r\n"
LAST_CHUNK: Final = b"0\r\n\r\n"

STATUS_TEXT: Final = {status.value: status.phrase.encode() for status in HTTPStatus}
STATUS_TEXT[413] = b"Request Entity Too Large"  # Go's phrase

V3_PREFIXES: Final = (b"/v3/", b"/v3beta/")  # of the JSON gateway
# Under this prefix the JSON gateway rejects writes. Read-only proxies and the web UI use it.
V3_READ_ONLY_PREFIX: Final = b"/v3readonly/"
TOO_MANY_CALLS: Final = (
    "kvraft: the server has too many open calls, so this one was not executed; "
    "close other calls, or give the server more memory"
)
NO_GRPC: Final = (
    "kvraft: the v3 API is not enabled here; start all members, proxies and observers with "
    "--enable-v3"
)


def status_line(status: int, http10: bool, reason: bytes = b"") -> bytes:
    return b"HTTP/1.%d %d %b\r\n" % (0 if http10 else 1, status, reason or STATUS_TEXT[status])


def encode_chunk(data: bytes) -> bytes:
    """Frame a piece of a chunked body; an empty one is the last."""
    return b"%x\r\n%b\r\n" % (len(data), data)


def raw_error(status: int, detail: bytes = b"", body: bytes | None = None) -> bytes:
    """Format Go's response to a request that it cannot parse; the connection then closes."""
    reason = STATUS_TEXT[status] + (b": " + detail if detail else b"")
    return (
        b"HTTP/1.1 %d %b\r\nContent-Type: text/plain; charset=utf-8\r\nConnection: close\r\n\r\n%b"
    ) % (status, reason, b"%d %b" % (status, reason) if body is None else body)


BAD_REQUEST: Final = raw_error(400)
MISSING_HOST: Final = raw_error(400, b"missing required Host header")
MALFORMED_HOST: Final = raw_error(400, b"malformed Host header")
HEAD_TOO_LARGE: Final = raw_error(431)
UNSUPPORTED_TRANSFER_ENCODING: Final = raw_error(501, body=b"Unsupported transfer encoding")
UNSUPPORTED_HTTP_VERSION: Final = raw_error(505, b"unsupported protocol version")
OVERLOADED: Final = raw_error(503, b"too many connections or unfinished requests")


def message(text: str) -> bytes:
    """Format the JSON body of an error without an error code."""
    return b'{"message":"%b"}' % escape(text.encode("utf-8", "surrogateescape"))
