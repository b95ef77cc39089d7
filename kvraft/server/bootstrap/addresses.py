"""Takes the addresses that a process is to listen at, by the same rules for all programs.

* A name stands for those of its addresses that this machine has: `localhost` is often `::1` too,
  and many containers have no IPv6. To have none of them is an error; so is one that is in use.
* What is named twice, by the same URL or by two, is one address.
* A wildcard serves both address families, as Go's does, but leaves the other family to a URL that
  names an address of it at that port.
* The port 0 becomes one free port for all addresses of a URL.

Everything is bound before the first socket listens, so that a start that fails leaves nothing
behind. Used by members, proxies and the discovery service.
"""

from __future__ import annotations

import asyncio
import errno
import socket
from collections.abc import Mapping, Sequence
from ipaddress import IPv6Address
from typing import Any, Final, NamedTuple

from kvraft.lib.go.urls import MAX_PORT, Address, address
from kvraft.server.bootstrap import limits
from kvraft.server.http.listener import bind_error

Sockets = tuple[socket.socket, ...]
Bound = Mapping[str, Sequence[socket.socket]]
"""The sockets of each URL; none for one whose addresses all belong to another URL as well."""

_ANYWHERE: Final = {socket.AF_INET: "0.0.0.0", socket.AF_INET6: "::"}
_Owner = tuple[int, str]
"""The number of a group, and a scheme."""
_KEEP_ALIVE_S: Final = 30  # what etcd 2.3 sets
_MISSING: Final = frozenset((errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT, errno.EPROTONOSUPPORT))
"""What is said of an address, or of a family, that this machine does not have."""


class Group(NamedTuple):
    """The URLs of one service, which may share addresses as long as their schemes are equal.

    `backlog`: how many clients may connect before the service listens; 0: they are refused.
    """

    urls: Sequence[str]
    backlog: int = 0


class _Spot(NamedTuple):
    """The address that one socket is bound to."""

    family: socket.AddressFamily
    host: str
    port: int
    zone: int = 0

    @property
    def is_wildcard(self) -> bool:
        return self.host == _ANYWHERE[self.family]

    def error(self, number: int | None) -> OSError:
        """The error if it cannot be bound."""
        zone = f"%{socket.if_indextoname(self.zone)}" if self.zone else ""
        return bind_error(number, self.host + zone, self.port)

    def meets(self, other: _Spot) -> bool:
        """Whether a connection could be for both."""
        if (self.family, self.port) != (other.family, other.port) or not self.port:
            return False
        return self == other or self.is_wildcard or other.is_wildcard


class _UrlAddresses(NamedTuple):
    """The addresses of a URL: those it names, and the other half of a wildcard."""

    named: Sequence[_Spot]
    implied: Sequence[_Spot]


async def take(*groups: Group) -> list[dict[str, Sockets]]:
    """Take all addresses of these groups, or none.

    Raises OSError, telling as Go does which address cannot be used.
    """
    taken: list[dict[str, Sockets]] = [{} for _ in groups]
    problem: OSError | None = None
    for bound, outcomes in zip(taken, await attempt(*groups), strict=True):
        for url, outcome in outcomes.items():
            if isinstance(outcome, OSError):
                problem = problem or outcome
            else:
                bound[url] = outcome
    if problem is not None:
        close(*taken)
        raise problem
    return taken


async def attempt(*groups: Group) -> list[dict[str, Sockets | OSError]]:
    """Take what can be taken: for each URL its sockets, or the error."""
    found = [{url: await _look_up(address(url)) for url in group.urls} for group in groups]
    resolvable = (each for urls in found for each in urls.values() if not isinstance(each, OSError))
    named = [spot for resolved in resolvable for spot in resolved.named]
    holders: dict[_Spot, _Owner] = {}
    outcomes: list[dict[str, Sockets | OSError]] = []
    for number, urls in enumerate(found):
        outcomes.append({})
        for url, resolved in urls.items():
            if not isinstance(resolved, OSError):
                implied = [spot for spot in resolved.implied if not any(map(spot.meets, named))]
                owner = (number, address(url).scheme)
                spots, backlog = [*resolved.named, *implied], groups[number].backlog
                outcomes[-1][url] = _taken(spots, owner, holders, backlog)
            else:
                outcomes[-1][url] = resolved
    return outcomes


