"""One connection: the order of requests, limits, rejections, deadlines and closing."""

import gc
import logging
import random
import tracemalloc

import pytest

from kvraft.core.store.request import Op, Request
from kvraft.lib.http import slots
from kvraft.lib.http.guards import Guards
from kvraft.server.api.client_port import MAX_FORM_BYTES
from kvraft.server.http.connection import (
    MAX_DISCARD_BYTES,
    MAX_HEAD_BYTES,
    MAX_PIPELINED,
    MAX_SILENT_FRAMING_BYTES,
)
from kvraft.server.http.limits import LINGER_TIMEOUT_S, PARSE_SLICE_BYTES, SMALL_RESPONSE_BYTES
from tests.server.api.wire import Wire
from tests.support.raw_http import (
    FORM_TYPE,
    HOST,
    get,
    parse_response,
    parse_responses,
    put,
    request,
)

KEY = b"/v2/keys/a"
BAD_REQUEST = (
    b"HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain; charset=utf-8\r\n"
    b"Connection: close\r\n\r\n400 Bad Request"
)


def values(responses):
    """Return the values in a list of responses."""
    return [each.body.partition(b'"value":"')[2].partition(b'"')[0] for each in responses]


def test_response_headers_have_the_same_order_as_in_go(wire, client):
    client.round_trip(put(KEY, b"value=1"))
    head, _, body = client.round_trip(get(KEY)).partition(b"\r\n\r\n")
    names = [line.partition(b":")[0] for line in head.split(b"\r\n")[1:]]
    assert names == [
        b"Content-Type",
        b"X-Etcd-Cluster-Id",
        b"X-Etcd-Index",
        b"X-Raft-Index",
        b"X-Raft-Term",
        b"Date",
        b"Content-Length",
    ]
    assert body == (
        b'{"action":"get","node":{"key":"/a","value":"1","modifiedIndex":4,"createdIndex":4}}\n'
    )
    assert client.transport.writes == 2


@pytest.mark.parametrize("piece", [1, 2, 3, 7, 50])
def test_requests_may_come_in_pieces(client, piece):
    data = put(KEY, b"value=abc&ttl=5") + get(KEY) + get(KEY + b"?recursive=true")
    for start in range(0, len(data), piece):
        client.send(data[start : start + piece])
    responses = parse_responses(client.take())
    assert [each.status for each in responses] == [201, 200, 200]
    assert values(responses) == [b"abc"] * 3


def test_pipelined_requests_are_served_in_order(wire, client):
    wire.service.held = []
    client.send(put(KEY, b"value=1") + get(KEY) + put(KEY, b"value=2") + get(KEY))
    assert client.take() == b""
    assert len(wire.service.held) == 1, "each may depend on the one before"
    while wire.service.held:
        held, wire.service.held = wire.service.held, []
        for proposal, done in held:
            wire.service.commit(proposal, done)
    assert values(parse_responses(client.take())) == [b"1", b"1", b"2", b"2"]


@pytest.mark.ci
def test_reading_stops_when_too_many_requests_wait(wire, client):
    wire.service.held = []
    client.send(put(KEY, b"value=1"))
    flood = 4000
    data = get(KEY) * flood
    for start in range(0, len(data), 200_000):
        client.send(data[start : start + 200_000])
    assert not client.transport.reading
    per_slice = PARSE_SLICE_BYTES // len(get(KEY)) + 1
    assert len(client.connection._waiting) <= MAX_PIPELINED + per_slice
    wire.service.release()
    assert wire.loop.run() > 5, "a flood is spread over many event loop iterations"
    assert client.transport.reading
    assert len(parse_responses(client.take())) == 1 + flood


def test_a_client_that_does_not_read_is_not_served_further(wire, client):
    client.round_trip(put(KEY, b"value=1"))
    client.connection.pause_writing()
    client.send(get(KEY) * 1000)
    assert client.take() == b""
    assert not client.transport.reading
    client.connection.resume_writing()
    wire.loop.run()
    assert len(parse_responses(client.take())) == 1000
    assert client.transport.reading


def test_chunked_request_body_is_decoded(client):
    head = request(b"PUT", KEY, None, b"Transfer-Encoding: chunked", FORM_TYPE[:-2])
    body = b"5\r\nvalue\r\n4;x=y\r\n=chu\r\n4\r\nnked\r\n0\r\nTrailer: x\r\n\r\n"
    assert values(parse_responses(client.round_trip(head + body + get(KEY)))) == [b"chunked"] * 2


