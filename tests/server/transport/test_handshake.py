"""The upgrade handshake between members, without sockets."""

import httptools
import pytest

from kvraft.server.transport.handshake import (
    STREAM_PATH,
    UPGRADE_RESPONSE,
    HandshakeError,
    HandshakeParser,
    Hello,
    hello_from_headers,
    upgrade_request,
)

HELLO = Hello(0xFFFF_0000_1234_5678, 0xA, 0xB)


class Request:
    """A request's URL and headers, as an HTTP parser reads it."""

    def __init__(self, data: bytes) -> None:
        self.url = b""
        self.headers: dict[bytes, bytes] = {}
        parser = httptools.HttpRequestParser(self)
        with pytest.raises(httptools.HttpParserUpgrade):
            parser.feed_data(data)

    def on_url(self, url: bytes) -> None:
        self.url += url

    def on_header(self, name: bytes, value: bytes) -> None:
        self.headers[name.lower()] = value


def test_hello_round_trips_through_the_upgrade_request() -> None:
    request = Request(upgrade_request(STREAM_PATH, "10.0.0.1:2380", HELLO))
    assert request.url == STREAM_PATH.encode()
    assert request.headers[b"host"] == b"10.0.0.1:2380"
    assert hello_from_headers(request.headers) == HELLO


@pytest.mark.parametrize("name", ["X-Etcd-Cluster-ID", "X-Server-From", "X-Raft-To"])
@pytest.mark.parametrize("value", [None, b"", b"xyz", b"1 2"])
def test_missing_or_invalid_id_header_yields_no_hello(name: str, value: bytes | None) -> None:
    headers = Request(upgrade_request(STREAM_PATH, "h:1", HELLO)).headers
    if value is None:
        del headers[name.lower().encode()]
    else:
        headers[name.lower().encode()] = value
    assert hello_from_headers(headers) is None


def test_upgrade_response_may_be_split_and_followed_by_data() -> None:
    reader = HandshakeParser()
    for offset in range(len(UPGRADE_RESPONSE) - 1):
        assert reader.feed(UPGRADE_RESPONSE[offset : offset + 1]) is None
    assert reader.feed(UPGRADE_RESPONSE[-1:] + b"rest") == b"rest"


def test_rejection_error_includes_the_response_body() -> None:
    body = b"request cluster ID mismatch"
    head = b"HTTP/1.1 412 Refused\r\nContent-Length: %d\r\n\r\n" % len(body)
    with pytest.raises(HandshakeError, match="412: request cluster ID mismatch"):
        HandshakeParser().feed(head + body)


@pytest.mark.parametrize(("status", "advises"), [(404, True), (400, True), (412, False)])
def test_a_lost_upgrade_is_reported_with_the_proxy_settings(status: int, advises: bool) -> None:
    with pytest.raises(HandshakeError) as caught:
        HandshakeParser().feed(b"HTTP/1.1 %d No\r\nContent-Length: 0\r\n\r\n" % status)
    assert ("proxy_set_header Upgrade $http_upgrade" in str(caught.value)) == advises


def test_rejection_may_arrive_in_pieces() -> None:
    reader = HandshakeParser()
    assert reader.feed(b"HTTP/1.1 410 Gone\r\nContent-Length: 4\r\n\r\nre") is None
    with pytest.raises(HandshakeError, match="410: reXY"):
        reader.feed(b"XY")


def test_long_rejection_reason_is_truncated() -> None:
    head = b"HTTP/1.1 500 Error\r\nContent-Length: 100000\r\n\r\n"
    with pytest.raises(HandshakeError) as caught:
        HandshakeParser().feed(head + b"x" * 100_000)
    assert len(str(caught.value)) < 2000


@pytest.mark.parametrize("data", [b"SSH-2.0-OpenSSH\r\n", b"\x15\x03\x01\x00\x02\x02\x28"])
def test_non_http_response_is_rejected(data: bytes) -> None:
    with pytest.raises(HandshakeError, match="invalid HTTP response"):
        HandshakeParser().feed(data)
