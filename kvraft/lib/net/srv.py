"""Looks up the SRV records of a domain.

If no name server listens, dnspython waits for its whole timeout, because its unconnected UDP
sockets do not report a closed port. So it is given connected sockets, and fails at once. The error
messages are Go's, since scripts match them.
"""

import asyncio
import io
import socket
import threading
from concurrent.futures import Future
from typing import Any, Final, NamedTuple

import dns.exception
import dns.inet
import dns.message
import dns.name
import dns.nameserver
import dns.query
import dns.resolver
from dns.rdtypes.IN.SRV import SRV

from kvraft.lib.net.lookup import RESOLVER_FILE

# An SRV lookup may take this long. For each domain of the search list, the resolver may wait 2 s
# for a dead name server before it tries the next server.
SRV_LOOKUP_TIMEOUT_S: Final = 30

_NO_RECORDS_ERRORS: Final = (dns.resolver.NXDOMAIN, dns.resolver.NoAnswer)


class SrvRecord(NamedTuple):
    """One SRV record; `target` keeps its trailing dot."""

    target: str
    port: int
    priority: int
    weight: int

    @property
    def host(self) -> str:
        """The target without its trailing dot."""
        return self.target.rstrip(".") or "."


class SrvLookupError(LookupError):
    """There are no records, or no response; the message names the domain, server and reason."""

    def __init__(self, text: str, missing: bool = False) -> None:
        super().__init__(text)
        self.missing = missing
        """True if the name server confirmed that the domain has no such records."""


def look_up(name: str) -> list[SrvRecord]:
    """Return the SRV records of `_service._tcp.domain`, ordered by priority and weight.

    Blocks for half a minute while a name server is silent. Raises SrvLookupError.
    """
    try:
        resolver = _system_resolver()
    except (dns.exception.DNSException, OSError, ValueError) as error:
        raise SrvLookupError(f"lookup {name}: no name server: {error}") from None
    servers = [str(server) for server in resolver.nameservers]
    where = f"lookup {name} on {servers[0]}:{resolver.port}" if servers else f"lookup {name}"
    resolver.nameservers = [_NameServer(server, resolver.port) for server in servers]
    try:
        answer = resolver.resolve(name, "SRV", search=True, lifetime=SRV_LOOKUP_TIMEOUT_S)
    except _NO_RECORDS_ERRORS:
        raise SrvLookupError(f"{where}: no such host", missing=True) from None
    except (dns.exception.DNSException, OSError, UnicodeError) as error:
        raise SrvLookupError(f"{where}: {_describe_dns_error(error)}") from None
    records = [record for record in answer if isinstance(record, SRV)]
    records.sort(key=lambda record: (record.priority, -record.weight))
    return [
        SrvRecord(record.target.to_text(), record.port, record.priority, record.weight)
        for record in records
    ]


def _system_resolver() -> dns.resolver.Resolver:
    try:
        return dns.resolver.Resolver()
    except dns.resolver.NoResolverConfiguration:
        raise
    except ValueError, dns.exception.DNSException:
        # dnspython rejects what libc skips: invalid UTF-8, a server's host name, an invalid domain.
        with open(RESOLVER_FILE, encoding="utf-8", errors="replace") as lines:
            usable = "\n".join(" ".join(_usable_words(line.split())) for line in lines)
        resolver = dns.resolver.Resolver(configure=False)
        resolver.read_resolv_conf(io.StringIO(usable))
        return resolver


def _usable_words(words: list[str]) -> list[str]:
    match words:
        case ["nameserver", address, *_] if not dns.inet.is_address(address):
            return []
        case ["search" | "domain" as keyword, *domains]:
            return [keyword, *filter(_is_domain, domains)]
    return words


def _is_domain(text: str) -> bool:
    try:
        dns.name.from_text(text)
    except ValueError, dns.exception.DNSException:
        return False
    return True


async def find(name: str) -> list[SrvRecord]:
    """Run `look_up` in a daemon thread, which delays neither a cancellation nor process exit."""
    found: Future[list[SrvRecord]] = Future()
    found.set_running_or_notify_cancel()

    def work() -> None:
        try:
            found.set_result(look_up(name))
        except Exception as error:
            found.set_exception(error)

    threading.Thread(target=work, name="services", daemon=True).start()
    return await asyncio.wrap_future(found)


class _ConnectedUdpSocket(socket.socket):
    """A connected UDP socket, which reports an error if nothing listens at its address."""

    def sendto(self, data: Any, *_address: Any) -> int:
        """Send to the connected address: some systems reject `sendto` on a connected socket."""
        return self.send(data)


class _NameServer(dns.nameserver.Do53Nameserver):
    """A name server that is queried over a connected socket."""

    def query(
        self,
        request: dns.message.QueryMessage,
        timeout: float,
        source: str | None,
        source_port: int,
        max_size: bool,
        one_rr_per_rrset: bool = False,
        ignore_trailing: bool = False,
    ) -> dns.message.Message:
        # `max_size` selects TCP, which reports a closed port at once. UDP does so only on a
        # connected socket.
        if max_size:
            return super().query(
                request, timeout, source, source_port, True, one_rr_per_rrset, ignore_trailing
            )
        numeric = socket.AI_NUMERICHOST
        found = socket.getaddrinfo(self.address, self.port, type=socket.SOCK_DGRAM, flags=numeric)
        family, kind, protocol, _, address = found[0]
        with _ConnectedUdpSocket(family, kind, protocol) as sock:
            sock.setblocking(False)
            sock.connect(address)
            return dns.query.udp(
                request,
                self.address,
                timeout,
                self.port,
                sock=sock,
                raise_on_truncation=True,
                one_rr_per_rrset=one_rr_per_rrset,
                ignore_trailing=ignore_trailing,
                ignore_errors=True,
                ignore_unexpected=True,
            )


def _describe_dns_error(error: Exception) -> str:
    if isinstance(error, dns.exception.Timeout):
        return "i/o timeout"
    if isinstance(error, dns.resolver.NoNameservers):
        # One tuple per server: name, whether over TCP, port, the error, and the response.
        causes = [cause for _, _, _, cause, _ in error.kwargs.get("errors", ())]
        if any(isinstance(cause, ConnectionRefusedError) for cause in causes):
            return "connection refused: no name server is listening at that address"
        if "REFUSED" in causes:
            return "server misbehaving: the name server refused the query"
    return "server misbehaving"