def test_expect_continue_is_sent_in_request_order(wire, client):
    head = request(b"PUT", KEY, None, b"Expect: 100-continue", b"Content-Length: 7", FORM_TYPE[:-2])
    assert client.round_trip(head) == b"HTTP/1.1 100 Continue\r\n\r\n"
    assert client.request(b"value=1").status == 201
    assert client.request(head + b"value=2").status == 200, "the body was there already"

    wire.service.held = []
    client.send(put(KEY, b"value=3") + head)
    assert client.take() == b"", "the first response must come first"
    wire.service.release()
    first, _, rest = client.take().partition(b"HTTP/1.1 100 Continue\r\n\r\n")
    assert parse_response(first).status == 200
    assert rest == b""
    assert values([client.request(b"value=4")]) == [b"4"]


def test_unknown_expectation_returns_417(client):
    sent = client.round_trip(request(b"PUT", KEY, None, b"Expect: gold", b"Content-Length: 7"))
    assert sent.startswith(b"HTTP/1.1 417 Expectation Failed\r\nConnection: close\r\nDate: ")
    assert client.closed


def test_head_is_supported_and_unknown_methods_return_405(client):
    client.round_trip(put(KEY, b"value=1"))
    head = client.request(request(b"HEAD", KEY))
    assert head.status == 200
    assert int(head.headers[b"Content-Length"]) == len(client.request(get(KEY)).body)
    for method in (b"PATCH", b"get", b"TRACE", b"BREW"):
        rejected = client.request(request(method, KEY))
        assert rejected.status == 405
        assert rejected.headers[b"Allow"] == b"HEAD,GET,PUT,POST,DELETE"


def test_keep_alive_depends_on_the_http_version_and_headers(wire):
    one = wire.client()
    sent = one.round_trip(b"GET /version HTTP/1.0\r\n\r\n")
    assert sent.startswith(b"HTTP/1.0 200 OK\r\n")
    assert b"Connection" not in sent
    assert one.transport.closed
    two = wire.client()
    sent = two.round_trip(b"GET /version HTTP/1.0\r\nConnection: keep-alive\r\n\r\n")
    assert b"Connection: keep-alive\r\n" in sent
    assert not two.closed
    three = wire.client()
    sent = three.round_trip(get(b"/version", b"Connection: close") + get(b"/version"))
    assert parse_response(sent).headers[b"Connection"] == b"close"
    assert three.transport.closed
    assert wire.client().round_trip(b"GET / HTTP/2.0\r\n\r\n").startswith(b"HTTP/1.1 505 ")


def test_request_state_does_not_leak_into_the_next_response(wire):
    wire.client().round_trip(put(b"/v2/keys/large", b"value=" + b"v" * 2 * SMALL_RESPONSE_BYTES))
    wire.client().round_trip(put(KEY, b"value=1"))
    requests = [
        request(b"HEAD", KEY),
        request(b"HEAD", b"/v2/keys/large"),
        b"GET %b HTTP/1.0\r\nConnection: keep-alive\r\n\r\n" % KEY,
        get(KEY, b"Origin: http://a.example"),
        get(b"/v2/keys/large", b"Origin: http://a.example"),
        get(KEY, b"Accept-Encoding: gzip"),
        request(b"OPTIONS", KEY),
        request(b"PATCH", KEY),
        get(b"/v2/keys/none"),
        get(b"/v2//keys"),
        get(KEY),
        get(b"/v2/keys/large"),
        get(b"/v2/keys/?recursive=true"),
        get(KEY + b"?wait=true&waitIndex=1"),
        get(b"/v2/members"),
    ]
    for guards in (Guards(), Guards(cors_origins=["http://a.example"])):
        wire.port.guards = guards
        isolated = {data: wire.client().round_trip(data) for data in requests}
        for first in requests:
            for second in requests:
                client = wire.client()
                assert client.round_trip(first) == isolated[first]
                assert client.round_trip(second) == isolated[second], (first, second)


def test_large_responses_are_chunked_for_http_1_1(wire, client):
    for size in (SMALL_RESPONSE_BYTES, 200_000):
        client.send(put(KEY, b"value=" + b"v" * size) + get(KEY))
        wire.loop.run()
        _, chunked = parse_responses(client.take())
        assert chunked.headers[b"Transfer-Encoding"] == b"chunked"
        assert len(chunked.body) > size
        head = client.request(request(b"HEAD", KEY))
        assert not {b"Content-Length", b"Transfer-Encoding"} & head.headers.keys()
        old = wire.client()
        old.send(b"GET %b HTTP/1.0\r\nConnection: keep-alive\r\n\r\n" % KEY)
        wire.loop.run()
        head_lines, _, body = old.take().partition(b"\r\n\r\n")
        assert body == chunked.body
        assert b"Connection" not in head_lines
        assert old.transport.closed


