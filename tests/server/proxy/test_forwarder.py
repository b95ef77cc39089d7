"""How a proxy rewrites request and response headers."""

from kvraft.lib.http.message import encode_end_to_end_headers
from kvraft.server.proxy.forwarder import build_upstream_headers, is_forwarding_loop, remove_headers

type Fields = list[tuple[bytes, bytes]]

PROXY_NAME = b"kvraft-1"
ADDED = [b"X-Forwarded-For: 10.0.0.9", b"Via: 1.1 kvraft-1"]


def request_lines(fields, accepted_origin=b""):
    headers = build_upstream_headers(
        fields,
        client=b"10.0.0.9",
        proxy_name=PROXY_NAME,
        is_accepted=lambda origin, _: origin == accepted_origin,
    )
    assert headers.endswith(b"\r\n")
    return headers.split(b"\r\n")[:-1]


def response_lines(fields):
    return encode_end_to_end_headers(fields).split(b"\r\n")[:-1]


def test_end_to_end_headers_are_forwarded_unchanged():
    fields = [(b"Host", b"proxy:2379"), (b"accept", b"*/*"), (b"Authorization", b"Basic eDp5")]
    usual = [b"accept: */*", b"Authorization: Basic eDp5"]
    assert request_lines(fields) == [*usual, *ADDED]
    fields += [(b"X-A", b"1"), (b"X-A", b"a\xffb")]
    assert request_lines(fields) == [*usual, b"X-A: 1", b"X-A: a\xffb", *ADDED]


def test_hop_by_hop_headers_are_dropped():
    names = "connection keep-alive proxy-authenticate proxy-authorization proxy-connection te "
    names += "trailer trailers transfer-encoding upgrade Content-Length Expect Host"
    assert request_lines([(name.encode(), b"x") for name in names.split()]) == ADDED


def test_headers_named_by_connection_are_dropped():
    fields = [(b"Connection", b"close, X-Mine"), (b"x-mine", b"1"), (b"x-yours", b"2")]
    assert request_lines(fields) == [b"x-yours: 2", *ADDED]


def test_x_forwarded_for_and_via_are_appended_to():
    fields = [(b"X-Forwarded-For", b"1.1.1.1"), (b"x-forwarded-for", b"2.2.2.2, 3.3.3.3")]
    fields += [(b"via", b"1.0 other")]
    assert request_lines(fields) == [
        b"X-Forwarded-For: 1.1.1.1, 2.2.2.2, 3.3.3.3, 10.0.0.9",
        b"Via: 1.0 other, 1.1 kvraft-1",
    ]


def test_accepted_origin_is_not_forwarded():
    fields = [(b"Origin", b"http://x")]
    assert request_lines(fields) == [b"Origin: http://x", *ADDED]
    assert request_lines(fields, accepted_origin=b"http://x") == ADDED


def test_own_name_in_via_is_detected_as_a_loop():
    assert not is_forwarding_loop([(b"via", b"1.0 other, 1.1 kvraft-1 (comment)")], PROXY_NAME)
    assert is_forwarding_loop([(b"via", b"1.0 other, 1.1 kvraft-1")], PROXY_NAME)
    assert is_forwarding_loop([(b"Via", b"1.1 kvraft-1"), (b"Via", b"1.1 x")], PROXY_NAME)
    assert not is_forwarding_loop([(b"Via", b"1.1 kvraft-12"), (b"X", b"1.1 kvraft-1")], PROXY_NAME)
    assert not is_forwarding_loop([(b"Via", b",, ,")], PROXY_NAME)


def test_response_headers_are_sorted_by_name():
    fields = [(b"X-Etcd-Index", b"5"), (b"Date", b"now"), (b"vary", b"b"), (b"Vary", b"a")]
    assert response_lines(fields) == [b"Date: now", b"vary: b", b"Vary: a", b"X-Etcd-Index: 5"]


def test_hop_by_hop_response_headers_are_dropped():
    fields = [(b"X-Etcd-Index", b"5"), (b"Content-Length", b"3"), (b"Connection", b"close, Foo")]
    fields += [(b"Transfer-Encoding", b"chunked"), (b"Foo", b"1"), (b"Date", b"now")]
    assert response_lines(fields) == [b"Content-Length: 3", b"Date: now", b"X-Etcd-Index: 5"]


def test_responses_lose_headers_that_the_proxy_sets():
    headers = b"access-control-allow-origin: x\r\nDate: now\r\nVary: Accept\r\n"
    ours = b"Access-Control-Allow-Origin: y\r\nVary: Origin\r\n"
    assert remove_headers(headers, ours) == b"Date: now\r\n"
