"""Listeners with and without TLS, on both event loops: accepting, rejecting and limits.

`test_listener_floods.py` tests crowds and floods, in virtual time.
"""

import asyncio
import contextlib
import errno
import os
import select
import socket
import ssl

import pytest

from kvraft.server.http import listener as listener_module
from kvraft.server.http.listener import TlsListener, close_after_pending_accepts, listen
from kvraft.server.transport.tls import Tls
from tests.server.transport.authority import Authority
from tests.support.loops import each_loop, until
from tests.support.sockets import sockets_at

pytestmark = [each_loop, pytest.mark.timeout(30)]


@pytest.fixture
def authority(tmp_path):
    return Authority(tmp_path)


class Echo(asyncio.Protocol):
    """Sends back what it gets; the sockets of all connections are kept."""

    def __init__(self, made):
        self.made = made

    def connection_made(self, transport):
        self.transport = transport
        self.made.append(transport)

    def data_received(self, data):
        self.transport.write(data)


class Port:
    """An open port."""

    def __init__(self, listener, made):
        self.listener = listener
        self.made = made
        self.connections = []
        self.number = listener.sockets[0].getsockname()[1]

    async def connect(self, context):
        return await self._call(ssl=context, server_hostname="localhost")

    async def connect_raw(self, data=b""):
        """A connection without TLS that has sent this and waits."""
        connection = await self._call()
        connection.writer.write(data)
        return connection

    async def _call(self, **how):
        connection = Connection(*await asyncio.open_connection("127.0.0.1", self.number, **how))
        self.connections.append(connection)
        return connection


class Connection:
    """The client's end of a connection."""

    def __init__(self, reader, writer):
        self.reader = reader
        self.writer = writer

    async def echoed(self, text=b"hello"):
        self.writer.write(text)
        return await self.reader.readexactly(len(text))

    async def rest(self):
        try:
            return await self.reader.read()
        except ConnectionError:
            return b""

    async def close(self):
        self.writer.transport.abort()
        with contextlib.suppress(OSError):
            await self.writer.wait_closed()


@contextlib.asynccontextmanager
async def port(context):
    made = []
    loop = asyncio.get_running_loop()
    bound = await sockets_at("http://127.0.0.1:0")
    opened = Port(await listen(loop, lambda: Echo(made), bound, context), made)
    try:
        yield opened
    finally:
        for connection in opened.connections:
            await connection.close()
        opened.listener.close()
        for transport in made:
            transport.abort()
        await asyncio.sleep(0.01)


def tls(authority, *, auth=False):
    return Tls.load(authority.issue("server", auth=auth), peer=False).listener("https://x:1")


def hello(authority):
    """The first message of a client."""
    outgoing = ssl.MemoryBIO()
    client = authority.context().wrap_bio(ssl.MemoryBIO(), outgoing, server_hostname="localhost")
    with contextlib.suppress(ssl.SSLWantReadError):
        client.do_handshake()
    return outgoing.read()


class SlowClient:
    """A valid client that sends each message of its handshake only when the test says so."""

    def __init__(self, connection, context):
        self.connection = connection
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_hostname="localhost")

    def send_hello(self):
        with contextlib.suppress(ssl.SSLWantReadError):
            self._tls.do_handshake()
        self.send()

    def send(self):
        self.connection.writer.write(self._outgoing.read())

    async def _complete(self, step):
        while True:
            try:
                return step()
            except ssl.SSLWantReadError:
                data = await self.connection.reader.read(1 << 16)
                assert data, "the server has closed the connection"
                self._incoming.write(data)

    async def prepare_reply(self):
        await self._complete(self._tls.do_handshake)

    async def echoed(self):
        await self.prepare_reply()
        self._tls.write(b"hello")
        self.send()
        return await self._complete(self._tls.read)


async def slow_clients(open_port, context, count):
    return [SlowClient(await open_port.connect_raw(), context) for _ in range(count)]


@pytest.fixture
def small(monkeypatch):
    """A listener for 8 connections and 2 handshakes, without timeouts; every client is slow."""
    for name, value in (
        ("accept_slack", lambda: 16),
        ("TLS_HANDSHAKES", 2),
        ("TLS_OVERTAKE_FACTOR", 1),
        ("TLS_SLOW_S", 0),
        ("TLS_TIMEOUT_S", 3600),
    ):
        monkeypatch.setattr(listener_module, name, value)


async def test_listener_serves_with_and_without_tls(authority):
    source = tls(authority)
    for context in (source, source(), None):
        async with port(context) as open_port:
            if context is None:
                connection = await open_port.connect_raw()
            else:
                connection = await open_port.connect(authority.context())
            assert await connection.echoed() == b"hello"
            accepted = open_port.made[0].get_extra_info("socket")
            assert accepted.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE) == 1
            assert (open_port.made[0].get_extra_info("ssl_object") is None) == (context is None)


