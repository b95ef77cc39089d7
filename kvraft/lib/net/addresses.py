"""Host, port and path of a URL, in the forms that sockets and requests need. Pure.

A host may be a name with a dot at its end, which keeps the resolver from searching; certificates
and Host headers know nothing of that dot. It may be an address with a zone, such as
`fe80::1%eth0`, which a URL writes as `%25eth0`; the zone means something to this machine only.
"""

from __future__ import annotations

from typing import NamedTuple
from urllib.parse import quote, unquote, urlsplit

_DEFAULT_PORTS = {"http": 80, "https": 443}


class ServerAddress(NamedTuple):
    """A host as the resolver takes it, and a port."""

    host: str
    port: int

    @property
    def certified(self) -> str:
        """The name or address that the certificate there has to show."""
        return certified_name(self.host)

    @property
    def header(self) -> str:
        """Host and port, as a CONNECT request or a Host header with a port names them."""
        name = self.host.partition("%")[0]
        return f"[{name}]:{self.port}" if ":" in name else f"{name}:{self.port}"


def server_address(url: str) -> ServerAddress:
    """The address in a URL that has been checked before."""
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
    """What precedes the target of each request to an endpoint, as behind a reverse proxy."""
    return quote(urlsplit(url).path.rstrip("/"), "!$%&'()*+,/:;=@[]~", errors="surrogateescape")


def certified_name(host: str) -> str:
    """A host without what no certificate holds: a zone, a dot at the end."""
    return host.partition("%")[0].rstrip(".")
