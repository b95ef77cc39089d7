"""Requests over a plain socket: how answers end, and what may go wrong on the way."""

import errno
import socket
import threading
from contextlib import closing

import pytest

from kvraft.lib.http import blocking
from kvraft.lib.http.blocking import Connection
from kvraft.lib.http.message import ConnectError, ConnectionLost, ReadTimeout
from tests.server.transport.authority import Authority
from tests.support.scripted import Stub, answer, sends

LIMIT_S = 60  # longer than any test takes


def body_of(connection):
    with closing(connection):
        return b"".join(iter(lambda: connection.read(LIMIT_S), b""))


def get(server):
    return body_of(blocking.get(server, "/", LIMIT_S))


def failing(call, kind):
    with pytest.raises(kind) as caught:
        call()
    return str(caught.value)


def test_a_request_and_its_answer():
    with Stub(lambda _: answer(404, "none", X="5")) as stub:
        connection = blocking.get(stub.url, "/a?b=c", LIMIT_S, [("A", "b")])
        assert connection.response.status == 404
        assert (b"X", b"5") in connection.response.fields
        assert body_of(connection) == b"none"
    (asked,) = stub.seen
    assert str(asked) == "GET /a?b=c"
    assert (asked.headers["host"], asked.headers["a"]) == (stub.host, "b")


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
def test_ways_to_end_an_answer(sent, body):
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
def test_broken_answers(sent, text):
    with Stub(lambda _: sent) as stub:
        assert failing(lambda: get(stub.url), ConnectionLost) == text


def test_a_connection_takes_one_request_after_another():
    with Stub(lambda seen: answer(200, seen.target)) as stub:
        host, port = stub.host.split(":")
        sock = blocking.connect(blocking.addresses_of(host, int(port)), LIMIT_S)
        with closing(Connection(sock)) as connection:
            for target in ("/a", "/b"):
                assert not connection.is_stale()
                connection.send(f"GET {target} HTTP/1.1\r\n\r\n".encode(), LIMIT_S)
                assert connection.read(LIMIT_S) == target.encode()
                assert connection.read(LIMIT_S) == b""
                assert connection.response.keep_alive
    assert stub.connections == 1


def test_a_refusal_before_everything_is_sent_is_heard():
    ours, theirs = socket.socketpair()

    def refuse():
        with theirs:
            theirs.recv(1)
            theirs.sendall(answer(413, "too much", Connection="close"))
            theirs.shutdown(socket.SHUT_RD)  # what still comes fails

    thread = threading.Thread(target=refuse)
    thread.start()
    connection = Connection(ours)
    try:
        connection.send(b"x" * (8 << 20), LIMIT_S)
        assert body_of(connection) == b"too much"
    finally:
        thread.join()


def test_a_silent_server_is_left():
    with Stub(lambda _: b"") as stub:
        assert failing(lambda: blocking.get(stub.url, "/", 0.05), ReadTimeout) == "i/o timeout"
        stub.act = sends(b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n")
        with closing(blocking.get(stub.url, "/", LIMIT_S)) as connection:
            failing(lambda: connection.read(0.05), ReadTimeout)


def test_certificates_are_judged(tmp_path):
    authority = Authority(tmp_path)
    with Stub(lambda _: answer(200, "safe"), authority.server_context()) as stub:
        known = blocking.get(stub.url, "/", LIMIT_S, context=authority.context())
        assert body_of(known) == b"safe"
        refused = failing(lambda: get(stub.url), ConnectError)
    assert refused == "x509: certificate signed by unknown authority"


# --- ways to a server -----------------------------------------------------------------------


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
def test_a_name_that_leads_nowhere(error, text, monkeypatch):
    def fail(*_):
        raise error

    monkeypatch.setattr("kvraft.lib.net.lookup.look_up", fail)
    assert failing(lambda: get("http://h.invalid"), ConnectError) == text


class Failing(socket.socket):
    """A socket whose calls fail as a system's do."""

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
def test_reasons_for_a_failed_connection(number, words, monkeypatch):
    error = OSError(number, "x") if number else TimeoutError("timed out")
    monkeypatch.setattr(Failing, "failure", error)
    monkeypatch.setattr(socket, "socket", Failing)
    text = failing(lambda: get("http://127.0.0.1:9"), ConnectError)
    assert text == f"dial tcp 127.0.0.1:9: {words}"


@pytest.mark.parametrize(
    ("number", "words"),
    [(errno.ETIMEDOUT, "connection timed out"), (errno.ECONNRESET, "connection reset by peer")],
)
def test_a_connection_that_is_lost_while_waiting(number, words, monkeypatch):
    monkeypatch.setattr(Failing, "failure", OSError(number, "x"))
    with closing(Connection(Failing())) as connection:
        text = failing(lambda: connection.send(b"x", LIMIT_S), ConnectionLost)
    assert text == f"read tcp ?: read: {words}"
