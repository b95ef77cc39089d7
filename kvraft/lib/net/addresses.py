"""Host, port and path of a URL, in the forms that sockets and requests need. Pure.

A host name may have a trailing dot, which disables the resolver's search list; certificates do not
contain that dot. A host may also be an IPv6 address with a zone, such as `fe80::1%eth0`, which a
URL writes as `%25eth0`; the zone is meaningful on this machine only.
"""

from typing import NamedTuple
from urllib.parse import quote, unquote, urlsplit
lazy from ipaddress import ip_address

_DEFAULT_PORTS = {"http": 80, "https": 443}


class ServerAddress(NamedTuple):
    """A host as the resolver takes it, and a port."""

    host: str
    port: int

    @property
    def tls_server_name(self) -> str:
        """The name or IP address that the server's certificate must contain."""
        return to_tls_server_name(self.host)

    @property
    def header(self) -> str:
        """`host:port` without a zone, as in a CONNECT request or a Host header."""
        name = self.host.partition("%")[0]
        return f"[{name}]:{self.port}" if ":" in name else f"{name}:{self.port}"


def server_address(url: str) -> ServerAddress:
    """Return the host and port of an already validated URL."""
    parts = urlsplit(url)
    port = parts.port
    return ServerAddress(
        unquote(parts.hostname or ""),
        _DEFAULT_PORTS.get(parts.scheme, 0) if port is None else port,
    )


def host_header(url: str) -> str:
    """The Host header for a URL: with a port only if the URL has one (RFC 9112, section 3.2)."""
    host, port = server_address(url)
    header = ServerAddress(host if host.isascii() else host.encode("idna").decode(), port).header
    return header.rpartition(":")[0] if urlsplit(url).port is None else header


def path_prefix(url: str) -> str:
    """Return the path of an endpoint URL, which prefixes each request target (reverse proxies)."""
    return quote(urlsplit(url).path.rstrip("/"), "!$%&'()*+,/:;=@[]~", errors="surrogateescape")


def to_tls_server_name(host: str) -> str:
    """Strip the IPv6 zone and the trailing dot from a host, since certificates have neither."""
    return host.partition("%")[0].rstrip(".")


def is_loopback(host: str) -> bool:
    """Whether this is a loopback address, or the name localhost; nothing is resolved."""
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"