@pytest.mark.ci
async def test_large_messages_pass_through_the_buffers_of_openssl_in_slices(authority):
    """These buffers never shrink, so an idle connection would keep its largest message."""
    sizes, context = [], tls(authority)()

    class Measured(context.sslobject_class):
        def read(self, size):
            sizes.append(self.incoming.pending)
            return super().read(size)

        def write(self, data):
            sizes.append(self.outgoing.pending + len(data))
            return super().write(data)

    context.sslobject_class = Measured
    async with port(context) as open_port:
        connection, message = await open_port.connect(authority.context()), os.urandom(1 << 20)
        assert await connection.echoed(message) == message
    assert max(sizes) <= 32 << 10


async def test_a_resumed_port_takes_the_waiting_connections(authority):
    context = authority.context()
    async with port(tls(authority)) as open_port:
        connection = await open_port.connect(context)
        assert await connection.echoed() == b"hello"
        for _ in range(2):
            open_port.listener.pause()
            waiting = asyncio.ensure_future(open_port.connect(context))
            assert not (await asyncio.wait((waiting,), timeout=0.05))[0]
            assert await connection.echoed() == b"hello"  # accepted connections are still served
            await open_port.listener.resume()
            late = await waiting
            assert await late.echoed() == b"hello"


async def test_a_paused_plain_port_keeps_its_backlog_until_it_closes():
    async with port(None) as open_port:
        open_port.listener.pause()
        open_port.listener.pause()
        waiting = await open_port.connect_raw()
        for _ in range(10):
            await asyncio.sleep(0)
        assert open_port.made == []
        await open_port.listener.resume()
        assert await waiting.echoed() == b"hello"
        open_port.listener.pause()
        held = open_port.listener.sockets
        open_port.listener.close()
        assert [sock.fileno() for sock in held] == [-1]
        assert open_port.listener.sockets == ()


@pytest.mark.parametrize(("slack", "per_turn"), [(0, 1), (80, 10)])
async def test_the_backlog_is_long_but_plain_accepts_fit_the_descriptors(
    monkeypatch, slack, per_turn
):
    backlogs = []

    class Recorded(socket.socket):
        def listen(self, backlog):
            backlogs.append(backlog)
            super().listen(backlog)

    async def create_server(_loop, _factory, sock, backlog):
        sock.listen(backlog)  # asyncio also accepts this many connections per iteration.
        return sock

    monkeypatch.setattr(listener_module, "accept_slack", lambda: slack)
    monkeypatch.setattr(listener_module, "listen_backlog", lambda: 100)
    monkeypatch.setattr(listener_module.loops, "create_server", create_server)
    for context in (None, lambda: None):
        sock = Recorded()
        sock.bind(("127.0.0.1", 0))
        (await listen(asyncio.get_running_loop(), asyncio.Protocol, [sock], context)).close()
    assert backlogs == [100, per_turn, 100, listener_module.TLS_BACKLOG]


async def test_no_connection_leaks_while_the_listener_closes():
    for iterations in range(5):  # between the connect and the close
        async with port(None) as open_port:
            with socket.create_connection(("127.0.0.1", open_port.number)) as connection:
                for _ in range(iterations):
                    await asyncio.sleep(0)
                await close_after_pending_accepts([open_port.listener])
                for transport in open_port.made:
                    transport.abort()
                await asyncio.sleep(0.01)
                connection.settimeout(5)
                with contextlib.suppress(ConnectionResetError):
                    assert connection.recv(1) == b""


@pytest.mark.ci
async def test_many_concurrent_handshakes_succeed(authority):
    async with port(tls(authority)) as open_port:
        context = authority.context()
        connections = await asyncio.gather(*(open_port.connect(context) for _ in range(60)))
        responses = await asyncio.gather(*(connection.echoed() for connection in connections))
        assert responses == [b"hello"] * 60


async def test_plain_http_on_a_tls_port_returns_400(authority):
    async with port(tls(authority)) as open_port:
        for request in (b"GET / HTTP/1.1\r\n\r\n", b"DELETE", b"PUT /x", b"x" * 100_000):
            connection = await open_port.connect_raw(request)
            assert await connection.rest() == (
                b"HTTP/1.0 400 Bad Request\r\n\r\nClient sent an HTTP request to an HTTPS server.\n"
            )
            await connection.close()
        await until(lambda: not open_port.listener._waiting)
        assert open_port.made == []


