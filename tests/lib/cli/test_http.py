"""Single HTTP requests: timeouts, connection reuse and transport errors."""

import asyncio
import socket
import time

import pytest

from kvraft.lib.cli import http
from kvraft.lib.cli.errors import DeadlineExceeded, HeaderTimeout, TransportError
from kvraft.lib.cli.http import Transport
from kvraft.lib.cli.url import Url, parse_url
from tests.support.kvraftctl import no_tls
from tests.support.scripted import Stub, head, http_response


@pytest.fixture
def transport():
    return Transport(no_tls)


def get(transport, url, **limits):
    return transport.exchange("GET", parse_url(url), **limits)


def transport_error(call):
    with pytest.raises(TransportError) as caught:
        call()
    return caught.value


def test_request_is_sent_and_response_is_parsed(transport):
    with Stub(lambda _: http_response(201, b"\xff", X_Etcd_Index="5")) as stub:
        reply = transport.exchange(
            "PUT",
            parse_url(f"{stub.url}/a%20b?x=1"),
            headers=[("Content-Type", "text/x")],
            body=b"\x00v",
        )
        transport.close()
    assert (reply.status, dict(reply.headers), reply.body) == (
        201,
        {"content-length": "1", "x-etcd-index": "5"},
        b"\xff",
    )
    (request,) = stub.seen
    assert (request.method, request.target, request.body) == ("PUT", "/a%20b?x=1", b"\x00v")
    assert request.headers["host"] == stub.host
    assert request.headers["content-type"] == "text/x"


def test_a_connection_that_the_server_closed_is_replaced(transport):
    with Stub(lambda _: http_response(200, Connection="close")) as stub:
        get(transport, stub.url)
        get(transport, stub.url)
    assert stub.connections == 2

    with Stub(lambda _: http_response(200)) as stub:
        get(transport, stub.url)
        # The server closes the connection; the client must detect that before it sends.
        for writer in [*stub.serving.values()]:  # a copy: the server thread modifies the dict
            writer.get_extra_info("socket").shutdown(socket.SHUT_RDWR)
        get(transport, stub.url)
        transport.close()
    assert stub.connections == 2


def test_oversized_response_is_rejected(transport, monkeypatch):
    monkeypatch.setattr(http, "MAX_RESPONSE_BYTES", 10)
    with Stub(lambda _: http_response(200, "x" * 11)) as stub:
        assert transport_error(lambda: get(transport, stub.url)).text == "the response is too large"


def test_invalid_host_scheme_or_port_is_reported(transport):
    assert (
        transport_error(lambda: get(transport, "http:///x")).text == "http: no Host in request URL"
    )
    assert transport_error(lambda: get(transport, "")).text == 'unsupported protocol scheme ""'
    assert (
        transport_error(lambda: get(transport, "ftp://h")).text
        == 'unsupported protocol scheme "ftp"'
    )
    error = transport_error(lambda: get(transport, "http://127.0.0.1:99999"))
    assert error.text == "dial tcp: address 99999: invalid port"


def test_dns_lookup_time_does_not_count_toward_timeouts(transport, monkeypatch):
    """The first name server is dead: each lookup is slow, and the result is cached."""
    lookups = []
    passed_s = 0.0
    real_s = time.monotonic
    monkeypatch.setattr(time, "monotonic", lambda: real_s() + passed_s)

    def slow(host, port, _limit_s):
        nonlocal passed_s
        lookups.append(host)
        passed_s += 500
        return socket.getaddrinfo("127.0.0.1", port, type=socket.SOCK_STREAM)

    monkeypatch.setattr("kvraft.lib.net.lookup.look_up", slow)
    with Stub(lambda _: http_response(200, "here")) as stub:
        url = f"http://slow.invalid:{stub.host.rpartition(':')[2]}"
        deadline = time.monotonic() + 100
        for _ in range(2):
            assert get(transport, url, header_timeout_s=60, deadline=deadline).body == b"here"
            transport.close()
    assert transport.now_s() < deadline
    assert transport.clone().now_s() < deadline
    assert lookups == ["slow.invalid"]


@pytest.mark.parametrize(
    ("host", "sent"),
    [
        ("[fe80::1%eth0]:2379", "[fe80::1]:2379"),
        ("[fe80::1%eth0]", "[fe80::1]"),
        ("[::1]:2379", "[::1]:2379"),
        ("m0.:2379", "m0.:2379"),
    ],
)
def test_host_header_omits_ipv6_zone(host, sent):
    head = http._request_bytes("GET", Url("http", host), (), None)
    assert f"\r\nHost: {sent}\r\n".encode() in head


def test_late_response_headers_raise_header_timeout(transport):
    with Stub(lambda _: b"") as stub, pytest.raises(HeaderTimeout):
        get(transport, stub.url, header_timeout_s=0.05, deadline=time.monotonic() + 60)


def test_request_past_its_deadline_raises_deadline_exceeded(transport):
    with Stub(lambda _: b"") as stub, pytest.raises(DeadlineExceeded):
        get(transport, stub.url, header_timeout_s=60, deadline=time.monotonic() + 0.05)
    with pytest.raises(DeadlineExceeded):
        get(transport, stub.url, deadline=time.monotonic() - 1)


def test_header_timeout_does_not_apply_to_the_body(transport):
    async def dribble(_, writer):
        writer.write(head(200, 1))
        await asyncio.sleep(0.2)
        writer.write(b"x")

    with Stub(lambda _: None) as stub:
        stub.act = dribble
        assert get(transport, stub.url, header_timeout_s=0.15).body == b"x"
        transport.close()


def test_url_credentials_are_sent_as_basic_auth(transport):
    with Stub(lambda _: http_response(200)) as stub:
        get(transport, stub.url.replace("//", "//al:pw@"))
        transport.close()
    assert stub.seen[0].headers["authorization"] == "Basic YWw6cHc="


def test_only_a_read_is_repeated_when_an_idle_connection_closes(transport):
    with Stub(lambda _: None if len(stub.seen) % 2 == 0 else http_response(200)) as stub:
        assert [get(transport, stub.url).status for _ in range(2)] == [200, 200]
        transport_error(lambda: transport.exchange("PUT", parse_url(stub.url)))
    assert [seen.method for seen in stub.seen] == ["GET", "GET", "GET", "PUT"]


def test_cached_addresses_survive_dns_outage_but_not_name_removal(transport, monkeypatch):
    def resolve(host, port, flags=0, **how):
        if flags or errors:
            raise socket.gaierror(socket.EAI_NONAME if flags else errors.pop(), "failed")
        return system("127.0.0.1", port, **how)

    system, errors = socket.getaddrinfo, []
    with Stub(lambda _: http_response(200, Connection="close")) as stub:
        monkeypatch.setattr(socket, "getaddrinfo", resolve)
        monkeypatch.setattr(http, "DNS_FRESH_S", 0)
        url = f"http://store.invalid:{stub.port}"
        assert get(transport, url).status == 200
        errors.append(socket.EAI_AGAIN)
        assert get(transport, url).status == 200
        errors.append(socket.EAI_NONAME)
        assert "no such host" in transport_error(lambda: get(transport, url)).text
