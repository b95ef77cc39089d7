"""The request target: normalizing it for the parser, decoding, cleaning and redirecting.

The target is decoded once and cleaned once. All later code uses the decoded path, so that no
spelling of `..` or of a slash reaches another resource than the one that was authorized
(etcd-2.3.8.md, section 1, steps 1 and 3).
"""

import re
from binascii import a2b_qp
from collections.abc import Callable
from typing import Final

from kvraft.lib.go.paths import clean, looks_clean

# The number of slashes in a path is limited, which limits the work of cleaning the path.
MAX_PATH_SEGMENTS: Final = 4096
# This limits the path and query of a redirect to a cleaned path. Escaping that much takes 2 ms.
MAX_REDIRECT_BYTES: Final = 64 << 10

# This is an int for speed: `in` with a bytes operand raises and catches an error internally.
PERCENT: Final = ord("%")
_EQUALS: Final = ord("=")
IN_PATH: Final = bytes.maketrans(b"%", b"=")
IN_FORM: Final = bytes.maketrans(b"%+", b"= ")


def percent_decode(text: bytes, notation: bytes = IN_PATH) -> bytes | None:
    """Decode percent escapes, of which a form may have three million; None if one is malformed.

    Python's own decoder is written in Python. Quoted-printable is the same notation with another
    sign, and `binascii` decodes it 20 times as fast. It accepts any input. But without line breaks,
    only a well-formed escape shortens the text by two bytes.
    """
    escaped = text.replace(b"=", b"%3D").replace(b"\r", b"%0D").replace(b"\n", b"%0A")
    decoded = a2b_qp(escaped.translate(notation))
    # A malformed escape leaves a `=`, unless it is the last byte. Counting is as slow as decoding.
    if _EQUALS not in decoded and not text.endswith(b"%"):
        return decoded
    return decoded if len(decoded) == len(escaped) - 2 * escaped.count(PERCENT) else None


PARSER_METHODS: Final = frozenset(
    (b"GET", b"HEAD", b"PUT", b"POST", b"DELETE", b"OPTIONS", b"PATCH")
)
OTHER_METHOD: Final = b"PATCH"  # replaces every method that no route supports
_TOKEN = re.compile(rb"[!#$%&'*+\-.^_`|~0-9A-Za-z]+").fullmatch
_BLANK_LINE = re.compile(rb"\n\r?\n").search
_NON_ASCII = re.compile(rb"[\x80-\xff]")
_ABSOLUTE_FORM = re.compile(rb"[A-Za-z][A-Za-z0-9+.\-]*://([^/?#]*)(.*)", re.DOTALL).fullmatch
_UNESCAPED_PATH_BYTES: Final = frozenset(
    b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_.~$&+,/:;=@"
)
_PATH_ESCAPES: Final = tuple(
    bytes((code,)) if code in _UNESCAPED_PATH_BYTES else b"%%%02X" % code for code in range(256)
)
_HTML_ESCAPES: Final = {
    ord("&"): "&amp;",
    ord("<"): "&lt;",
    ord(">"): "&gt;",
    ord('"'): "&#34;",
    ord("'"): "&#39;",
}


def _escape(match: re.Match[bytes]) -> bytes:
    return b"%%%02X" % match[0][0]


def normalize_start(
    data: bytes, limit: int, normalize_line: Callable[[bytes], bytes]
) -> bytes | None:
    """Rewrite the start of a request that etcd accepts and the parser does not.

    That is the request line, which `normalize_line` rewrites, or the line ends of headers typed by
    hand: all may be lone line feeds if the first one is. If the first line ends in CRLF, a line
    feed within a field is not a line end, since an intermediary may not have treated it as one
    either. `data` must not begin with an empty line. Returns None to wait for more input, up to
    `limit` bytes.
    """
    end = data.find(b"\n")
    line = data[: max(end, 0)]
    if line[-9:-1] == b" HTTP/1.":
        blank = _BLANK_LINE(data, end)
        if blank is not None:
            head = data[: blank.end()].replace(b"\r\n", b"\n").replace(b"\n", b"\r\n")
            return normalize_line(head[:end]) + head[end:] + data[blank.end() :]
    elif line:
        return normalize_line(line) + data[end:]
    return None if len(data) <= limit else data


def normalize_request_line(line: bytes) -> bytes:
    """Rewrite a request line that etcd accepts and the parser does not.

    Non-ASCII bytes in the target are escaped, and an unknown method becomes a known one that is
    never served. Other errors are left for the parser to reject.
    """
    method, _, rest = line.partition(b" ")
    if method not in PARSER_METHODS and _TOKEN(method):
        method = OTHER_METHOD
    if not rest.isascii():
        rest = _NON_ASCII.sub(_escape, rest)
    return b"%b %b" % (method, rest)


def origin_form(target: bytes) -> bytes | None:
    """Reduce an absolute target to path and query; None if it is neither form."""
    if target[:1] == b"/":
        return target
    absolute = _ABSOLUTE_FORM(target)
    if absolute is None:
        return None
    rest: bytes = absolute[2]
    return rest


def decode_path(path: bytes) -> bytes | None:
    """Decode the escapes of a path; None if one is malformed or the path is too deep."""
    if PERCENT in path:
        decoded = percent_decode(path)
        if decoded is None:
            return None
        path = decoded
    return path if path.count(b"/") <= MAX_PATH_SEGMENTS else None


def clean_path(path: bytes) -> bytes:
    """Resolve empty, `.` and `..` segments; a trailing slash stays."""
    if path[:1] == b"/" and looks_clean(path):
        return path
    cleaned = clean(path)
    return cleaned + b"/" if path[-1:] == b"/" and cleaned != b"/" else cleaned


def redirect_location(path: bytes, query: bytes) -> bytes | None:
    """Build the Location of a redirect from a clean path and the query; None if too long."""
    if len(path) + len(query) > MAX_REDIRECT_BYTES:
        return None
    escaped = b"".join(map(_PATH_ESCAPES.__getitem__, path))
    return b"%b?%b" % (escaped, query) if query else escaped


def redirect_page(target: bytes) -> bytes:
    """Build the body that Go sends with a redirect."""
    return b'<a href="%b">Moved Permanently</a>.\n\n' % (
        target.decode("latin-1").translate(_HTML_ESCAPES).encode("latin-1")
    )
