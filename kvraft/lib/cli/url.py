"""The URLs and forms that command line programs request, written as Go writes them. Pure."""

# Annotations are not postponed: `NamedTuple` would compile them at each start.
from collections.abc import Sequence
from typing import Final, NamedTuple

from kvraft.lib.cli.errors import ConfigError
from kvraft.lib.go.url import (
    LETTERS,
    escape_form_value,
    parse_error,
    split_url,
    unescape,
    with_scheme,
)
from kvraft.lib.go.url import UrlError as UrlError

PORTS: Final = {"http": 80, "https": 443}
MAX_PORT: Final = 65535

_SAFE_IN_PATH: Final = (LETTERS + "0123456789-._~$&+,/:;=@").encode()
_VALID_IN_RAW_PATH: Final = LETTERS + "0123456789-._~$&+,/:;=@!'()*[]%"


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

    def with_path(self, path: str, query: str = "") -> Url:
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


def parse_url(text: str) -> Url:
    """Parse a URL as Go's `url.Parse` does. Raises UrlError."""
    shown, _, fragment = text.partition("#")
    try:
        parts = split_url(shown)
        unescape(parts.user or "")
        path = unescape(parts.raw_path)
        # As in Go, an error message includes the fragment only if the error is in the fragment.
        shown = text
        unescape(fragment)
    except UrlError as error:
        raise parse_error(shown, error) from None
    raw_path = parts.raw_path
    if raw_path == escape_path(path) or not all(each in _VALID_IN_RAW_PATH for each in raw_path):
        raw_path = ""
    return Url(parts.scheme, parts.host, path, parts.query, parts.user, parts.opaque, raw_path)


def escape_path(path: str) -> str:
    data = path.encode("utf-8", "surrogateescape")
    return "".join([chr(byte) if byte in _SAFE_IN_PATH else f"%{byte:02X}" for byte in data])


def encode_form(pairs: Sequence[tuple[str, str]]) -> str:
    """Encode pairs as a form, `a=1&b=2`, in the order given; a space becomes a plus."""
    return "&".join(
        f"{_escape_form_value(name)}={_escape_form_value(value)}" for name, value in pairs
    )


def _escape_form_value(text: str) -> str:
    return escape_form_value(text.encode("utf-8", "surrogateescape")).decode()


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
        return parse_url(with_scheme(text))
    except UrlError as error:
        raise ConfigError(str(error)) from None


def is_https(url: str) -> bool:
    """Whether an unvalidated URL uses TLS."""
    return url.strip().lower().startswith("https:")
