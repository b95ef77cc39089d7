"""Binds the listen addresses of members, proxies and the discovery service.

* A host name means those of its addresses that this machine has: `localhost` is often `::1` too,
  and many containers have no IPv6. It is an error if there is none, or if one is in use.
* An address that is named twice, by one URL or by two, is bound once.
* A wildcard serves both address families, as in Go, but leaves the other family to a URL that
  names one of its addresses at that port.
* Port 0 becomes one free port for all addresses of a URL.

All sockets are bound before the first one listens, so that a failed start leaves nothing behind.
"""

import asyncio
import errno
import socket
from collections.abc import Iterator, Mapping, Sequence
from ipaddress import IPv6Address, ip_address
from typing import Any, Final, NamedTuple

from kvraft.lib import system
from kvraft.lib.net.urls import MAX_PORT, Address, parse_address
from kvraft.lib.program.logs import logger
from kvraft.lib.system import forks
from kvraft.server.http.listener import bind_error

# With port 0, up to this many ports are tried to find a port that is free on all addresses of a
# host name. The first attempt rarely fails.
FREE_PORT_ATTEMPTS: Final = 20

type Sockets = tuple[socket.socket, ...]
type SocketsByUrl = Mapping[str, Sequence[socket.socket]]
"""The sockets of each URL; none for one whose addresses all belong to another URL as well."""

_WILDCARDS: Final = {socket.AF_INET: "0.0.0.0", socket.AF_INET6: "::"}
type _Owner = tuple[int, str]
"""The number of a group, and a scheme."""
_KEEP_ALIVE_S: Final = 30  # what etcd 2.3 sets
_MISSING_ADDRESS_ERRNOS: Final = frozenset(
    (errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT, errno.EPROTONOSUPPORT)
)
"""The errors for an address or address family that this machine does not have."""


class ListenGroup(NamedTuple):
    """The URLs of one service, which may share addresses as long as their schemes are equal.

    `backlog`: how many clients may connect before the service listens; 0: they are refused.
    """

    urls: Sequence[str]
    backlog: int = 0


class _BindAddress(NamedTuple):
    """The address that one socket is bound to."""

    family: socket.AddressFamily
    host: str
    port: int
    zone: int = 0

    @property
    def is_wildcard(self) -> bool:
        return self.host == _WILDCARDS[self.family]

    def error(self, number: int | None) -> OSError:
        """Build the error for a failure to bind this address."""
        zone = f"%{socket.if_indextoname(self.zone)}" if self.zone else ""
        return bind_error(number, self.host + zone, self.port)

    def overlaps(self, other: _BindAddress) -> bool:
        """Whether a connection could match both addresses."""
        if (self.family, self.port) != (other.family, other.port) or not self.port:
            return False
        return self == other or self.is_wildcard or other.is_wildcard


class _UrlAddresses(NamedTuple):
    """The addresses of a URL: those it names, and the other half of a wildcard."""

    named: Sequence[_BindAddress]
    implied: Sequence[_BindAddress]


async def bind_all(*groups: ListenGroup) -> list[dict[str, Sockets]]:
    """Bind all addresses of these groups, or none.

    Raises OSError with Go's message, which names the address.
    """
    bound_groups: list[dict[str, Sockets]] = [{} for _ in groups]
    problem: OSError | None = None
    for bound, outcomes in zip(bound_groups, await try_bind(*groups), strict=True):
        for url, outcome in outcomes.items():
            if isinstance(outcome, OSError):
                problem = problem or outcome
            else:
                bound[url] = outcome
    if problem is not None:
        close(*bound_groups)
        raise problem
    for line in loopback_warnings(*bound_groups):
        logger("etcdmain").warning("%s", line)
    return bound_groups


def loopback_warnings(*bound_groups: SocketsByUrl) -> Iterator[str]:
    """Warn of each host name that unexpectedly means loopback, as a Debian machine's own does."""
    for url, sockets in (each for bound in bound_groups for each in bound.items()):
        name, hosts = parse_address(url).host, [sock.getsockname()[0] for sock in sockets]
        is_explicit = name in hosts or ":" in name or "localhost" in name.lower()
        if hosts and not is_explicit and all(ip_address(host).is_loopback for host in hosts):
            yield (
                f"other machines cannot reach {url}, because {name} resolves to the loopback "
                f"address {hosts[0]} here; listen on an IP address of this machine, or on 0.0.0.0"
            )


async def try_bind(*groups: ListenGroup) -> list[dict[str, Sockets | OSError]]:
    """Bind as many addresses as possible; returns the sockets or the error of each URL."""
    found = [{url: await _resolve(parse_address(url)) for url in group.urls} for group in groups]
    resolvable = (each for urls in found for each in urls.values() if not isinstance(each, OSError))
    named = [target for resolved in resolvable for target in resolved.named]
    holders: dict[_BindAddress, _Owner] = {}
    outcomes: list[dict[str, Sockets | OSError]] = []
    for number, urls in enumerate(found):
        outcomes.append({})
        for url, resolved in urls.items():
            if isinstance(resolved, OSError):
                outcomes[-1][url] = resolved
            else:
                implied = [
                    target for target in resolved.implied if not any(map(target.overlaps, named))
                ]
                owner = (number, parse_address(url).scheme)
                targets, backlog = [*resolved.named, *implied], groups[number].backlog
                outcomes[-1][url] = _bind_url(targets, owner, holders, backlog)
    return outcomes


