"""SRV lookups against name servers that respond, return errors, or are unreachable."""

import asyncio
import socket
from functools import partial

import dns.message
import dns.rcode
import dns.resolver
import dns.rrset
import pytest

from kvraft.lib.net import srv
from kvraft.lib.net.srv import SrvLookupError, SrvRecord

pytestmark = pytest.mark.asyncio
NAME = "_etcd-server._tcp.example.com"
_RESOLVER = dns.resolver.Resolver


class NameServer(asyncio.DatagramProtocol):
    """Responds to every query with the same records or error code; with None, never responds."""

    def __init__(self, records):
        self._records = records
        self._transport = None

    def connection_made(self, transport):
        self._transport = transport

    def datagram_received(self, data, addr):
        if self._records is None:
            return
        query = dns.message.from_wire(data)
        response = dns.message.make_response(query)
        if isinstance(self._records, list):
            name = query.question[0].name
            if self._records:
                response.answer.append(dns.rrset.from_text(name, 60, "IN", "SRV", *self._records))
        else:
            response.set_rcode(self._records)
        self._transport.sendto(response.to_wire(), addr)


def use_name_server(port, monkeypatch):
    """Send DNS queries to this local port."""

    def resolver():
        made = _RESOLVER(configure=False)
        made.nameservers = ["127.0.0.1"]
        made.port = port
        return made

    monkeypatch.setattr(dns.resolver, "Resolver", resolver)


async def looked_up(records, monkeypatch):
    """Return the records, or the error message with `{port}` instead of the server's port."""
    loop = asyncio.get_running_loop()
    transport, _ = await loop.create_datagram_endpoint(
        lambda: NameServer(records), local_addr=("127.0.0.1", 0)
    )
    port = transport.get_extra_info("sockname")[1]
    use_name_server(port, monkeypatch)
    try:
        return await srv.find(NAME)
    except SrvLookupError as error:
        certainty = "; for certain" if error.missing else ""
        return str(error).replace(str(port), "{port}") + certainty
    finally:
        transport.close()


async def test_records_are_sorted_by_priority_and_weight(monkeypatch):
    records = ["20 0 2380 c.example.com.", "10 1 2380 b.example.com.", "10 5 2381 a.example.com."]
    found = await looked_up(records, monkeypatch)
    assert found == [
        SrvRecord("a.example.com.", 2381, 10, 5),
        SrvRecord("b.example.com.", 2380, 10, 1),
        SrvRecord("c.example.com.", 2380, 20, 0),
    ]
    assert found[0].host == "a.example.com"


async def test_lookup_error_names_the_cause(monkeypatch):
    where = f"lookup {NAME} on 127.0.0.1:{{port}}"
    assert await looked_up(dns.rcode.NXDOMAIN, monkeypatch) == f"{where}: no such host; for certain"
    assert await looked_up([], monkeypatch) == f"{where}: no such host; for certain"
    assert await looked_up(dns.rcode.SERVFAIL, monkeypatch) == f"{where}: server misbehaving"
    refuses = f"{where}: server misbehaving: the name server refused the query"
    assert await looked_up(dns.rcode.REFUSED, monkeypatch) == refuses
    monkeypatch.setattr(srv, "SRV_LOOKUP_TIMEOUT_S", 0.05)
    assert await looked_up(None, monkeypatch) == f"{where}: i/o timeout"


async def test_closed_name_server_port_fails_immediately(monkeypatch):
    """Waiting for the lookup timeout would hang this test."""
    monkeypatch.setattr(srv, "SRV_LOOKUP_TIMEOUT_S", 1e6)
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as taken:
        taken.bind(("127.0.0.1", 0))
        taken.connect(("127.0.0.1", 9))  # bound to this peer, so its port stays taken
        use_name_server(taken.getsockname()[1], monkeypatch)
        with pytest.raises(SrvLookupError, match="connection refused: no name server is listening"):
            await srv.find(NAME)


async def test_missing_resolver_configuration_is_reported(monkeypatch):
    def fail():
        raise dns.resolver.NoResolverConfiguration

    monkeypatch.setattr(dns.resolver, "Resolver", fail)
    with pytest.raises(SrvLookupError, match=f"^lookup {NAME}: no name server: "):
        await srv.find(NAME)


@pytest.mark.parametrize(
    "line",
    [b"# caf\xe9\n", b"nameserver dns.example.com\n", b"search .local\n", b"domain caf\xe9\n"],
)
async def test_unusable_line_of_the_resolver_configuration_is_skipped(tmp_path, monkeypatch, line):
    path = tmp_path / "resolv.conf"
    monkeypatch.setattr(srv, "RESOLVER_FILE", str(path))
    monkeypatch.setattr(dns.resolver, "Resolver", partial(_RESOLVER, str(path)))
    path.write_bytes(line + b"nameserver ::1\nsearch example.com\n")
    resolver = srv._system_resolver()
    assert (resolver.nameservers, str(*resolver.search)) == (["::1"], "example.com.")
    path.write_bytes(line + b"nameserver ::1\nsearch a..b example.com\n")
    assert srv._system_resolver().search == resolver.search
    path.write_bytes(line)
    with pytest.raises(SrvLookupError, match="no name server"):
        await srv.find(NAME)