async def test_fragmented_client_hello_is_accepted_without_spinning(authority, monkeypatch):
    peeks = []
    peek = TlsListener._peek

    def counted(listener, arrival):
        peeks.append(arrival)
        peek(listener, arrival)

    monkeypatch.setattr(TlsListener, "_peek", counted)
    async with port(tls(authority)) as open_port:
        data = hello(authority)
        connection = await open_port.connect_raw(data[:3])
        for begin, end in ((3, 100), (100, len(data) - 1), (len(data) - 1, len(data))):
            await asyncio.sleep(0.03)
            connection.writer.write(data[begin:end])
        response = await connection.reader.readexactly(5)
        assert response[:1] == b"\x16", "the server's hello"
        assert len(peeks) < 20, "peeked bytes must not wake the loop again"


@pytest.mark.ci
async def test_missing_client_hello_times_out(authority, monkeypatch, caplog):
    monkeypatch.setattr(listener_module, "TLS_TIMEOUT_S", 0.05)
    async with port(tls(authority)) as open_port:
        idle = await open_port.connect_raw()
        begun = await open_port.connect_raw(b"\x16\x03\x01\x02\x00\x01")
        assert await idle.rest() == b""
        assert await begun.rest() == b""
        assert not open_port.listener._waiting
    assert "timed out waiting for the TLS ClientHello" in caplog.text


async def test_clients_that_hang_up_early_are_not_logged(authority, caplog):
    async with port(tls(authority)) as open_port:
        for _ in range(3):
            connection = await open_port.connect_raw()
            await until(lambda: open_port.listener._waiting)
            await connection.close()
            await until(lambda: not open_port.listener._waiting)
    logged = [record for record in caplog.records if record.name == "kvraft.tls"]
    assert logged == [], "TCP health checks do this"


@pytest.mark.ci
@pytest.mark.usefixtures("small")
@pytest.mark.parametrize("auth", [False, True])
async def test_slow_clients_beyond_all_limits_wait_and_are_served(authority, auth, caplog):
    async with port(tls(authority, auth=auth)) as open_port:
        listener = open_port.listener
        clients = await slow_clients(open_port, authority.context(authority.issue("ok")), 20)
        await until(lambda: len(listener._waiting) == 8)
        for client in clients:
            client.send_hello()
        await until(lambda: len(listener._ready) == 6)
        assert (len(listener._handshakes), listener._pending_count()) == (2, 8)
        assert await asyncio.gather(*(client.echoed() for client in clients)) == [b"hello"] * 20
    assert "rejected" not in caplog.text


async def test_rejected_client_receives_a_tls_alert_and_is_logged(
    authority, tmp_path, caplog, monkeypatch
):
    monkeypatch.setattr(listener_module, "TLS_SLOW_S", 3600)
    monkeypatch.setattr(
        listener_module, "HANDSHAKE_LOG_S", 3600
    )  # one line for the others, at the end
    other_ca = Authority(tmp_path, "stranger")

    async def rejected(open_port, context):
        try:
            await (await open_port.connect(context)).echoed()
        except ssl.SSLError as error:
            return error.reason or ""
        except (OSError, asyncio.IncompleteReadError) as error:
            return repr(error)
        return "served"

    async with port(tls(authority, auth=True)) as open_port:
        nothing, wrong = authority.context(), authority.context(other_ca.issue("wrong"))
        assert "CERTIFICATE_REQUIRED" in await rejected(open_port, nothing)
        assert "UNKNOWN_CA" in await rejected(open_port, wrong)
        nothing.maximum_version = ssl.TLSVersion.TLSv1_2
        assert "HANDSHAKE_FAILURE" in await rejected(open_port, nothing)
        assert "VERIFY_FAILED" in await rejected(open_port, other_ca.context())
        assert await rejected(open_port, authority.context(authority.issue("ok"))) == "served"
    lines = [record.getMessage() for record in caplog.records if record.name == "kvraft.tls"]
    assert lines[0].startswith("rejected connection from 127.0.0.1:")
    assert lines[0].endswith("peer did not return a certificate")
    assert lines[1].startswith("rejected 3 more connections, the last from 127.0.0.1:")
    assert lines[1].endswith("it may not trust our certificate"), "not that it was slow"
    assert len(lines) == 2


@pytest.mark.ci
@pytest.mark.usefixtures("small")
async def test_slow_handshakes_are_evicted_during_a_flood(authority):
    async with port(tls(authority)) as open_port:
        listener, data = open_port.listener, hello(authority)
        stuck = [await open_port.connect_raw(data) for _ in range(6)]
        await until(lambda: len(listener._ready) == 4)
        await stuck[0].close()  # slow, and failed
        connection = await open_port.connect(authority.context())
        assert await connection.echoed() == b"hello"
        await stuck[1].rest()


