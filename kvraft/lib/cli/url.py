"""URLs as Go parses them. Pure. Go's error messages are part of the interface."""

# Annotations are not postponed: `NamedTuple` would compile them at each start.
from collections.abc import Sequence
from typing import Final, NamedTuple

from kvraft.lib.cli.errors import ConfigError

PORTS: Final = {"http": 80, "https": 443}
MAX_PORT: Final = 65535

_LETTERS: Final = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ"
_SAFE_IN_PATH: Final = (_LETTERS + "0123456789-._~$&+,/:;=@").encode()
_VALID_IN_RAW_PATH: Final = _LETTERS + "0123456789-._~$&+,/:;=@!'()*[]%"
_SAFE_IN_FORM: Final = (_LETTERS + "0123456789-._~").encode()
_SAFE_IN_HOST: Final = (_LETTERS + "0123456789-._~!$&'()*+,;=:[]<>\"").encode()
_SAFE_IN_ZONE: Final = _SAFE_IN_HOST + b" "
_USER: Final = _LETTERS + "0123456789-._:~!$&'()*+,;=%@"
_HEX: Final = b"0123456789abcdefABCDEF"
_PERCENT: Final = ord("%")
_BEYOND_ASCII: Final = 0x80
_DELETE: Final = 0x7F


class Url(NamedTuple):
    """A URL in its parts; `path` is decoded, `host` includes the port as written.

    `raw_path` is the path as written; it is set only if escaping `path` would not reproduce it.
    """

    scheme: str
    host: str
    path: str = ""
    query: str = ""
    user: str | None = None
    opaque: str = ""
    raw_path: str = ""

    def with_path(self, path: str, query: str = "") -> "Url":
        return self._replace(path=path, raw_path="", query=query)

    def __str__(self) -> str:
        scheme = f"{self.scheme}:" if self.scheme else ""
        query = f"?{self.query}" if self.query else ""
        if self.opaque:
            return scheme + self.opaque + query
        user = "" if self.user is None else f"{self.user}@"
        host = self.host.replace("%", "%25")
        has_authority = self.host or user or (self.scheme and self.path)
        return scheme + ("//" if has_authority else "") + user + host + self._escaped_path() + query

    @property
    def target(self) -> str:
        """The path and query of the request line."""
        query = f"?{self.query}" if self.query else ""
        return (self._escaped_path() or "/") + query

    def _escaped_path(self) -> str:
        return self.raw_path or escape_path(self.path)

    @property
    def address(self) -> tuple[str, int]:
        host, port = self.host, ""
        end = host.rfind("]")
        colon = host.rfind(":")
        if colon > end:
            host, port = host[:colon], host[colon + 1 :]
        if host.startswith("["):
            host = host[1:-1]
        if self.host:
            host = host or "localhost"
        return host, int(port) if port else PORTS.get(self.scheme, 0)


class UrlError(ValueError):
    """A URL is malformed; the message is Go's."""


def _quoted(text: str) -> str:
    from kvraft.lib.quoting import quote

    return quote(text)


def parse_url(text: str) -> Url:
    """Parse a URL as Go's `url.Parse` does. Raises UrlError."""
    shown, _, fragment = text.partition("#")
    try:
        url = _parse(shown)
        shown = text  # as in Go, only an error in the fragment shows the fragment
        _unescape(fragment)
    except UrlError as error:
        raise UrlError(f"parse {_quoted(shown)}: {error}") from None
    return url


def _parse(text: str) -> Url:
    if any(ord(character) < ord(" ") or ord(character) == _DELETE for character in text):
        raise UrlError("net/url: invalid control character in URL")
    scheme, rest = _split_scheme(text)
    rest, _, query = rest.partition("?")
    if not rest.startswith("/"):
        if scheme:
            return Url(scheme, "", query=query, opaque=rest)
        if ":" in rest.partition("/")[0]:
            raise UrlError("first path segment in URL cannot contain colon")
    user, host = None, ""
    if rest.startswith("//") and (scheme or not rest.startswith("///")):
        authority, slash, path = rest[2:].partition("/")
        rest = slash + path
        before, at, host = authority.rpartition("@")
        host = _read_host(host)
        if at:
            user = before
            if not all(character in _USER for character in user):
                raise UrlError("net/url: invalid userinfo")
            _unescape(user)
    path = _unescape(rest)
    kept = rest != escape_path(path) and all(character in _VALID_IN_RAW_PATH for character in rest)
    return Url(scheme, host, path, query, user, raw_path=rest if kept else "")


def _split_scheme(text: str) -> tuple[str, str]:
    for index, character in enumerate(text):
        if character in _LETTERS:
            continue
        if character in "0123456789+-." and index:
            continue
        if character == ":":
            if not index:
                raise UrlError("missing protocol scheme")
            return text[:index].lower(), text[index + 1 :]
        break
    return "", text


def _read_host(host: str) -> str:
    """Validate and unescape `host:port`. Raises UrlError."""
    end = host.rfind("]") + 1 if host.startswith("[") else host.rfind(":")
    if host.startswith("[") and not end:
        raise UrlError("missing ']' in host")
    port = host[end:] if end >= 0 else ""
    if port and not (port[0] == ":" and (port[1:] == "" or _is_decimal(port[1:]))):
        raise UrlError(f"invalid port {_quoted(port)} after host")
    zone = host.find("%25", 0, end) if host.startswith("[") else -1
    if zone < 0:
        return _unescape(host, in_host=True)
    name = _unescape(host[:zone], in_host=True)
    return name + _unescape(host[zone : end - 1], in_host=True, in_zone=True) + host[end - 1 :]


def _is_decimal(text: str) -> bool:
    return text.isascii() and text.isdigit()


def _unescape(text: str, *, in_host: bool = False, in_zone: bool = False) -> str:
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


def _escape(text: str, safe: bytes) -> str:
    data = text.encode("utf-8", "surrogateescape")
    return "".join([chr(byte) if byte in safe else f"%{byte:02X}" for byte in data])


def escape_path(path: str) -> str:
    return _escape(path, _SAFE_IN_PATH)


def encode_form(pairs: Sequence[tuple[str, str]]) -> str:
    """Encode pairs as a form, `a=1&b=2`, in the order given; a space becomes a plus."""
    return "&".join(
        f"{_escape_form_value(name)}={_escape_form_value(value)}" for name, value in pairs
    )


def _escape_form_value(text: str) -> str:
    if text.isascii() and text.isalnum():
        return text
    return _escape(text, _SAFE_IN_FORM).replace("%20", "+")


def clean_path(path: str) -> str:
    """Normalize a path: one leading slash, no `//`, `.` or `..`; a trailing slash stays."""
    parts: list[str] = []
    for part in path.split("/"):
        if part == "..":
            del parts[-1:]
        elif part not in ("", "."):
            parts.append(part)
    cleaned = "/" + "/".join(parts)
    return cleaned + "/" if path.endswith("/") and parts else cleaned


def parse_endpoint(text: str) -> Url:
    """Parse an endpoint URL, whose scheme defaults to `http`. Raises ConfigError."""
    try:
        url = parse_url(text)
        if url.scheme:
            return url
        # parse again: with a scheme, what looked like a path may be a host
        return parse_url(str(url._replace(scheme="http")))
    except UrlError as error:
        raise ConfigError(str(error)) from None