def test_absolute_and_escaped_targets_are_normalized(client):
    client.round_trip(put(b"/v2/keys/caf%C3%A9", b"value=1"))
    for target in (
        b"http://elsewhere/v2/keys/caf%C3%A9",
        b"/v2/keys/caf\xc3\xa9",
        b"/v2%2Fkeys/caf%c3%a9/",
    ):
        assert values([client.request(get(target))]) == [b"1"]
    moved = client.request(get(b"http://elsewhere?x=1"))
    assert (moved.status, moved.headers[b"Location"]) == (301, b"/?x=1")


@pytest.mark.parametrize(
    "data",
    [
        get(b"/v2/keys/a b"),
        get(b"/v2/keys/a\x01"),
        get(b"v2/keys/a"),
        get(b"/v2/keys/%zz"),
        get(b"*"),
        b"GET /a\r\n\r\n",
        b"GET /a HTTP/1.1\r\nHost: x\n\n",
        b"GET /a HTTP/1.1\r\nHost: x\nX: y\r\n\r\n",
        b"GET /a\nHost: x\n\n",
        b"PUT /a HTTP/1.1\nHost: x\nContent-Length: 3\nContent-Length: 4\n\nabc",
        b"PUT /a HTTP/1.1\nHost: x\nContent-Length: 3\nTransfer-Encoding: chunked\n\nabc",
        request(b"G(T", KEY),
        b"\x16\x03\x01\x02\x00\x01\x00\r\n\r\n",
        get(KEY, b"X : y"),
        get(KEY, b"X"),
        get(KEY, b"X: a\x01"),
        get(KEY, b"Host: again"),
        request(b"PUT", KEY, None, b"Content-Length: 3", b"Transfer-Encoding: chunked"),
        request(b"PUT", KEY, None, b"Transfer-Encoding: chunked", b"Content-Length: 3"),
        request(b"PUT", KEY, None, b"Content-Length: 3", b"Content-Length: 4") + b"abc",
        request(b"PUT", KEY, None, b"Content-Length: 3", b"Content-Length: 3") + b"abc",
        b"GET /version HTTP/1.2\r\nHost: x\r\n\r\n",
        request(b"PUT", KEY, None, b"Content-Length: -1"),
        request(b"PUT", KEY, None, b"Transfer-Encoding: chunked") + b"zz\r\n",
    ],
)
def test_malformed_request_returns_400_and_closes(wire, client, data):
    assert client.round_trip(data) == BAD_REQUEST
    assert client.closed
    assert client.round_trip(get(KEY)) == b"", "later input is ignored"


def test_bare_line_feeds_are_accepted(wire, client):
    """With lone line feeds, as `printf` and `nc` send them, in one piece or byte by byte."""
    form = b"Content-Type: application/x-www-form-urlencoded\nContent-Length: 9\n\nvalue=\r\nx"
    for typed in (
        b"PUT /v2/keys/a HTTP/1.1\nHost: x\n" + form,
        b"\nGET /v2/keys/a HTTP/1.1\nHost: x\n\n",
        b"GET /v2/keys/a HTTP/1.1\nHost: x\r\n\r\n",
        b"GET /v2/keys/a HTTP/1.1\nHost: x\n\r\n",
        b"BREW /v2/keys/a HTTP/1.1\nHost: x\n\n",
        b"GET /v2/keys/a HTTP/1.0\n\n",
    ):
        whole = client.request(typed)
        slow = wire.client()
        for byte in typed:
            slow.send(bytes((byte,)))
        piecewise = slow.response()
        assert piecewise.status in (200, 405)
        assert whole.status in (piecewise.status, 201)
    assert client.closed, "the last request was HTTP/1.0"


def test_http10_clients_get_no_100_continue(client):
    head = (
        b"PUT /v2/keys/a HTTP/1.%d\r\nHost: x\r\nContent-Length: 7\r\nExpect: 100-continue\r\n\r\n"
    )
    assert client.round_trip(head % 1) == b"HTTP/1.1 100 Continue\r\n\r\n"
    assert client.request(b"value=1").status == 201
    assert client.round_trip(head % 0) == b""
    assert client.round_trip(b"value=1").startswith(b"HTTP/1.0 200 ")


