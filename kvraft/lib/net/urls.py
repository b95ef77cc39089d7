"""Validates and compares member URLs, which are `scheme://host:port` without a path.

The flags and the members API share these rules and their error messages, which are etcd 2.3's.
Pure, except for `resolve_host`. Lists of URLs are always sorted, because member IDs depend on the
order.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Sequence
from typing import Final, NamedTuple

from kvraft.lib.quoting import quote

MAX_PORT: Final = 65535
_CONTROL: Final = re.compile(r"[\x00-\x1f\x7f]")
_SCHEME: Final = re.compile(r"([A-Za-z][A-Za-z0-9+.-]*):")
_BAD_ESCAPE: Final = re.compile(r"%(?![0-9A-Fa-f]{2}).{0,2}", re.DOTALL)
# An escape in a host name may only encode a non-ASCII byte or the percent sign.
_BAD_HOST_ESCAPE: Final = re.compile(r"%(?:25|[89A-Fa-f][0-9A-Fa-f])|(%.{0,2})", re.DOTALL)
_BAD_IN_HOST: Final = re.compile(r"[ \\^`{|}]")
_USER: Final = re.compile(r"[A-Za-z0-9\-._:~!$&'()*+,;=%@]*")
_PORT: Final = re.compile(r"(?::[0-9]*)?")


class UrlError(ValueError):
    """A URL, or a list of URLs, is invalid; the message is for the user."""


class Address(NamedTuple):
    """The address in a URL. The host of `http://:2379` is empty: every interface.

    The host is in the socket API's form: `fe80::1%eth0` for `http://[fe80::1%25eth0]:2379`.
    """

    scheme: str
    host: str
    port: int


def normalize_urls(texts: Iterable[str], allow_path: bool = False) -> tuple[str, ...]:
    """Validate, normalize and sort member URLs; raises `UrlError` for the first invalid one."""
    urls = sorted(normalize_url(text, allow_path) for text in texts)
    if not urls:
        raise UrlError("no valid URLs given")
    return tuple(urls)


def normalize_url(text: str, allow_path: bool = False) -> str:
    """Validate a member URL, strip spaces and lower-case its scheme. Raises `UrlError`."""
    text = text.strip()
    scheme, host, path = _split_url(text)
    if scheme not in ("http", "https"):
        raise UrlError(f"URL scheme must be http or https: {text}")
    try:
        split_host_port(host)
    except UrlError:
        raise UrlError(f'URL address does not have the form "host:port": {text}') from None
    if path and (not allow_path or "@" in path):  # "@": a password with a slash was split
        raise UrlError(f"URL must not contain a path: {text}")
    return scheme + text[len(scheme) :]


def check_url_syntax(text: str) -> None:
    """Raise `UrlError` unless `text` is a well-formed URL; any scheme and path are allowed."""
    _split_url(text)


def parse_address(url: str) -> Address:
    """Parse a URL that `normalize_url` has accepted into scheme, host and port (0 if missing)."""
    scheme, host, _path = _split_url(url)
    name, port = split_host_port(host)
    return Address(scheme, _unquote(name), int(port or "0"))


def format_url(where: Address) -> str:
    """Format an address as a URL; the inverse of `parse_address`."""
    return f"{where.scheme}://{join_host_port(where.host.replace('%', '%25'), where.port)}"


def split_host_port(text: str) -> tuple[str, str]:
    """Split `host:port` or `[v6-parse_address]:port`; the port is not validated."""
    host, colon, port = text.rpartition(":")
    if not colon or text.endswith("]"):
        raise UrlError(f"address {text}: missing port in address")
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
    elif ":" in host:
        raise UrlError(f"address {text}: too many colons in address")
    if "[" in host or "]" in host:
        raise UrlError(f"address {text}: unexpected bracket in address")
    return host, port


def join_host_port(host: str, port: int | str) -> str:
    """The inverse of `split_host_port`."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def same_urls(left: Sequence[str], right: Sequence[str], resolve: Callable[[str], str]) -> bool:
    """Whether both lists mean the same addresses; host names are looked up where texts differ."""
    if sorted(left) == sorted(right):
        return True
    if len(left) != len(right):
        return False
    try:
        return sorted(_resolve_urls(left, resolve)) == sorted(_resolve_urls(right, resolve))
    except OSError:
        return False


def resolve_host(host: str) -> str:
    """The first address of a host name, IPv4 preferred. Blocks; raises OSError."""
    import socket  # only needed to resolve names

    found = socket.getaddrinfo(host or None, None, type=socket.SOCK_STREAM)
    addresses = sorted(found, key=lambda item: item[0] != socket.AF_INET)
    return str(addresses[0][4][0])


def _resolve_urls(urls: Iterable[str], resolve: Callable[[str], str]) -> list[Address]:
    parts = map(parse_address, urls)
    return [Address(scheme, resolve(host), port) for scheme, host, port in parts]


def _split_url(text: str) -> tuple[str, str, str]:
    """Split a URL into scheme, `host:port` and decoded path; a `UrlError` quotes the URL."""
    try:
        return _split_components(text)
    except UrlError as error:
        raise UrlError(f"parse {quote(text)}: {error}") from None


def _split_components(text: str) -> tuple[str, str, str]:
    rest, _hash, fragment = text.partition("#")
    if _CONTROL.search(rest):
        raise UrlError("net/url: invalid control character in URL")
    if rest.startswith(":"):
        raise UrlError("missing protocol scheme")
    scheme = ""
    if found := _SCHEME.match(rest):
        scheme, rest = found[1].lower(), rest[found.end() :]
    rest = rest.partition("?")[0]
    host = ""
    if rest.startswith("//") and (scheme or not rest.startswith("///")):
        host, slash, path = rest[2:].partition("/")
        rest = slash + path
        host = _parse_authority(host, "@" in path + fragment)
    elif not rest.startswith("/"):
        if scheme:
            return scheme, "", ""  # `mailto:x` and the like have neither host nor path
        if ":" in rest.partition("/")[0]:
            raise UrlError("first path segment in URL cannot contain colon")
    for part in (rest, fragment):
        if bad := _BAD_ESCAPE.search(part):
            raise UrlError(f"invalid URL escape {quote(bad[0])}")
    return scheme, host, _unquote(rest)


def _parse_authority(authority: str, redact_port: bool) -> str:
    """Validate the authority of a URL, and return its `host:port`.

    `redact_port`: hide an invalid port in the error. The caller sets it if an "@" follows the
    authority: what looks like a port may then be the start of a password that contains a slash.
    """
    user, at, host = authority.rpartition("@")
    if at and not _USER.fullmatch(user):
        raise UrlError("net/url: invalid userinfo")
    if host.startswith("["):
        if "]" not in host:
            raise UrlError("missing ']' in host")
        port = host[host.rindex("]") + 1 :]
    else:
        port = host[host.rindex(":") :] if ":" in host else ""
    if not _PORT.fullmatch(port):
        raise UrlError(f"invalid port {'***' if redact_port else quote(port)} after host")
    for found in _BAD_HOST_ESCAPE.finditer(host):
        if found[1] is not None:
            raise UrlError(f"invalid URL escape {quote(found[1])}")
    if bad := _BAD_IN_HOST.search(host):
        raise UrlError(f"invalid character {quote(bad[0])} in host name")
    return host


def _unquote(text: str) -> str:
    """Decode percent escapes. Most URLs have none, so `urllib.parse` is imported late."""
    if "%" not in text:
        return text
    from urllib.parse import unquote

    return unquote(text)
