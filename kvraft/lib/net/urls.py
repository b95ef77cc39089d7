"""Validates and compares member URLs, which are `scheme://host:port` without a path.

The flags and the members API share these rules and their error messages, which are etcd 2.3's.
Pure, except for `resolve_host`. Lists of URLs are always sorted, because member IDs depend on the
order.
"""

import re
from collections.abc import Callable, Iterable, Sequence
from typing import Final, NamedTuple
lazy import socket

from kvraft.lib.go.url import UrlError as UrlError
from kvraft.lib.go.url import parse_error, split_url, unescape

MAX_PORT: Final = 65535
# An "@" after the authority: what looks like a port may be the start of a password with a slash.
_SPLIT_PASSWORD: Final = re.compile(r"//[^/?#]*[/?#].*@", re.DOTALL)
_SURROGATE: Final = re.compile("[\ud800-\udfff]")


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
    # An "@" in the path suggests that a slash in a password was taken for the start of the path.
    if path and (not allow_path or "@" in path):
        raise UrlError(f"URL must not contain a path: {text}")
    return scheme + text[len(scheme) :]


def check_url_syntax(text: str) -> None:
    """Raise `UrlError` unless `text` is a well-formed URL; any scheme and path are allowed."""
    _split_url(text)


def parse_address(url: str) -> Address:
    """Parse a URL that `normalize_url` has accepted into scheme, host and port (0 if missing)."""
    scheme, host, _path = _split_url(url)
    name, port = split_host_port(host)
    return Address(scheme, name, int(port or "0"))


def format_url(where: Address) -> str:
    """Format an address as a URL; the inverse of `parse_address`."""
    return f"{where.scheme}://{join_host_port(where.host.replace('%', '%25'), where.port)}"


def split_host_port(text: str) -> tuple[str, str]:
    """Split `host:port` or `[v6-address]:port`; the port is not validated."""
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
    found = socket.getaddrinfo(host or None, None, type=socket.SOCK_STREAM)
    addresses = sorted(found, key=lambda item: item[0] != socket.AF_INET)
    return str(addresses[0][4][0])


def _resolve_urls(urls: Iterable[str], resolve: Callable[[str], str]) -> list[Address]:
    parts = map(parse_address, urls)
    return [Address(scheme, resolve(host), port) for scheme, host, port in parts]


def _split_url(text: str) -> tuple[str, str, str]:
    """Split a URL into scheme, `host:port` and path, all decoded.

    A `UrlError` quotes the whole URL, so that `without_credentials` finds a password with a "#".
    """
    rest, _hash, fragment = _encodable(text).partition("#")
    try:
        parts = split_url(rest, redact_port=_SPLIT_PASSWORD.search(text) is not None)
        path = unescape(parts.raw_path)
        unescape(fragment)
    except UrlError as error:
        raise parse_error(text, error) from None
    return parts.scheme, _encodable(parts.host), path


def _encodable(text: str) -> str:
    """Replace lone surrogates, which come from JSON or from escapes that are not UTF-8."""
    return _SURROGATE.sub("\ufffd", text)