def test_a_malformed_request_waits_for_those_before_it(wire, client):
    wire.service.held = []
    client.send(put(KEY, b"value=1") + b"GET /a b HTTP/1.1\r\n\r\n")
    assert client.take() == b""
    wire.service.release()
    sent = client.take()
    assert sent.endswith(BAD_REQUEST)
    assert parse_response(sent[: -len(BAD_REQUEST)]).status == 201


def test_host_header_is_validated(wire):
    missing = wire.client().round_trip(b"GET /version HTTP/1.1\r\n\r\n")
    assert missing.startswith(b"HTTP/1.1 400 Bad Request: missing required Host header\r\n")
    malformed = wire.client().round_trip(request(b"GET", KEY, host=b"Host: a b\r\n"))
    assert malformed.startswith(b"HTTP/1.1 400 Bad Request: malformed Host header\r\n")
    empty = wire.client().round_trip(request(b"GET", b"/version", host=b"Host:\r\n"))
    assert parse_response(empty).status == 200


@pytest.mark.parametrize("encoding", [b"gzip", b"gzip, chunked", b"identity"])
def test_unsupported_transfer_encoding_returns_501(client, encoding):
    sent = client.round_trip(request(b"PUT", KEY, None, b"Transfer-Encoding: " + encoding))
    assert sent.startswith(b"HTTP/1.1 501 Not Implemented\r\n")
    assert sent.endswith(b"\r\n\r\nUnsupported transfer encoding")


