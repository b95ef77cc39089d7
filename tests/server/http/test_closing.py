"""Closing means the same over TCP and TLS, on the real transports of both event loops."""

import asyncio
import contextlib
import socket
import ssl

import pytest

from kvraft.lib.http.guards import Guards
from kvraft.lib.http.slots import NORMAL_TIMEOUTS
from kvraft.server.http import http2_frames as h2
from kvraft.server.http import tls_transport
from kvraft.server.http.limits import LINGER_TIMEOUT_S
from kvraft.server.http.listener import listen
from kvraft.server.http.port import Port
from kvraft.server.http.scheduling import TURN_US
from kvraft.server.transport.tls import Tls
from tests.server.http import frames
from tests.server.transport.authority import Authority
from tests.support.loops import each_loop, until
from tests.support.raw_http import get, parse_response, parse_responses
from tests.support.sockets import sockets_at

pytestmark = [pytest.mark.ci, each_loop]

LARGE = bytes(range(256)) * 4096
SOCKET_BUFFER_BYTES = 64 << 10


class Client:
    """Unlike asyncio's client, it reads only on request, and can half-close TLS."""

    def __init__(self, context):
        self.sock = socket.socket()
        self.sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, SOCKET_BUFFER_BYTES)
        self.sock.setblocking(False)
        self._loop = asyncio.get_running_loop()
        self._in, self._out = ssl.MemoryBIO(), ssl.MemoryBIO()
        self.tls = context and context.wrap_bio(self._in, self._out, server_hostname="localhost")

    async def connect(self, address):
        await self._loop.sock_connect(self.sock, address)
        if self.tls:
            await self._complete(self.tls.do_handshake)
            await self.send(b"")

    async def _complete(self, operation):
        while True:
            with contextlib.suppress(ssl.SSLWantReadError):
                return operation()
            await self.send(b"")
            data = await self._loop.sock_recv(self.sock, 1 << 20)
            assert data, "the server has not sent close_notify"
            self._in.write(data)

    async def send(self, data, *, ends=False):
        if self.tls:
            if data:
                self.tls.write(data)
            if ends:
                with contextlib.suppress(ssl.SSLWantReadError):
                    self.tls.unwrap()
            data = self._out.read()
        if data:
            await self._loop.sock_sendall(self.sock, data)
        if ends and not self.tls:
            self.sock.shutdown(socket.SHUT_WR)

    async def read(self):
        if not self.tls:
            return await self._loop.sock_recv(self.sock, 1 << 20)
        with contextlib.suppress(ssl.SSLZeroReturnError):
            return await self._complete(lambda: self.tls.read(1 << 14))
        return b""

    async def rest(self):
        pieces = []
        while piece := await self.read():
            pieces.append(piece)
        return b"".join(pieces)


class Server:
    """Responds to /large and /huge at once, and defers all other responses."""

    is_open_ended = False

    def __init__(self):
        loop = asyncio.get_running_loop()
        self.port = Port(loop, Guards(), self._serve, max_connections=10, max_body_bytes=1000)
        self.is_abandoned = False

    @property
    def connection(self):
        [connection] = self.port.connections
        return connection

    def _serve(self, exchange):
        if exchange.path == b"/large":
            exchange.respond(200, b"", LARGE)
        elif exchange.path == b"/huge":  # more than the kernel takes
            exchange.respond(200, b"", 16 * LARGE)
        else:
            exchange.defer_response(self)

    def abandon(self):
        self.is_abandoned = True


@pytest.fixture(params=[None, ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3], ids=str)
def connected(request, tmp_path):
    server_context = client_context = None
    if request.param:
        authority = Authority(tmp_path)
        files = authority.issue("server", auth=False)._replace(max_version=request.param)
        server_context = Tls.load(files, peer=False).server_context()
        client_context = authority.context()

    @contextlib.asynccontextmanager
    async def connect(send_buffer_bytes=SOCKET_BUFFER_BYTES):
        server, client = Server(), Client(client_context)
        [sock], port = await sockets_at("http://127.0.0.1:0"), server.port
        if send_buffer_bytes:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, send_buffer_bytes)
        address = sock.getsockname()
        listener = await listen(port.loop, port.connection, [sock], server_context)
        try:
            await client.connect(address)
            await until(lambda: port.connections)
            yield server, client
        finally:
            client.sock.close()
            listener.close()
        await until(lambda: not port.connections)
        assert (port.unsent_bytes, port.buffered_bytes) == (0, 0)

    return connect


async def test_the_last_response_waits_for_a_slow_client(connected):
    async with connected() as (server, client):
        await client.send(get(b"/large", b"Connection: close"))
        await until(server.connection.transport.is_closing)
        assert server.port.unsent_bytes > len(LARGE) / 2
        server.port.start()
        await asyncio.sleep(tls_transport.CLOSE_NOTIFY_TIMEOUT_S + 0.2)  # the delay is the input
        server.port.stop()
        await client.send(b"", ends=True)
        assert parse_response(await client.rest()).body == LARGE