def close(*bound_groups: SocketsByUrl) -> None:
    """Close bound sockets; sockets that listen stay open."""
    for bound in bound_groups:
        for sockets in bound.values():
            for sock in sockets:
                sock.close()


async def _resolve(where: Address) -> _UrlAddresses | OSError:
    # The system would silently truncate a larger port number to 16 bits.
    if where.port > MAX_PORT:
        return OSError(errno.EINVAL, f"listen tcp: address {where.port}: invalid port")
    kind, flags = socket.SOCK_STREAM, socket.AI_PASSIVE
    host = where.host or None
    try:
        try:  # numeric addresses need no resolver thread
            numeric = flags | socket.AI_NUMERICHOST
            # as bytes: for a str Python loads the IDNA codec, which takes 4 ms
            number = host and host.encode()
            found: list[Any] = socket.getaddrinfo(number, where.port, type=kind, flags=numeric)
        except socket.gaierror:
            loop = asyncio.get_running_loop()
            found = await loop.getaddrinfo(host, where.port, type=kind, flags=flags)
    except OSError as error:
        return OSError(error.errno, f"listen tcp: lookup {where.host}: {error.strerror or error}")
    targets = list(dict.fromkeys(_bind_address(family, sockaddr) for family, *_, sockaddr in found))
    wildcards = {target.family for target in targets if target.is_wildcard}
    others = [family for family in _WILDCARDS if wildcards and family not in wildcards]
    return _UrlAddresses(targets, [_BindAddress(f, _WILDCARDS[f], where.port) for f in others])


def _bind_address(family: socket.AddressFamily, sockaddr: tuple[Any, ...]) -> _BindAddress:
    host, port, *more = sockaddr
    if family == socket.AF_INET6:
        # An IPv6-only socket cannot bind an IPv4-mapped address, so the IPv4 address is used.
        mapped = IPv6Address(host).ipv4_mapped
        if mapped is not None:
            return _BindAddress(socket.AF_INET, str(mapped), port)
    return _BindAddress(family, host, port, more[1] if more else 0)


def _bind_url(
    targets: Sequence[_BindAddress],
    owner: _Owner,
    holders: dict[_BindAddress, _Owner],
    backlog: int,
) -> Sockets | OSError:
    """Bind the addresses of one URL, except those that its owner has already bound."""
    free = [target for target in targets if holders.get(target) != owner]
    for target in free:
        # The kernel would report overlapping addresses only once both sockets listen.
        if any(map(target.overlaps, holders)):
            return target.error(errno.EADDRINUSE)
    attempts = 1 if targets[0].port else FREE_PORT_ATTEMPTS
    for left in reversed(range(attempts)):
        try:
            sockets = _bind_existing(free, backlog, needed=free == targets)
        except OSError as error:
            if error.errno == errno.EADDRINUSE and left:
                # The chosen port is free on one address but taken on another, so try a new port.
                continue
            return error
        holders.update({_bind_address(sock.family, sock.getsockname()): owner for sock in sockets})
        return sockets
    raise AssertionError("unreachable")


def _bind_existing(targets: Sequence[_BindAddress], backlog: int, *, needed: bool) -> Sockets:
    """Bind one port on the addresses that exist; if one is `needed`, finding none is an error."""
    sockets: list[socket.socket] = []
    missing: OSError | None = None
    try:
        for target in targets:
            if sockets:
                target = target._replace(port=sockets[0].getsockname()[1])
            try:
                sockets.append(_bind(target, backlog))
            except OSError as error:
                named = target.error(error.errno)
                if error.errno not in _MISSING_ADDRESS_ERRNOS:
                    raise named from error
                missing = missing or named
        if missing and needed and not sockets:
            raise missing
    except OSError:
        close({"": sockets})
        raise
    return tuple(sockets)


def _bind(target: _BindAddress, backlog: int) -> socket.socket:
    try:
        sock = socket.socket(target.family, socket.SOCK_STREAM)
    except PermissionError as error:  # a sandbox hides the family
        raise OSError(errno.EAFNOSUPPORT, error.strerror) from error
    try:
        sock.setblocking(False)
        system.reuse_address(sock)
        where: tuple[Any, ...] = (target.host, target.port)
        if target.family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
            where = (*where, 0, target.zone)
        sock.bind(where)
        forks.exclude_port(sock)
        if backlog:
            sock.listen(backlog)
        system.enable_keepalive(sock, _KEEP_ALIVE_S, probes=0)  # accepted connections inherit it
    except OSError:
        sock.close()
        raise
    return sock