def close(*taken: Bound) -> None:
    """Give addresses back; sockets that listen stay open."""
    for bound in taken:
        for sockets in bound.values():
            for sock in sockets:
                sock.close()


async def _look_up(where: Address) -> _UrlAddresses | OSError:
    if where.port > MAX_PORT:  # the system would cut it to 16 bits
        return OSError(errno.EINVAL, f"listen tcp: address {where.port}: invalid port")
    kind, flags = socket.SOCK_STREAM, socket.AI_PASSIVE
    host = where.host or None
    try:
        try:  # those written as numbers need no thread to look them up
            numeric = flags | socket.AI_NUMERICHOST
            # as bytes: for text Python loads all of Unicode's rules for names, which takes 4 ms
            number = host and host.encode()
            found: list[Any] = socket.getaddrinfo(number, where.port, type=kind, flags=numeric)
        except socket.gaierror:
            loop = asyncio.get_running_loop()
            found = await loop.getaddrinfo(host, where.port, type=kind, flags=flags)
    except OSError as error:
        return OSError(error.errno, f"listen tcp: lookup {where.host}: {error.strerror or error}")
    spots = list(dict.fromkeys(_spot(family, sockaddr) for family, *_, sockaddr in found))
    wildcards = {spot.family for spot in spots if spot.is_wildcard}
    others = [family for family in _ANYWHERE if wildcards and family not in wildcards]
    return _UrlAddresses(spots, [_Spot(f, _ANYWHERE[f], where.port) for f in others])


def _spot(family: socket.AddressFamily, sockaddr: tuple[Any, ...]) -> _Spot:
    host, port, *more = sockaddr
    if family == socket.AF_INET6:
        mapped = IPv6Address(host).ipv4_mapped  # what sockets of that family alone cannot take
        if mapped is not None:
            return _Spot(socket.AF_INET, str(mapped), port)
    return _Spot(family, host, port, more[1] if more else 0)


def _taken(
    spots: Sequence[_Spot], owner: _Owner, holders: dict[_Spot, _Owner], backlog: int
) -> Sockets | OSError:
    """Take the addresses of one URL but for those that its owner has already."""
    free = [spot for spot in spots if holders.get(spot) != owner]
    for spot in free:
        if any(map(spot.meets, holders)):  # the kernel would tell only once both listen
            return spot.error(errno.EADDRINUSE)
    attempts = 1 if spots[0].port else limits.FREE_PORT_ATTEMPTS
    for left in reversed(range(attempts)):
        try:
            sockets = _bound(free, backlog, needed=free == spots)
        except OSError as error:
            if error.errno == errno.EADDRINUSE and left:
                continue  # the port is free at one address and taken at another
            return error
        holders.update({_spot(sock.family, sock.getsockname()): owner for sock in sockets})
        return sockets
    raise AssertionError("unreachable")


def _bound(spots: Sequence[_Spot], backlog: int, *, needed: bool) -> Sockets:
    """Sockets at one port of those addresses that exist; if one is `needed`, none is an error."""
    sockets: list[socket.socket] = []
    missing: OSError | None = None
    try:
        for spot in spots:
            if sockets:
                spot = spot._replace(port=sockets[0].getsockname()[1])
            try:
                sockets.append(_bind(spot, backlog))
            except OSError as error:
                named = spot.error(error.errno)
                if error.errno not in _MISSING:
                    raise named from error
                missing = missing or named
        if missing and needed and not sockets:
            raise missing
    except OSError:
        close({"": sockets})
        raise
    return tuple(sockets)


def _bind(spot: _Spot, backlog: int) -> socket.socket:
    try:
        sock = socket.socket(spot.family, socket.SOCK_STREAM)
    except PermissionError as error:  # a sandbox hides the family
        raise OSError(errno.EAFNOSUPPORT, error.strerror) from error
    try:
        sock.setblocking(False)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        where: tuple[Any, ...] = (spot.host, spot.port)
        if spot.family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
            where = (*where, 0, spot.zone)
        sock.bind(where)
        if backlog:
            sock.listen(backlog)
        _keep_alive(sock)
    except OSError:
        sock.close()
        raise
    return sock


def _keep_alive(sock: socket.socket) -> None:
    """For all connections that this socket accepts: they inherit it."""
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for option in ("TCP_KEEPIDLE", "TCP_KEEPINTVL"):
        if hasattr(socket, option):
            sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, option), _KEEP_ALIVE_S)
