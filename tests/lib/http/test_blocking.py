"""The blocking HTTP client: response framing and transport errors."""

import errno
import socket
import threading
from contextlib import closing

import pytest

from kvraft.lib.http import blocking
from kvraft.lib.http.blocking import Connection
from kvraft.lib.http.message import ConnectError, ConnectionLost, ReadTimeout
from tests.server.transport.authority import Authority
from tests.support.scripted import Stub, http_response, sends

READ_TIMEOUT_S = 60  # longer than any test takes


def body_of(connection):
    with closing(connection):
        return b"".join(iter(lambda: connection.read(READ_TIMEOUT_S), b""))


def get(server):
    return body_of(blocking.get(server, "/", READ_TIMEOUT_S))


def error_message(call, kind):
    with pytest.raises(kind) as caught:
        call()
    return str(caught.value)


def test_request_is_sent_and_response_is_parsed():
    with Stub(lambda _: http_response(404, "none", X="5")) as stub:
        connection = blocking.get(stub.url, "/a?b=c", READ_TIMEOUT_S, [("A", "b")])
        assert connection.response.status == 404
        assert (b"X", b"5") in connection.response.fields
        assert body_of(connection) == b"none"
    (request,) = stub.seen
    assert str(request) == "GET /a?b=c"
    assert (request.headers["host"], request.headers["a"]) == (stub.host, "b")


@pytest.mark.parametrize(
    ("sent", "body"),
    [
        (
            b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nab\r\n1\r\nc\r\n0\r\n\r\n",
            b"abc",
        ),
        (b"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\nto the end", b"to the end"),
        (b"HTTP/1.0 200 OK\r\nX: HTTP/1.1\r\nConnection: close\r\n\r\nold", b"old"),
        (b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\nx", b"x"),
        (b"HTTP/1.1 204 No Content\r\n\r\n", b""),
        (b"HTTP/1.1 200 OK\r\nContent-Length: 1\r\nConnection: close\r\n\r\nxsurplus", b"x"),
    ],
)
def test_body_is_read_with_each_kind_of_framing(sent, body):
    with Stub(lambda _: sent) as stub:
        assert get(stub.url) == body


@pytest.mark.parametrize(
    ("sent", "text"),
    [
        (None, "EOF"),
        (b"HTTP/1.1 200 OK\r\nConnection: close\r\n", "unexpected EOF"),
        (b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\nConnection: close\r\n\r\nab", "unexpected EOF"),
        (
            b'a "b"\r\n\r\n',
            'net/http: HTTP/1.x transport connection broken: malformed HTTP response "a \\"b\\""',
        ),
    ],
)
def test_truncated_or_malformed_response_raises_connection_lost(sent, text):
    with Stub(lambda _: sent) as stub:
        assert error_message(lambda: get(stub.url), ConnectionLost) == text


def test_connection_is_reused_for_sequential_requests():
    with Stub(lambda seen: http_response(200, seen.target)) as stub:
        host, port = stub.host.split(":")
        sock = blocking.connect(blocking.addresses_of(host, int(port)), READ_TIMEOUT_S)
        with closing(Connection(sock)) as connection:
            for target in ("/a", "/b"):
                assert not connection.is_stale()
                connection.send(f"GET {target} HTTP/1.1\r\n\r\n".encode(), READ_TIMEOUT_S)
                assert connection.read(READ_TIMEOUT_S) == target.encode()
                assert connection.read(READ_TIMEOUT_S) == b""
                assert connection.response.keep_alive
    assert stub.connections == 1


def test_early_error_response_is_read_while_still_sending():
    ours, theirs = socket.socketpair()

    def reject():
        with theirs:
            theirs.recv(1)
            theirs.sendall(http_response(413, "too much", Connection="close"))
            theirs.shutdown(socket.SHUT_RD)  # further sends fail

    thread = threading.Thread(target=reject)
    thread.start()
    connection = Connection(ours)
    try:
        connection.send(b"x" * (8 << 20), READ_TIMEOUT_S)
        assert body_of(connection) == b"too much"
    finally:
        thread.join()


def test_unresponsive_server_raises_read_timeout():
    with Stub(lambda _: b"") as stub:
        assert (
            error_message(lambda: blocking.get(stub.url, "/", 0.05), ReadTimeout) == "i/o timeout"
        )
        stub.act = sends(b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n")
        with closing(blocking.get(stub.url, "/", READ_TIMEOUT_S)) as connection:
            error_message(lambda: connection.read(0.05), ReadTimeout)


def test_server_certificate_is_verified(tmp_path):
    authority = Authority(tmp_path)
    with Stub(lambda _: http_response(200, "safe"), authority.server_context()) as stub:
        known = blocking.get(stub.url, "/", READ_TIMEOUT_S, context=authority.context())
        assert body_of(known) == b"safe"
        message = error_message(lambda: get(stub.url), ConnectError)
    assert message == "x509: certificate signed by unknown authority"


# --- connecting -----------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("error", "text"),
    [
        (
            LookupError("lookup h.invalid on 1.2.3.4:53: no such host"),
            "dial tcp: lookup h.invalid on 1.2.3.4:53: no such host",
        ),
        (TimeoutError(), "dial tcp: lookup h.invalid: i/o timeout"),
    ],
)
def test_failed_lookup_raises_connect_error(error, text, monkeypatch):
    def fail(*_):
        raise error

    monkeypatch.setattr("kvraft.lib.net.lookup.look_up", fail)
    assert error_message(lambda: get("http://h.invalid"), ConnectError) == text


class Failing(socket.socket):
    """A socket whose calls raise OS errors."""

    failure = OSError()

    def connect(self, address):
        raise self.failure

    def recv(self, *_):
        raise self.failure

    def sendall(self, *_):
        pass


@pytest.mark.parametrize(
    ("number", "words"),
    [
        (errno.ECONNREFUSED, "connect: connection refused"),
        (errno.ETIMEDOUT, "connect: connection timed out"),
        (errno.EHOSTUNREACH, "connect: no route to host"),
        (errno.ENETUNREACH, "connect: network is unreachable"),
        (None, "i/o timeout"),
    ],
)
def test_connect_error_names_the_cause(number, words, monkeypatch):
    error = OSError(number, "x") if number else TimeoutError("timed out")
    monkeypatch.setattr(Failing, "failure", error)
    monkeypatch.setattr(socket, "socket", Failing)
    text = error_message(lambda: get("http://127.0.0.1:9"), ConnectError)
    assert text == f"dial tcp 127.0.0.1:9: {words}"


@pytest.mark.parametrize(
    ("number", "words"),
    [(errno.ETIMEDOUT, "connection timed out"), (errno.ECONNRESET, "connection reset by peer")],
)
def test_connection_lost_while_reading_names_the_cause(number, words, monkeypatch):
    monkeypatch.setattr(Failing, "failure", OSError(number, "x"))
    with closing(Connection(Failing())) as connection:
        text = error_message(lambda: connection.send(b"x", READ_TIMEOUT_S), ConnectionLost)
    assert text == f"read tcp ?: read: {words}"