@pytest.mark.linux
async def test_a_late_half_close_does_not_drop_the_output_that_the_kernel_holds(connected):
    async with connected(send_buffer_bytes=None) as (server, client):
        await client.send(get(b"/large", b"Connection: close"))
        await until(lambda: all(each.transport.is_closing() for each in server.port.connections))
        server.port.now_s += LINGER_TIMEOUT_S + 1
        server.port.sweep()
        await asyncio.sleep(tls_transport.CLOSE_NOTIFY_TIMEOUT_S + 0.2)  # the delay is the input
        await client.send(b"", ends=True)
        assert parse_response(await client.rest()).body == LARGE


@pytest.mark.linux
async def test_a_client_that_reads_only_from_the_send_queue_is_not_stalled(connected):
    async with connected(send_buffer_bytes=None) as (server, client):
        await client.send(get(b"/huge"))
        transport = server.connection.transport
        await until(lambda: server.connection.paused)
        for _ in range(3):
            server.port.now_s += NORMAL_TIMEOUTS.stall_s / 2 + 1
            server.port.sweep()
            assert not transport.is_closing()
            goal = undelivered_bytes(transport) - 1
            while undelivered_bytes(transport) > goal:
                await client.read()
                await asyncio.sleep(0)


def undelivered_bytes(transport):
    return transport.get_write_buffer_size() + tls_transport.send_queue_bytes(transport)


async def test_tiny_records_are_decrypted_over_many_iterations(connected):
    async with connected() as (server, client):
        sizes, connection = [], server.connection

        class Recorder:
            def data_received(self, data):
                sizes.append(len(data))
                connection.transport.pause_reading()
                server.port.loop.call_soon(connection.transport.resume_reading)
                connection.data_received(data)

            def __getattr__(self, name):
                return getattr(connection, name)

        sent = get(b"/large", b"X-Padding: " + b"x" * 5000)
        if client.tls:
            connection.transport.set_protocol(Recorder())
            for at in range(len(sent) - 1):
                client.tls.write(sent[at : at + 1])
            sent = sent[-1:]
        await client.send(sent, ends=True)
        assert parse_response(await client.rest()).body == LARGE
        assert not client.tls or max(sizes) <= tls_transport.TURN_RECORDS


async def test_a_client_that_never_reads_its_last_response_is_aborted(connected):
    async with connected() as (server, client):
        await client.send(get(b"/large", b"Connection: close"))
        await until(server.connection.transport.is_closing)
        while server.port.connections:
            server.port.now_s += NORMAL_TIMEOUTS.stall_s + 1
            server.port.sweep()
            await asyncio.sleep(0)
        assert server.port.unsent_bytes == 0


async def test_the_server_closes_even_if_the_client_does_not(connected):
    async with connected() as (server, client):
        await client.send(get(b"/large", b"Connection: close"))
        assert parse_response(await client.rest()).body == LARGE
        await until(lambda: not server.port.connections)


async def test_a_half_closed_client_gets_all_responses(connected):
    async with connected() as (server, client):
        server.port.budget.full = True  # the end arrives while the requests wait to be parsed
        await client.send(get(b"/large") * 3, ends=True)
        assert [each.body for each in parse_responses(await client.rest())] == [LARGE] * 3


async def test_a_half_closed_client_gets_a_late_response(connected):
    async with connected() as (server, client):
        await client.send(get(b"/late"), ends=True)
        probes = await client.read()
        server.connection.respond(404, b"", b"late")
        response = probes + await client.rest()
        assert response.startswith(b"HTTP/1.1 404 ")
        assert (parse_response(response).body, server.is_abandoned) == (b"late", False)


async def test_a_late_response_is_abandoned_once_its_client_has_closed(connected):
    async with connected() as (server, client):
        await client.send(get(b"/late"))
        client.sock.close()
        await until(lambda: server.is_abandoned)


async def test_a_rejected_client_that_keeps_sending_gets_its_response(connected):
    async with connected() as (_, client):
        await client.send(get(b"/a b") + LARGE)
        assert (await client.rest()).startswith(b"HTTP/1.1 400 ")


async def test_a_closing_http2_connection_leaves_the_loop_idle(connected):
    async with connected() as (server, client):
        await client.send(h2.PREFACE + bytes(frames.Frame(h2.SETTINGS)))
        await client.read()
        connection, budget = server.connection, server.port.budget
        # Unsent output delays `connection_lost`, and the frame has to wait for its turn.
        connection.transport.set_write_buffer_limits(2 * len(LARGE))
        connection.transport.write(LARGE)
        budget.spend(TURN_US + 1)
        connection.data_received(bytes(frames.window_update(0, 1)))
        connection.transport.close()
        assert budget.is_contended()
        for _ in range(10):
            await asyncio.sleep(0)
        assert not budget.is_contended()