@pytest.mark.ci
async def test_simultaneous_replies_are_spread_over_iterations(authority, monkeypatch):
    monkeypatch.setattr(listener_module, "TLS_REPLIES_PER_TURN", 2)
    async with port(tls(authority)) as open_port:
        clients = await slow_clients(open_port, authority.context(), 7)
        for client in clients:
            client.send_hello()
            await client.prepare_reply()
        for client in clients:
            client.send()
        while (count := len(open_port.made)) < len(clients):
            await asyncio.sleep(0)
            assert len(open_port.made) <= count + 2


async def test_a_handshake_has_a_deadline(authority, monkeypatch):
    monkeypatch.setattr(listener_module, "TLS_TIMEOUT_S", 0.05)
    async with port(tls(authority)) as open_port:
        stuck = await open_port.connect_raw(hello(authority))
        await stuck.rest()
        await until(lambda: not open_port.listener._handshakes)


@pytest.mark.parametrize("has_begun", [False, True])
@pytest.mark.linux
async def test_client_handshake_timeout_is_not_logged_as_a_certificate_problem(
    has_begun, authority, caplog, monkeypatch
):
    monkeypatch.setattr(listener_module, "TLS_SLOW_S", 0 if has_begun else 60)
    async with port(tls(authority)) as open_port:
        with socket.create_connection(("127.0.0.1", open_port.number)) as client:
            client.sendall(hello(authority))
            if has_begun:
                await until(lambda: select.select([client], [], [], 0)[0])
            client.shutdown(socket.SHUT_WR)
            await until(lambda: "rejected connection" in caplog.text)
    assert "it has probably timed out" in caplog.text


async def test_new_connections_use_the_current_tls_context(tmp_path):
    one, two = Authority(tmp_path, "one"), Authority(tmp_path, "two")
    contexts = [tls(one)(), tls(two)()]
    async with port(lambda: contexts[0]) as open_port:
        first = await open_port.connect(one.context())
        contexts.pop(0)
        second = await open_port.connect(two.context())
        assert await first.echoed() == await second.echoed() == b"hello"


async def test_accept_is_retried_when_descriptors_run_out(authority, monkeypatch, caplog):
    monkeypatch.setattr(listener_module, "ACCEPT_RETRY_S", 0.05)
    accept = socket.socket.accept
    attempts = []

    def failing(sock):
        attempts.append(1)
        if len(attempts) < 4:
            raise OSError(errno.EMFILE, "Too many open files")
        return accept(sock)

    async with port(tls(authority)) as open_port:
        monkeypatch.setattr(socket.socket, "accept", failing)
        connection = await open_port.connect(authority.context())
        assert await connection.echoed() == b"hello"
        assert len(attempts) < 8, "no spinning"
    assert "temporarily unable to accept connections: Too many open files" in caplog.text


async def test_a_failed_accept_does_not_delay_the_next_connection(authority, monkeypatch, caplog):
    monkeypatch.setattr(listener_module, "ACCEPT_RETRY_S", 3600)
    errors = [errno.ECONNABORTED, errno.EPROTO, errno.ENETDOWN, errno.EHOSTUNREACH, errno.EPERM]
    accept = socket.socket.accept

    def failing(sock):
        if errors:
            number = errors.pop()
            raise OSError(number, os.strerror(number))
        return accept(sock)

    async with port(tls(authority)) as open_port:
        monkeypatch.setattr(socket.socket, "accept", failing)
        connection = await open_port.connect(authority.context())
        assert await connection.echoed() == b"hello"
    assert errors == []
    assert "unable to accept" not in caplog.text


async def test_closing_ends_unfinished_handshakes(authority, monkeypatch):
    monkeypatch.setattr(listener_module, "TLS_HANDSHAKES", 1)
    monkeypatch.setattr(listener_module, "TLS_OVERTAKE_FACTOR", 1)
    async with port(tls(authority)) as open_port:
        served = await open_port.connect(authority.context())
        data = hello(authority)
        idle = await open_port.connect_raw()
        handshaking = await open_port.connect_raw(data)
        queued = await open_port.connect_raw(data)
        await until(lambda: open_port.listener._ready)
        open_port.listener.close()
        open_port.listener.close()
        for other in (idle, handshaking, queued):
            await other.rest()
        assert await served.echoed() == b"hello", "established connections stay open"
        with pytest.raises(ConnectionRefusedError):
            await open_port.connect_raw()


async def test_listen_reports_an_address_taken_after_bind(authority):
    loop = asyncio.get_running_loop()
    first = await sockets_at("http://127.0.0.1:0")
    number = first[0].getsockname()[1]
    # binding succeeds until one of them listens
    second = await sockets_at(f"http://127.0.0.1:{number}")
    listener = await listen(loop, asyncio.Protocol, first, None)
    for context in (None, tls(authority)):
        with pytest.raises(OSError, match=f"127.0.0.1:{number}: bind: address already in use"):
            await listen(loop, asyncio.Protocol, second, context)
    listener.close()
    second[0].close()
