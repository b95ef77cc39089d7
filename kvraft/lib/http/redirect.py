"""Resolves the Location header of a redirect, for all our HTTP clients. Pure.

Servers such as nginx may send a key's UTF-8 bytes unescaped. Each byte has to reach the next server
unchanged, or the request would address another key.
"""

import re
from typing import Final
from urllib.parse import quote, urljoin, urlsplit

from kvraft.lib.net.addresses import host_header

_UNCHANGED: Final = "!#$%&'()*+,/:;=?@[]~"
_INVALID_ESCAPE: Final = re.compile(r"%(?![0-9A-Fa-f]{2})").search
_VALID_HOST: Final = re.compile(r"[\w.~-]+(:\d+)?|\[[\w:.]+\](:\d+)?").fullmatch
# This matches a semicolon at the end of a path, which `urljoin` would drop from a key.
_LAST_SEMICOLON: Final = re.compile(r";(?=[?#]|$)")


def escape_location(location: str) -> str:
    """Percent-encode the bytes of a Location header that are not allowed in a URL."""
    return quote(location, safe=_UNCHANGED, encoding="latin-1")


def redirect_url(url: str, location: str) -> str:
    """The URL to request after `url`: ASCII, with a path, without a fragment. Raises ValueError."""
    shown = escape_location(location)
    try:
        parts = urlsplit(urljoin(url, _LAST_SEMICOLON.sub("%3B", shown)))
        target = parts._replace(path=parts.path or "/", fragment="").geturl()
        if parts.scheme not in ("http", "https"):
            raise ValueError("the scheme is not http or https")
        if not _VALID_HOST(host_header(target)):
            raise ValueError("invalid host")
        if _INVALID_ESCAPE(parts.path):
            raise ValueError("invalid percent-encoding")
    except ValueError as error:
        raise ValueError(f"cannot follow the redirect to {shown}: {error}") from None
    return target
