"""Changes of headers on their way through a proxy."""

from kvraft.lib.http.message import encode_end_to_end_headers
from kvraft.server.proxy.forwarder import build_upstream_headers, is_forwarding_loop, remove_headers

Fields = list[tuple[bytes, bytes]]

MARK = b"kvraft-1"
LAST = [b"X-Forwarded-For: 10.0.0.9", b"Via: 1.1 kvraft-1"]


def up(fields, judged=b""):
    headers = build_upstream_headers(
        fields, client=b"10.0.0.9", proxy_name=MARK, is_accepted=lambda origin, _: origin == judged
    )
    assert headers.endswith(b"\r\n")
    return headers.split(b"\r\n")[:-1]


def down(fields):
    return encode_end_to_end_headers(fields).split(b"\r\n")[:-1]


def test_end_to_end_headers_go_along_as_they_are():
    fields = [(b"Host", b"proxy:2379"), (b"accept", b"*/*"), (b"Authorization", b"Basic eDp5")]
    usual = [b"accept: */*", b"Authorization: Basic eDp5"]
    assert up(fields) == [*usual, *LAST]
    fields += [(b"X-A", b"1"), (b"X-A", b"a\xffb")]
    assert up(fields) == [*usual, b"X-A: 1", b"X-A: a\xffb", *LAST]


def test_hop_by_hop_headers_stay_behind():
    names = "connection keep-alive proxy-authenticate proxy-authorization proxy-connection te "
    names += "trailer trailers transfer-encoding upgrade Content-Length Expect Host"
    assert up([(name.encode(), b"x") for name in names.split()]) == LAST


def test_headers_named_by_connection_are_dropped():
    fields = [(b"Connection", b"close, X-Mine"), (b"x-mine", b"1"), (b"x-yours", b"2")]
    assert up(fields) == [b"x-yours: 2", *LAST]


def test_the_client_is_appended_to_those_it_stands_for():
    fields = [(b"X-Forwarded-For", b"1.1.1.1"), (b"x-forwarded-for", b"2.2.2.2, 3.3.3.3")]
    fields += [(b"via", b"1.0 other")]
    assert up(fields) == [
        b"X-Forwarded-For: 1.1.1.1, 2.2.2.2, 3.3.3.3, 10.0.0.9",
        b"Via: 1.0 other, 1.1 kvraft-1",
    ]


def test_an_accepted_origin_stays_behind():
    fields = [(b"Origin", b"http://x")]
    assert up(fields) == [b"Origin: http://x", *LAST]
    assert up(fields, judged=b"http://x") == LAST


def test_the_mark_is_found_among_others():
    assert not is_forwarding_loop([(b"via", b"1.0 other, 1.1 kvraft-1 (comment)")], MARK)
    assert is_forwarding_loop([(b"via", b"1.0 other, 1.1 kvraft-1")], MARK)
    assert is_forwarding_loop([(b"Via", b"1.1 kvraft-1"), (b"Via", b"1.1 x")], MARK)
    assert not is_forwarding_loop([(b"Via", b"1.1 kvraft-12"), (b"X", b"1.1 kvraft-1")], MARK)
    assert not is_forwarding_loop([(b"Via", b",, ,")], MARK)


def test_responses_are_sorted_by_name():
    fields = [(b"X-Etcd-Index", b"5"), (b"Date", b"now"), (b"vary", b"b"), (b"Vary", b"a")]
    assert down(fields) == [b"Date: now", b"vary: b", b"Vary: a", b"X-Etcd-Index: 5"]


def test_responses_lose_headers_of_the_connection():
    fields = [(b"X-Etcd-Index", b"5"), (b"Content-Length", b"3"), (b"Connection", b"close, Foo")]
    fields += [(b"Transfer-Encoding", b"chunked"), (b"Foo", b"1"), (b"Date", b"now")]
    assert down(fields) == [b"Content-Length: 3", b"Date: now", b"X-Etcd-Index: 5"]


def test_responses_lose_headers_that_the_proxy_sets():
    headers = b"access-control-allow-origin: x\r\nDate: now\r\nVary: Accept\r\n"
    ours = b"Access-Control-Allow-Origin: y\r\nVary: Origin\r\n"
    assert remove_headers(headers, ours) == b"Date: now\r\n"
