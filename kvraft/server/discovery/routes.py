"""Maps paths of the discovery service to routes, and parses forms and numbers. Pure.

The routes are those of etcd's discovery service. Paths are normalized as by Go's router, since the
usual services are written in Go.
"""

import re
from enum import Enum
from typing import Final, NamedTuple
from urllib.parse import quote as escape
from urllib.parse import unquote_to_bytes

from kvraft.lib.quoting import quote
from kvraft.server.http.target import clean_path

REGISTRY: Final = "/_etcd/registry"
"""The key under which each token has a directory, named after the token."""
DEFAULT_SIZE: Final = "3"

_TOKEN_PATH: Final = re.compile(r"/([a-f0-9]{32})(?:/|/([^/]+)|/_config/size)?")
_find_bad_escape: Final = re.compile(r"%(?![0-9A-Fa-f]{2})").search
_match_integer: Final = re.compile(r"[+-]?[0-9]+").fullmatch
_MAX_DIGITS: Final = 20


class Page(Enum):
    """The pages of the service."""

    ROOT = "/"
    NEW = "/new"
    HEALTH = "/health"
    ROBOTS = "/robots.txt"
    METRICS = "/metrics"
    TOKEN = "a token"
    MEMBER = "a token's member"
    CONFIG = "a token's settings"
    SIZE = "a token's size"
    MOVED = "a non-canonical path"
    MALFORMED = "a malformed path"
    UNKNOWN = "an unknown path"


class Route(NamedTuple):
    """The page of a request; `key` is its key in the store, or the cleaned path."""

    page: Page
    token: str = ""
    key: str = ""


_FIXED_PAGES: Final = {
    page.value: page for page in (Page.ROOT, Page.NEW, Page.HEALTH, Page.ROBOTS, Page.METRICS)
}
# The other pages take any method.
ALLOWED_METHODS: Final = {
    Page.TOKEN: ("GET", "PUT"),
    Page.MEMBER: ("GET", "PUT", "DELETE"),
    Page.CONFIG: ("GET", "PUT", "DELETE"),
    Page.SIZE: ("GET",),
}


def match_route(raw_path: str) -> Route:
    """Find the page for the path of a request line, as sent and without its query."""
    if _find_bad_escape(raw_path):
        return Route(Page.MALFORMED)
    path = unquote_to_bytes(raw_path.encode("utf-8", "surrogateescape"))
    clean = clean_path(path)
    if clean != path:
        return Route(Page.MOVED, key=clean.decode("utf-8", "surrogateescape"))
    text = path.decode("utf-8", "surrogateescape")
    fixed = _FIXED_PAGES.get(text)
    if fixed is not None:
        return Route(fixed)
    found = _TOKEN_PATH.fullmatch(text)
    if found is None:
        return Route(Page.UNKNOWN)
    token, segment = found[1], found[2]
    key = f"{REGISTRY}{text.rstrip('/')}"
    if segment is not None:
        return Route(Page.CONFIG if segment == "_config" else Page.MEMBER, token, key)
    return Route(Page.SIZE if text.endswith("/size") else Page.TOKEN, token, key)


def escape_path(path: str) -> str:
    """Percent-encode a path for a request line or a Location header."""
    return escape(path.encode("utf-8", "surrogateescape"), safe="/$&+,:;=@~")


def form_value(form: str, name: str) -> str | None:
    """Return the first value of a field in a query or a form; malformed pairs are skipped."""
    for pair in form.split("&"):
        if ";" in pair or _find_bad_escape(pair):
            continue
        field, _, value = pair.partition("=")
        if _decode(field) == name:
            return _decode(value)
    return None


def _decode(text: str) -> str:
    raw = text.replace("+", " ").encode("utf-8", "surrogateescape")
    return unquote_to_bytes(raw).decode("utf-8", "surrogateescape")


def parse_size(text: str | None) -> int:
    """Parse the size of a new cluster. Raises ValueError with the text for the client."""
    text = text or DEFAULT_SIZE
    if not _match_integer(text):
        raise ValueError(f"strconv.Atoi: parsing {quote(text)}: invalid syntax")
    digits = text.lstrip("+-").lstrip("0") or "0"
    number = int(digits[: _MAX_DIGITS + 1]) * (-1 if text.startswith("-") else 1)
    if not -(1 << 63) <= number < 1 << 63:
        raise ValueError(f"strconv.Atoi: parsing {quote(text)}: value out of range")
    if number < 1:
        raise ValueError(f"size must be at least 1, got {number}")
    return number