def test_upgrade_offers_are_ignored(client):
    offer = (b"Upgrade: h2c", b"Connection: Upgrade, HTTP2-Settings")
    responses = parse_responses(
        client.round_trip(
            get(b"/version", *offer) + request(b"PUT", KEY, b"value=1", *offer) + get(KEY)
        )
    )
    assert [each.status for each in responses] == [200, 201, 200]
    assert values(responses)[1:] == [b"1", b"1"]
    many = get(b"/version", *offer) * (PARSE_SLICE_BYTES // 50)
    assert len(parse_responses(client.round_trip(many))) == PARSE_SLICE_BYTES // 50


@pytest.mark.parametrize("target", [b"/version", KEY + b"?wait=true"])
def test_idle_connection_does_not_retain_old_headers(client, target):
    client.round_trip(get(b"/version"))
    large = get(target, b"X: " + b"x" * 500_000)
    tracemalloc.start()
    try:
        for start in range(0, len(large), 100_000):
            client.send(large[start : start + 100_000])
        client.take()
        kept, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert not client.closed
    assert kept < 50_000


@pytest.mark.parametrize("line", [True, False])
def test_oversized_request_line_or_headers_return_431(wire, client, line):
    def head(size):
        if line:
            return get(b"/version?" + b"x" * size)
        return get(b"/version", b"X: " + b"x" * size)

    accepted = head(MAX_HEAD_BYTES - 200)
    rejected = head(MAX_HEAD_BYTES + 200)
    for start in range(0, len(accepted), 100_000):
        client.send(accepted[start : start + 100_000])
    assert client.response().status == 200
    for start in range(0, len(rejected), 100_000):
        client.send(rejected[start : start + 100_000])
    assert client.take().startswith(b"HTTP/1.1 431 Request Header Fields Too Large\r\n")


def test_too_many_headers_return_431(client):
    client.send(b"GET / HTTP/1.1\r\n" + b"a: b\r\n" * 100_000)
    assert client.take().startswith(b"HTTP/1.1 431 ")


@pytest.mark.ci
def test_form_size_is_limited(wire, client):
    def send(size):
        data = put(KEY, b"value=" + b"v" * (size - 6))
        for start in range(0, len(data), 1 << 20):
            client.send(data[start : start + (1 << 20)])
        wire.loop.run()
        return client.response()

    assert send(MAX_FORM_BYTES).status == 201
    for excess in (1, 100):
        rejected = send(MAX_FORM_BYTES + excess)
        assert (rejected.status, rejected.headers[b"X-Etcd-Index"]) == (400, b"0")
        assert b'"cause":"http: POST too large"' in rejected.body
        assert not client.closed
    assert send(MAX_FORM_BYTES + 2 * MAX_DISCARD_BYTES).status == 400
    assert client.closed, "the rest of the body is not waited for"


def test_unfinished_bodies_share_one_buffer_limit(wire):
    wire.port.request_buffers.limit_bytes = 100_000
    head = request(b"PUT", KEY, None, FORM_TYPE[:-2], b"Content-Length: 90000")
    first, second = wire.client(), wire.client()
    first.send(head + b"value=".ljust(60_000, b"v"))
    second.send(head)
    second.send(b"v" * 60_000)
    assert second.take().startswith(b"HTTP/1.1 503 ")
    first.send(b"v" * 30_000)
    wire.loop.run()
    assert first.response().status == 201
    assert wire.port.buffered_bytes == 0
    third = wire.client()
    third.send(head + b"v" * 60_000)
    third.hang_up()
    assert wire.port.buffered_bytes == 0


def test_chunked_framing_without_data_is_limited(client):
    client.send(request(b"PUT", KEY, None, b"Transfer-Encoding: chunked") + b"1\r\nx\r\n0\r\n")
    for _ in range(MAX_SILENT_FRAMING_BYTES // 1000 + 100):
        client.send(b"X: %b\r\n" % (b"y" * 995))
    assert client.take() == BAD_REQUEST


def test_slow_senders_time_out(wire, client):
    wire.port.start()
    client.send(b"GE")
    other = wire.client()
    other.send(b"GET / HTTP/1.1\r\nX: ")
    body = wire.client()
    body.send(request(b"PUT", KEY, None, b"Content-Length: 100"))
    for _ in range(int(slots.HEAD_TIMEOUT_S) - 1):
        wire.loop.advance(1.0)
        other.send(b"x")
        body.send(b"x")
    assert not client.closed
    assert not other.closed
    wire.loop.advance(3.0)
    assert client.transport.aborted
    assert other.transport.aborted
    assert not body.closed
    wire.loop.advance(slots.REQUEST_TIMEOUT_S)
    assert body.transport.aborted


def test_idle_connections_are_closed(wire, client):
    wire.port.start()
    waiting = wire.client()
    waiting.send(get(KEY + b"?wait=true"))
    wire.loop.advance(slots.IDLE_TIMEOUT_S - 2)
    client.round_trip(get(KEY))
    wire.loop.advance(10)
    assert not client.closed
    wire.loop.advance(slots.IDLE_TIMEOUT_S)
    assert client.transport.aborted
    assert not waiting.closed, "watches have no idle timeout"


def test_client_that_never_reads_times_out(wire, client):
    wire.port.start()
    client.send(get(KEY + b"?wait=true&stream=true"))
    client.connection.pause_writing()
    wire.loop.advance(slots.STALL_TIMEOUT_S - 2)
    assert not client.closed
    wire.loop.advance(4)
    assert client.transport.aborted


def test_a_rejected_client_may_read_its_response(wire, client):
    wire.port.start()
    client.send(get(b"/a b"))
    assert client.transport.eof_sent
    assert not client.transport.closed
    client.send(b"more of the same")
    wire.loop.advance(LINGER_TIMEOUT_S + 2)
    assert client.transport.aborted


def test_closing_connection_waits_for_unsent_data(wire, client):
    wire.port.start()
    client.transport.unsent = 1_000_000
    client.send(get(KEY, b"Connection: close"))
    wire.loop.advance(60)
    assert not client.transport.aborted
    wire.loop.advance(slots.STALL_TIMEOUT_S)
    assert client.transport.aborted


def test_half_closed_connection_gets_its_pending_responses(wire, client):
    assert client.connection.eof_received() is False
    other = wire.client()
    wire.service.held = []
    other.send(put(KEY, b"value=1") + get(KEY))
    assert other.connection.eof_received() is True
    wire.service.release()
    assert [each.status for each in parse_responses(other.take())] == [201, 200]
    assert other.transport.closed


def test_a_half_closed_connection_gets_the_whole_response(wire, client):
    for number in range(300):
        wire.service.store.apply(Request(Op.SET, b"/big/%d" % number, b"x" * 3000))
    listing = get(b"/v2/keys/big?recursive=true")
    client.send(listing)
    wire.loop.advance(1)
    whole = client.take()
    assert len(whole) > 900_000
    other = wire.client()
    other.send(listing + get(KEY))
    assert other.connection.eof_received() is True
    wire.loop.advance(1)
    assert other.take().startswith(whole)
    assert other.transport.closed
    # a watch that had to wait ends as soon as it begins
    watching = wire.client()
    wire.service.held = []
    watching.send(put(KEY, b"value=1") + get(KEY + b"?wait=true"))
    assert watching.connection.eof_received() is True
    wire.service.release()
    assert watching.transport.closed
    assert wire.service.store.hub.count == 0


def test_responses_for_lost_connections_are_dropped(wire, client):
    wire.service.held = []
    client.send(put(KEY, b"value=1"))
    client.hang_up()
    assert not wire.port.connections
    wire.service.release()
    assert client.take() == b""
    assert wire.client().request(get(KEY)).status == 200


def test_route_exception_is_logged_and_aborts_the_connection(wire, client, caplog):
    def broken(_):
        raise RuntimeError("on purpose")

    wire.port.router.add(b"/broken", (), broken)
    with caplog.at_level(logging.ERROR):
        client.send(get(b"/broken"))
        waiting = wire.client()
        wire.service.held = []
        waiting.send(put(KEY, b"value=1") + get(b"/broken"))
        wire.service.release()
    assert client.transport.aborted
    assert waiting.transport.aborted
    assert waiting.response().status == 201
    assert caplog.text.count("on purpose") >= 2


def test_strict_host_whitelist_rejects_other_hosts():
    wire = Wire(Guards(["kv.example"], strict=True))
    known = wire.client().round_trip(request(b"GET", KEY, host=b"Host: kv.example:1\r\n"))
    assert parse_response(known).status == 404
    foreign = wire.client().request(request(b"GET", KEY, host=b"Host: evil.example\r\n"))
    assert foreign.status == 403
    assert b"--host-whitelist" in foreign.body


@pytest.mark.parametrize(
    "mark",
    [
        b"User-Agent: Mozilla/5.0 (X11; Linux x86_64)",
        b"Referer: http://evil.example/",
        b"Sec-Fetch-Site: same-origin",
        b"origin: http://evil.example",
    ],
)
def test_unlisted_host_is_rejected_only_for_browsers(mark):
    wire = Wire(Guards(["kv.example"]))
    foreign = b"Host: evil.example\r\n"
    browser = wire.client().request(request(b"GET", KEY, b"", mark, host=foreign))
    assert browser.status == 403
    assert b"--host-whitelist" in browser.body
    tool = request(b"GET", KEY, b"", b"User-Agent: curl/8.0", host=foreign)
    assert wire.client().request(tool).status == 404


@pytest.mark.parametrize("agent", [b"node", b"undici", b"Deno/2.9.6", b"Bun/1.5.0"])
def test_fetch_outside_a_browser_may_use_any_host_name(agent):
    fields = b"User-Agent: " + agent, b"sec-fetch-mode: cors", b"accept-language: *"
    fetch = request(b"GET", KEY, b"", *fields, host=b"Host: kvraft.default.svc\r\n")
    assert Wire(Guards(["kv.example"])).client().request(fetch).status == 404


@pytest.mark.ci
def test_random_bytes_never_break_the_server(wire, caplog, seed):
    rng = random.Random(seed)
    good = [
        get(KEY),
        put(KEY, b"value=1&ttl=5"),
        request(b"HEAD", b"/v2/keys/?recursive=true"),
        request(b"POST", KEY, None, b"Transfer-Encoding: chunked") + b"3\r\nx=y\r\n0\r\n\r\n",
        get(b"/v2/keys//a"),
        get(b"/v2/keys/a?wait=true&waitIndex=1"),
        HOST,
    ]
    for _ in range(2000):
        client = wire.client()
        data = bytearray(b"".join(rng.choices(good, k=rng.randrange(1, 4))))
        for _ in range(rng.randrange(4)):
            at = rng.randrange(len(data))
            data[at : at + rng.randrange(3)] = rng.randbytes(rng.randrange(3))
        while data:
            size = rng.randrange(1, len(data) + 1)
            client.send(bytes(data[:size]))
            del data[:size]
        client.hang_up()
    assert not wire.port.connections
    assert not wire.service.store.hub.count
    assert not caplog.records


@pytest.mark.ci
def test_usual_requests_make_no_reference_cycles(client):
    """A server rarely collects garbage, so cycles would accumulate and cause a long pause."""
    requests = [
        put(b"/v2/keys/a", b"value=1"),
        put(b"/v2/keys/a?prevExist=true", b"value=1&ttl=5"),
        get(b"/v2/keys/a"),
        get(b"/v2/keys/a?quorum=true"),
        get(b"/v2/keys/none"),
        request(b"DELETE", b"/v2/keys/none"),
    ]
    for data in requests:
        client.round_trip(data)
    while gc.collect():  # finalizers of earlier tests' garbage may release more
        pass
    gc.disable()
    try:
        for data in requests * 20:
            client.round_trip(data)
        assert gc.collect() == 0
    finally:
        gc.enable()
