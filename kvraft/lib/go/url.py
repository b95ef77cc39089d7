"""The syntax of URLs, with the error messages of Go's `url.Parse`, which are part of the interface.

`lib/net/urls.py` builds member URLs on it, and `lib/cli/url.py` the URLs of requests.
"""

from typing import Final

lazy from kvraft.lib.quoting import quote

LETTERS: Final = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ"
_SAFE_IN_HOST: Final = (LETTERS + "0123456789-._~!$&'()*+,;=:[]<>\"").encode()
_SAFE_IN_ZONE: Final = _SAFE_IN_HOST + b" "
_USER: Final = LETTERS + "0123456789-._:~!$&'()*+,;=%@"
_HEX: Final = b"0123456789abcdefABCDEF"
_PERCENT: Final = ord("%")
_BEYOND_ASCII: Final = 0x80
_DELETE: Final = 0x7F
_SAFE_IN_FORM: Final = (LETTERS + "0123456789-._~").encode()
# For each byte: the first, second and third character of its escape in a form, or NUL.
_PADDED_ESCAPES: Final = b"".join(
    b"%c\0\0" % byte if byte in _SAFE_IN_FORM else b"%%%02X" % byte for byte in range(256)
).replace(b"%20", b"+\0\0")
_ESCAPE_COLUMNS: Final = [_PADDED_ESCAPES[column::3] for column in range(3)]


class UrlError(ValueError):
    """A URL, or a list of URLs, is invalid; the message is for the user."""


class UrlParts:
    """`scheme://user@host/raw_path?query`, or `scheme:opaque?query`.

    The scheme is in lower case. The host is decoded and includes the port; the rest is as written.
    """

    scheme = ""
    user: str | None = None
    host = ""
    raw_path = ""
    query = ""
    opaque = ""


def with_scheme(endpoint: str) -> str:
    """Prefix `http://` to an endpoint without a scheme.

    This has to precede parsing: `localhost:2379` is also a valid URL with the scheme `localhost`.
    """
    return endpoint if "://" in endpoint else f"http://{endpoint.removeprefix('//')}"


def split_url(text: str, *, redact_port: bool = False) -> UrlParts:
    """Split a URL without its fragment. Raises UrlError with the bare reason; see `parse_error`.

    Only the escapes in the host are validated. `redact_port` hides an invalid port in the error.
    """
    if any(ord(character) < ord(" ") or ord(character) == _DELETE for character in text):
        raise UrlError("net/url: invalid control character in URL")
    parts = UrlParts()
    parts.scheme, rest = _split_scheme(text)
    rest, _, parts.query = rest.partition("?")
    if not rest.startswith("/"):
        if parts.scheme:
            parts.opaque = rest
            return parts
        if ":" in rest.partition("/")[0]:
            raise UrlError("first path segment in URL cannot contain colon")
    if rest.startswith("//") and (parts.scheme or not rest.startswith("///")):
        authority, slash, path = rest[2:].partition("/")
        rest = slash + path
        user, at, host = authority.rpartition("@")
        parts.host = _read_host(host, redact_port)
        if not all(character in _USER for character in user):
            raise UrlError("net/url: invalid userinfo")
        parts.user = user if at else None
    parts.raw_path = rest
    return parts


def parse_error(url: str, reason: UrlError) -> UrlError:
    """Return the error that names both the URL and what is wrong with it."""
    return UrlError(f"parse {_quoted(url)}: {reason}")


def _quoted(text: str) -> str:
    return quote(text)


def _split_scheme(text: str) -> tuple[str, str]:
    for index, character in enumerate(text):
        if character in LETTERS:
            continue
        if character in "0123456789+-." and index:
            continue
        if character == ":":
            if not index:
                raise UrlError("missing protocol scheme")
            return text[:index].lower(), text[index + 1 :]
        break
    return "", text


def _read_host(host: str, redact_port: bool) -> str:
    """Validate and unescape `host:port`. Raises UrlError."""
    end = host.rfind("]") + 1 if host.startswith("[") else host.rfind(":")
    if host.startswith("[") and not end:
        raise UrlError("missing ']' in host")
    port = host[end:] if end >= 0 else ""
    if port and not (port[0] == ":" and (port[1:] == "" or _is_decimal(port[1:]))):
        raise UrlError(f"invalid port {'***' if redact_port else _quoted(port)} after host")
    zone = host.find("%25", 0, end) if host.startswith("[") else -1
    if zone < 0:
        return unescape(host, in_host=True)
    name = unescape(host[:zone], in_host=True)
    return name + unescape(host[zone : end - 1], in_host=True, in_zone=True) + host[end - 1 :]


def _is_decimal(text: str) -> bool:
    return text.isascii() and text.isdigit()


def unescape(text: str, *, in_host: bool = False, in_zone: bool = False) -> str:
    """Decode percent escapes. Raises UrlError for an invalid one.

    In a host, only non-ASCII bytes and the percent sign may be escaped. In an IPv6 zone, so may the
    characters that are valid there unescaped.
    """
    if not in_host and "%" not in text:
        return text
    data = text.encode("utf-8", "surrogateescape")
    out = bytearray()
    index = 0
    while index < len(data):
        byte = data[index]
        if byte != _PERCENT:
            if in_host and byte < _BEYOND_ASCII and byte not in _SAFE_IN_HOST:
                raise UrlError(f"invalid character {_quoted(chr(byte))} in host name")
            out.append(byte)
            index += 1
            continue
        escape = data[index : index + 3]
        if len(escape) < 3 or not all(digit in _HEX for digit in escape[1:]):
            raise _bad_escape(escape)
        byte = int(escape[1:], 16)
        allowed = byte in _SAFE_IN_ZONE if in_zone else byte >= _BEYOND_ASCII
        if in_host and byte != _PERCENT and not allowed:
            raise _bad_escape(escape)
        out.append(byte)
        index += 3
    return out.decode("utf-8", "surrogateescape")


def _bad_escape(escape: bytes) -> UrlError:
    return UrlError(f"invalid URL escape {_quoted(escape.decode('utf-8', 'surrogateescape'))}")


def escape_form_value(value: bytes) -> bytes:
    """As `quote_plus`, which runs Python code for each byte, and takes seven times as long."""
    padded = bytearray(3 * len(value))
    for column, table in enumerate(_ESCAPE_COLUMNS):
        padded[column::3] = value.translate(table)
    return bytes(padded.translate(None, b"\0"))
