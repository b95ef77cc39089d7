"""The request target: making it fit the parser, decoding it, cleaning it, redirecting.

The target is decoded once and cleaned once; everything after works on the decoded path, so
that no spelling of `..` or of a slash reaches another key than the one that was checked.
Knows nothing of routes or of connections. (etcd-2.3.8.md, section 1, steps 1 and 3.)
"""

from __future__ import annotations

import re
from binascii import a2b_qp
from collections.abc import Callable
from typing import Final

from kvraft.lib.go.paths import clean, looks_clean

MAX_PATH_SEGMENTS: Final = 4096  # slashes of a path, before it is known how deep its key lies
MAX_REDIRECT_BYTES: Final = 64 << 10  # a path and query that are sent back in a cleaner form: 2 ms

PERCENT: Final = ord("%")  # to look for: with bytes as long as one, Python raises an error inside
_HEX_DIGITS: Final = b"0123456789abcdefABCDEF"
# Turns each hexadecimal digit into an `h`.
_SHAPE: Final = bytes.maketrans(_HEX_DIGITS + b"h", b"h" * len(_HEX_DIGITS) + b".")


def is_well_escaped(text: bytes) -> bool:
    """Whether two hexadecimal digits follow each percent sign."""
    shape = text.translate(_SHAPE)
    return shape.count(b"%hh") == shape.count(b"%")


def decode(text: bytes) -> bytes:
    """Decode well-formed escapes; everything else stays as it is."""
    return a2b_qp(text.replace(b"=", b"=3D").replace(b"%", b"="))


PARSER_METHODS: Final = frozenset(
    (b"GET", b"HEAD", b"PUT", b"POST", b"DELETE", b"OPTIONS", b"PATCH")
)
OTHER_METHOD: Final = b"PATCH"  # stands for every method that no route knows
_TOKEN = re.compile(rb"[!#$%&'*+\-.^_`|~0-9A-Za-z]+").fullmatch
_BLANK_LINE = re.compile(rb"\n\r?\n").search
_BEYOND_ASCII = re.compile(rb"[\x80-\xff]")
_ABSOLUTE = re.compile(rb"[A-Za-z][A-Za-z0-9+.\-]*://([^/?#]*)(.*)", re.DOTALL).fullmatch
_PLAIN_IN_PATH: Final = frozenset(
    b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_.~$&+,/:;=@"
)
_IN_PATH: Final = tuple(
    bytes((code,)) if code in _PLAIN_IN_PATH else b"%%%02X" % code for code in range(256)
)
_HTML: Final = {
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
    """Rewrite the beginning of a request that etcd takes and the parser does not.

    That may be the request line, or the line ends of a head that was written by hand: all
    of them may be lone line feeds if the first one is. Where a program has ended the first line
    as it should, a line feed within a field is no line end, since a server in front of this one
    may not have taken it for one either. `data` begins with no empty lines. None: wait for more,
    though not beyond the limit. `normalize_line` rewrites the request line.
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
    """Rewrite a request line that etcd takes and the parser does not.

    Bytes beyond ASCII in the target become escapes, and a method of the client's invention one
    that is known and never served. What is wrong otherwise is left for the parser to refuse.
    """
    method, _, rest = line.partition(b" ")
    if method not in PARSER_METHODS and _TOKEN(method):
        method = OTHER_METHOD
    if not rest.isascii():
        rest = _BEYOND_ASCII.sub(_escape, rest)
    return b"%b %b" % (method, rest)


def origin_form(target: bytes) -> bytes | None:
    """Reduce an absolute target to path and query; None if it is neither form."""
    if target[:1] == b"/":
        return target
    absolute = _ABSOLUTE(target)
    if absolute is None:
        return None
    rest: bytes = absolute[2]
    return rest


def decode_path(path: bytes) -> bytes | None:
    """Decode the escapes of a path; None if one of them is malformed, or it has no end."""
    if PERCENT in path:
        if not is_well_escaped(path):
            return None
        path = decode(path)
    return path if path.count(b"/") <= MAX_PATH_SEGMENTS else None


def clean_path(path: bytes) -> bytes:
    """Resolve empty, `.` and `..` segments; a trailing slash stays."""
    if path[:1] == b"/" and looks_clean(path):
        return path
    cleaned = clean(path)
    return cleaned + b"/" if path[-1:] == b"/" and cleaned != b"/" else cleaned


def location(path: bytes, query: bytes) -> bytes | None:
    """The Location of a redirect to a clean path, with the original query; None if too long."""
    if len(path) + len(query) > MAX_REDIRECT_BYTES:
        return None
    escaped = b"".join(map(_IN_PATH.__getitem__, path))
    return b"%b?%b" % (escaped, query) if query else escaped


def redirect_page(target: bytes) -> bytes:
    """The body that Go sends with a redirect."""
    return b'<a href="%b">Moved Permanently</a>.\n\n' % (
        target.decode("latin-1").translate(_HTML).encode("latin-1")
    )
