"""A reload closes the connections of a dropped CA, and no others."""

import asyncio
import ssl
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.serialization import Encoding, load_pem_private_key

from kvraft.lib.net import trust
from kvraft.lib.net.addresses import ServerAddress
from kvraft.lib.net.sockets import connect_streams
from kvraft.server.http.listener import listen
from kvraft.server.transport.tls import Tls
from tests.server.transport.authority import FAR, LONG_AGO, Authority
from tests.support.loops import each_loop, until
from tests.support.sockets import sockets_at

pytestmark = [each_loop, pytest.mark.ci]
URL = "https://127.0.0.1:0"


class Echo(asyncio.Protocol):
    def __init__(self, connections):
        self.connections = connections

    def connection_made(self, transport):
        self.transport = transport
        self.connections.add(self)

    def connection_lost(self, exc):
        self.connections.remove(self)

    def data_received(self, data):
        self.transport.write(data)


class Site:
    """`own` trusts two CAs, and has a certificate of the new one."""

    def __init__(self, directory, exits):
        self.exits, self.accepted = exits, set()
        self.old, self.new = Authority(directory, "old"), Authority(directory, "new")
        self.file, self.both = directory / "trusted.pem", directory / "both.pem"
        for path in (self.file, self.both):
            path.write_bytes(self.old.file.read_bytes() + self.new.file.read_bytes())
        self.own = self.side(self.new, "own", self.file)

    def side(self, authority, name, trusted=None):
        files = authority.issue(name)._replace(trusted_ca_file=str(trusted or self.both))
        return Tls.load(files, peer=True)

    async def serve(self, tls):
        sockets = await sockets_at(URL)
        echo = partial(Echo, self.accepted)
        listener = await listen(asyncio.get_running_loop(), echo, sockets, tls.listener(URL))
        self.exits.callback(listener.close)
        return ServerAddress(*sockets[0].getsockname())

    async def connect(self, client, server):
        streams = await connect_streams(await self.serve(server), 60, client.client_context())
        self.exits.callback(streams[1].transport.abort)
        assert await is_open(streams)
        return streams

    async def reload(self, *paths):
        self.file.unlink()
        self.file.write_bytes(b"".join(path.read_bytes() for path in paths))
        self.own.reload_if_changed()
        await self.own.close_distrusted()


@asynccontextmanager
async def two_cas():
    async with AsyncExitStack() as exits:
        site = Site(Path(exits.enter_context(TemporaryDirectory())), exits)
        yield site
    await until(lambda: not site.accepted)


async def is_open(streams):
    reader, writer = streams
    with suppress(OSError):
        if not writer.is_closing():
            writer.write(b"x")
            return await reader.read(1) == b"x"
    return False


@pytest.mark.parametrize("direction", ["accepted", "dialed"])
async def test_dropping_a_ca_closes_only_its_connections(direction, monkeypatch):
    monkeypatch.setattr(trust, "SLICE_CONNECTIONS", 1)
    async with two_cas() as site:
        others = site.side(site.new, "valid"), site.side(site.old, "retired")
        order = 1 if direction == "accepted" else -1
        valid, retired = [await site.connect(*(other, site.own)[::order]) for other in others]
        # The connections outlast a reload, and are still known at the next one.
        await site.reload(site.new.file, site.old.file)
        assert await is_open(retired)
        await site.reload(site.new.file)
        assert not await is_open(retired)
        assert await is_open(valid)


async def test_a_closed_connection_leaves_no_record():
    async with two_cas() as site:
        _, writer = await site.connect(site.own, site.own)
        assert len(site.own.connections) == 2
        writer.close()
        del writer
        await until(lambda: not site.own.connections)


async def test_renewing_a_ca_with_its_key_closes_nothing():
    async with two_cas() as site:
        streams = await site.connect(site.side(site.old, "web"), site.own)
        before = x509.load_pem_x509_certificate(site.old.file.read_bytes())
        fields = before.issuer, before.subject, before.public_key(), 1, LONG_AGO, FAR
        key = load_pem_private_key(site.old.ca.private_key_pem.bytes(), None)
        renewed = x509.CertificateBuilder(*fields, [*before.extensions]).sign(key, hashes.SHA256())
        site.old.file.write_bytes(renewed.public_bytes(Encoding.PEM))
        await site.reload(site.old.file, site.new.file)
        assert await is_open(streams)


@pytest.mark.parametrize(
    "change",
    [
        pytest.param(lambda _: b"", id="emptied"),
        pytest.param(lambda pem: pem[:-100], id="half written"),
        pytest.param(lambda pem: pem.replace(b"\n", b"\r\n"), id="CRLF"),
        pytest.param(lambda pem: b"\xef\xbb\xbf" + pem, id="BOM"),
    ],
)
@pytest.mark.parametrize("is_second_read", [False, True])
async def test_a_file_that_drops_no_ca_closes_nothing(change, is_second_read, monkeypatch):
    async with two_cas() as site:
        clients = site.side(site.old, "web"), site.side(site.new, "db")
        opened = [await site.connect(client, site.own) for client in clients]
        changed = site.file.with_name("changed.pem")
        changed.write_bytes(change(site.both.read_bytes()))
        if is_second_read:
            monkeypatch.setattr(
                "kvraft.server.transport.tls.read_pem_file", lambda _: changed.read_bytes()
            )
        await site.reload(site.both if is_second_read else changed)
        opened += [await site.connect(client, site.own) for client in clients]
        assert all([await is_open(streams) for streams in opened])


async def test_a_pinned_certificate_counts_as_a_ca():
    async with two_cas() as site:
        site.old.ca = site.old.ca.create_child_ca()
        pinned = site.side(site.old, "pinned")
        leaf = site.file.with_name("leaf.pem")
        first = x509.load_pem_x509_certificate(leaf.with_name("pinned.cert.pem").read_bytes())
        leaf.write_bytes(first.public_bytes(Encoding.PEM))
        await site.reload(leaf, site.new.file)
        streams = await site.connect(pinned, site.own)
        await site.reload(site.new.file)
        assert not await is_open(streams)


async def test_a_handshake_that_outlasts_its_ca_fails():
    async with two_cas() as site:
        reader, writer = await asyncio.open_connection(*await site.serve(site.own))
        site.exits.callback(writer.transport.abort)
        incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        context = site.side(site.old, "retired").client_context()
        client = context.wrap_bio(incoming, outgoing, server_hostname="127.0.0.1")
        while True:
            with suppress(ssl.SSLWantReadError):
                client.do_handshake()
                break
            writer.write(outgoing.read())
            incoming.write(await reader.read(1 << 16))
        await site.reload(site.new.file)
        client.write(b"x")
        writer.write(outgoing.read())
        with suppress(ConnectionError):
            assert await reader.read(1) == b""
