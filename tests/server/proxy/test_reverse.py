"""Requests through a proxy: what clients receive, and what members receive."""

import asyncio
import json
from contextlib import asynccontextmanager

import pytest

from kvraft.lib.clock import ManualClock
from kvraft.lib.http.client_connection import SMALL_RESPONSE_BYTES
from kvraft.lib.http.guards import FOREIGN_ORIGIN_TEXT, WEB_UI_READ_ONLY_TEXT
from kvraft.server.http.connection import MAX_HEAD_BYTES
from kvraft.server.proxy.health import MAX_FAILED_PROBES
from tests.server.proxy.fakes import OK, FakeMember, never_respond, proxying, respond_ok
from tests.support.loops import until
from tests.support.scripted import Close, breaks, http_response, sends

pytestmark = pytest.mark.asyncio
LONG = b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % (2 * SMALL_RESPONSE_BYTES)
CHUNKED = b"HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nTransfer-Encoding: chunked\r\n\r\n"


# --- forwarding ------------------------------------------------------------------------


@pytest.mark.parametrize(
    "target",
    [
        "/v2/keys/a?wait=true&recursive=true",
        "/v2/keys/a%2Fb%20c?value=%26+x",
        "/v2/keys/a;b,c:@!$&'()*+=~",
        '/v2/keys/|"[]^`{}\\',
        "/v2/keys/%E4%BD%A0",
        "/v2/keys/new%0Aline",
        "/v2/keys/a?x=%zz&a=1;b=2",
        "/v2/keys/a?b?c",
        "/version",
        "/v2/config/local/proxy/",
    ],
)
async def test_request_target_is_forwarded_unchanged(member, client, target):
    for _ in range(2):  # the second request takes the fast path if its target is simple
        response = await client.request("GET", target)
        assert (response.status, response.body) == (200, b"{}")
    assert [str(seen) for seen in member.seen] == 2 * [f"GET {target}"]


@pytest.mark.parametrize(
    ("target", "arrives"),
    [
        ("/v2/keys/ü", "/v2/keys/%C3%BC"),
        ("/v2/keys/a#b", "/v2/keys/a%23b"),
        ("http://127.0.0.1/version?a=1", "/version?a=1"),
    ],
)
async def test_unusual_targets_are_normalized(member, client, target, arrives):
    assert (await client.request("GET", target)).status == 200
    assert str(member.seen[0]) == f"GET {arrives}"


async def test_request_with_bare_line_feeds_is_forwarded(member, client):
    client.writer.write(b"GET /version HTTP/1.1\nHost: 127.0.0.1\n\n")
    assert (await client.response()).status == 200
    assert str(member.seen[0]) == "GET /version"


async def test_unknown_method_is_forwarded_as_patch(member, client):
    assert (await client.request("BREW", "/v2/keys/a")).status == 200
    assert str(member.seen[0]) == "PATCH /v2/keys/a"


async def test_method_headers_and_body_are_forwarded(member, client):
    form = "Content-Type: application/x-www-form-urlencoded"
    await client.request(
        "PUT", "/v2/keys/a", form, "Connection: x-hop", "X-Hop: 1", body=b"value=1"
    )
    await client.request("PUT", "/v2/keys/a", form, body=b"value=1")  # takes the fast path
    for seen in member.seen:
        assert (str(seen), seen.body) == ("PUT /v2/keys/a", b"value=1")
        assert seen.headers.get("host") == f"127.0.0.1:{member.port}"
        assert seen.headers.get("content-type") == "application/x-www-form-urlencoded"
        assert seen.headers.get("x-forwarded-for") == "127.0.0.1"
        assert "kvraft-" in seen.headers.get("via", "")
        for absent in ("x-hop", "connection", "user-agent", "accept", "accept-encoding"):
            assert seen.headers.get(absent) is None, "the proxy adds nothing of its own"
    assert len(member.seen) == 2


async def test_chunked_request_body_is_forwarded_unchunked(member, client):
    client.send("PUT", "/v2/keys/a", "Transfer-Encoding: chunked")
    client.writer.write(b"3\r\nval\r\n4\r\nue=1\r\n0\r\n\r\n")
    assert (await client.response()).status == 200
    assert member.seen[0].body == b"value=1"
    assert member.seen[0].headers.get("transfer-encoding") is None


async def test_large_request_body_is_forwarded_intact(member, client):
    body = bytes(range(256)) * 12_000  # 3 MB: does not fit into any buffer on the way
    assert (await client.request("PUT", "/v2/keys/a", body=body)).status == 200
    assert member.seen[0].body == body


async def test_proxy_handles_expect_100_continue(member, client):
    client.send("PUT", "/v2/keys/a", "Expect: 100-continue", "Content-Length: 7")
    assert await client.head() == (100, [], b"")
    client.writer.write(b"value=1")
    assert (await client.response()).status == 200
    assert member.seen[0].body == b"value=1"
    assert member.seen[0].headers.get("expect") is None


async def test_response_is_forwarded_with_sorted_headers(member, client):
    raw = (
        b"HTTP/1.1 201 Created\r\nX-Etcd-Index: 7\r\nDate: Sat, 21 Nov 2026 15:32:23 GMT\r\n"
        b"Content-Type: application/json\r\nKeep-Alive: 5\r\nContent-Length: 3\r\n"
        b"Content-Encoding: gzip\r\n\r\n{}\n"
    )
    member.act = sends(raw)
    response = await client.request("GET", "/v2/keys/a")
    assert response.status == 201
    assert response.fields == [
        (b"Content-Encoding", b"gzip"),
        (b"Content-Length", b"3"),
        (b"Content-Type", b"application/json"),
        (b"Date", b"Sat, 21 Nov 2026 15:32:23 GMT"),
        (b"X-Etcd-Index", b"7"),
    ]
    assert response.body == b"{}\n", "the body is not decompressed"


@pytest.mark.parametrize(
    "raw",
    [
        b"HTTP/1.1 204 No Content\r\nDate: x\r\n\r\n",
        b"HTTP/1.1 200 OK\r\nDate: x\r\nContent-Length: 0\r\n\r\n",
    ],
)
async def test_empty_response_gets_no_content_type(member, client, raw):
    member.act = sends(raw)
    for _ in range(2):  # and the connections stay usable
        response = await client.request("PUT", "/v2/members/1")
        assert response.status == int(raw.split()[1])
        assert response.header("content-type") is None
        assert response.body == b""


async def test_a_response_without_a_date_gets_one(member, client):
    assert b"Date" not in OK
    assert "GMT" in ((await client.request("GET", "/v2/keys/a")).header("date") or "")
    member.act = sends(OK.replace(b"Content-Type", b"Date: x\r\nContent-Type"))
    assert (await client.request("GET", "/v2/keys/a")).header("date") == "x"


async def test_head_response_keeps_its_content_length(member, client):
    raw = b"HTTP/1.1 200 OK\r\nDate: x\r\nContent-Length: 84\r\n\r\n"
    member.act = sends(raw)
    for _ in range(2):
        response = await client.request("HEAD", "/v2/keys/a")
        assert (response.status, response.header("content-length")) == (200, "84")
    assert str(member.seen[0]) == "HEAD /v2/keys/a"


@pytest.mark.parametrize("status", [301, 307, 400, 404, 500, 503])
async def test_member_errors_and_redirects_are_forwarded_without_retry(tmp_path, status):
    raw = b"HTTP/1.1 %d X\r\nLocation: /a\r\nContent-Length: 1\r\n\r\nx" % status
    async with (
        FakeMember(sends(raw)) as one,
        FakeMember(sends(raw)) as two,
        proxying(tmp_path, one, two) as (_, connect),
    ):
        assert (await (await connect()).request("GET", "/v2/keys/a")).status == status
        assert len(one.seen) + len(two.seen) == 1


async def test_client_and_member_connections_are_kept_alive(member, client):
    for _ in range(3):
        assert (await client.request("GET", "/v2/keys/a")).status == 200
    assert not member.lost.is_set()


async def test_an_http_1_0_client_gets_an_unframed_body(member, client):
    raw = CHUNKED + b"2\r\nab\r\n2\r\ncd\r\n0\r\n\r\n"
    member.act = sends(raw)
    client.writer.write(b"GET /v2/keys/a HTTP/1.0\r\n\r\n")
    response = await client.head()
    assert (response.status, response.header("transfer-encoding")) == (200, None)
    assert await client.reader.read() == b"abcd"


# --- streaming -------------------------------------------------------------------------


async def test_stream_headers_and_events_arrive_one_by_one(member, client):
    more = asyncio.Event()

    async def script(_seen, writer):
        writer.write(CHUNKED)
        for number in range(3):
            await more.wait()
            more.clear()
            writer.write(b"2\r\n%d\n\r\n" % number)
        writer.write(b"0\r\n\r\n")

    member.act = script
    client.send("GET", "/v2/keys/a?wait=true&stream=true")
    status, headers, _ = await client.head()  # before there is any event
    assert status == 200
    assert headers[-1] == (b"Transfer-Encoding", b"chunked")
    for number in range(3):
        more.set()
        assert await client.chunk() == b"%d\n" % number
    assert await client.chunk() == b""
    assert (await client.request("GET", "/v2/config/local/proxy")).status == 200


async def test_truncated_stream_gets_no_final_chunk(member, client, lines):
    member.act = sends(CHUNKED + b"2\r\n0\n\r\n")
    client.send("GET", "/v2/keys/a?wait=true&stream=true")
    await client.head()
    assert await client.chunk() == b"0\n"
    member.cut()
    with pytest.raises(asyncio.IncompleteReadError):
        await client.chunk()
    assert any("was truncated" in line for line in lines)
    assert not any("prematurely" in line for line in lines)


async def test_truncated_sized_response_closes_the_connection(member, client):
    size = 2 * SMALL_RESPONSE_BYTES
    member.act = breaks(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\nabc" % size)
    client.send("GET", "/v2/keys/a")
    assert (await client.head()).header("content-length") == str(size)
    assert await client.reader.read() == b"abc"


@pytest.mark.ci
@pytest.mark.parametrize("sized", [True, False])
async def test_slow_client_applies_backpressure_to_the_member(tmp_path, sized):
    piece, pieces = bytes(1 << 20), 64  # more than all buffers on the way can hold
    written = 0

    async def script(_seen, writer):
        nonlocal written
        length = b"Content-Length: %d" % (pieces * len(piece))
        writer.write(b"HTTP/1.1 200 OK\r\n%b\r\n\r\n" % (length if sized else b"Connection: close"))
        for _ in range(pieces):
            writer.write(piece)
            await writer.drain()
            written += 1
        raise Close

    async with FakeMember(script) as member, proxying(tmp_path, member) as (proxy, connect):
        client = await connect()
        client.send("GET", "/v2/keys/a")
        port = proxy._port
        await until(lambda: any(connection.paused for connection in port.connections))
        for _ in range(1000):
            await asyncio.sleep(0)
        assert written < pieces
        assert sum(each.transport.get_write_buffer_size() for each in port.connections) < 4 << 20
        await client.head()
        if sized:
            body = await client.reader.readexactly(pieces * len(piece))
            assert not body.strip(b"\0")
        else:
            received = 0
            while chunk := await client.chunk():
                received += len(chunk)
            assert received == pieces * len(piece)


async def test_pipelined_requests_are_served_in_order(member, client):
    member.act = sends(lambda seen: http_response(200, seen.target))
    for number in range(20):
        client.send(("GET", "PUT")[number % 2], f"/v2/keys/{number}")
    for number in range(20):
        assert (await client.response()).body == b"/v2/keys/%d" % number
    assert len(member.seen) == 20


async def test_client_disconnect_cancels_the_upstream_request(member, client, lines):
    member.act = never_respond
    client.send("GET", "/v2/keys/a?wait=true")
    await until(lambda: bool(member.seen))
    host, port = client.writer.get_extra_info("sockname")
    client.writer.close()
    async with asyncio.timeout(5):
        await member.lost.wait()
    await until(lambda: f"proxy: client {host}:{port} closed request prematurely" in lines)


async def test_client_disconnect_closes_the_upstream_stream(member, client):
    member.act = sends(CHUNKED)
    client.send("GET", "/v2/keys/a?wait=true")
    await client.head()
    client.writer.close()
    async with asyncio.timeout(5):
        await member.lost.wait()


async def test_a_half_closed_client_gets_the_rest_unless_it_is_a_watch(tmp_path, member):
    resume = asyncio.Event()

    async def in_two_pieces(_seen, writer):
        writer.write(CHUNKED + b"1\r\na\r\n")
        await resume.wait()
        writer.write(b"1\r\nb\r\n0\r\n\r\n")

    member.act = in_two_pieces
    async with proxying(tmp_path, member) as (proxy, connect):
        connections = proxy._port.connections
        for query, rest in (("recursive=true", [b"b", b""]), ("wait=true", [])):
            resume.clear()
            client = await connect()
            client.send("GET", f"/v2/keys/a?{query}")
            await client.head()
            assert await client.chunk() == b"a"
            client.writer.write_eof()
            await until(lambda: all(each._input_ended for each in connections))
            resume.set()
            assert [await client.chunk() for _ in rest] == rest
            assert await client.reader.read() == b"", "the proxy then closes the connection"


# --- failures --------------------------------------------------------------------------


@asynccontextmanager
async def in_order(tmp_path, act=respond_ok, clock=None):
    """Two members, and a client of a proxy that tries them in that order."""
    async with (
        FakeMember(act) as first,
        FakeMember() as second,
        proxying(tmp_path, second, clock=clock) as (proxy, connect),
    ):
        proxy._director.refresh([first.url])
        proxy._director.refresh([first.url, second.url])
        yield first, second, await connect()


async def endpoints(client):
    response = await client.request("GET", "/v2/config/local/proxy")
    return list(json.loads(response.body)["endpoints"])


async def test_next_endpoint_is_tried_if_connecting_fails(tmp_path, lines):
    async with in_order(tmp_path) as (gone, member, client):
        gone.cut()
        for method in ("PUT", "GET"):  # nothing was sent, so writes are retried too
            assert (await client.request(method, "/v2/keys/a")).status == 200
        assert len([line for line in lines if "failed to direct request to" in line]) == 1
        assert f"proxy: marked endpoint {gone.url} unavailable" in lines
        assert await endpoints(client) == [member.url]


async def test_a_write_is_retried_if_the_tls_handshake_fails(tmp_path):
    async with (
        FakeMember() as plain,
        FakeMember() as member,
        proxying(tmp_path, member) as (proxy, connect),
    ):
        proxy._director.refresh([f"https://{plain.host}"])
        proxy._director.refresh([f"https://{plain.host}", member.url])
        response = await (await connect()).request("PUT", "/v2/keys/a", body=b"value=1")
        assert response.status == 200
        assert (plain.seen, len(member.seen)) == ([], 1)


async def test_a_read_is_repeated_when_the_connection_breaks(tmp_path):
    async with in_order(tmp_path, breaks()) as (bad, member, client):
        assert (await client.request("GET", "/v2/keys/a")).status == 200
        assert len(bad.seen) == len(member.seen) == 1


@pytest.mark.parametrize("method", ["PUT", "POST", "DELETE"])
async def test_a_write_is_never_executed_twice(tmp_path, method):
    async with in_order(tmp_path, breaks()) as (bad, member, client):
        response = await client.request(method, "/v2/keys/a", body=b"value=1")
        assert response.status == 502
        assert response.body == (
            b'{"message":"proxy: unable to get response from 1 endpoint(s); '
            b'the request may have been executed"}'
        )
        assert len(bad.seen) == 1
        assert member.seen == []


async def test_a_write_on_a_connection_that_dies_is_not_repeated(member, client):
    """A pooled connection may turn out to be dead only when the next request is sent."""
    member.act = sends(lambda seen: None if seen.method == "PUT" else OK)
    assert (await client.request("GET", "/v2/keys/a")).status == 200
    assert (await client.request("PUT", "/v2/keys/a", body=b"value=1")).status == 502
    assert [seen.method for seen in member.seen] == ["GET", "PUT"]


async def test_a_read_on_a_connection_that_dies_gets_a_new_one(member, client):
    member.act = sends(lambda _: None if len(member.seen) == 2 else OK)
    for _ in range(2):
        assert (await client.request("GET", "/v2/keys/a")).status == 200
    assert len(member.seen) == 3
    assert await endpoints(client) == [member.url]


async def test_unreachable_endpoints_cause_502_and_then_503(member, client):
    member.cut()
    response = await client.request("PUT", "/v2/keys/a", body=b"value=1")
    assert response.status == 502
    assert response.header("content-type") == "application/json"
    assert response.body == b'{"message":"proxy: unable to get response from 1 endpoint(s)"}'
    response = await client.request("GET", "/v2/keys/a")
    assert response.status == 503
    assert response.header("content-type") == "application/json"
    assert response.body == b'{"message":"proxy: zero endpoints currently available"}'
    shown = (await client.request("GET", "/metrics")).body.decode()
    for method, error in (
        ("PUT", "failed_sending_request"),
        ("PUT", "failed_getting_response"),
        ("GET", "zero_endpoints"),
    ):
        labels = f'{{method="{method}",proxying_error="{error}"}}'
        assert f"etcd_proxy_dropped_total{labels} 1.0" in shown


async def test_read_timeout_returns_502(tmp_path):
    flags = ("--proxy-read-timeout", "50")
    async with (
        FakeMember(never_respond) as member,
        proxying(tmp_path, member, flags=flags) as (_, connect),
    ):
        assert (await (await connect()).request("GET", "/v2/keys/a")).status == 502


# --- unresponsive members --------------------------------------------------------------


@asynccontextmanager
async def stuck_first(tmp_path, script=never_respond):
    """A proxy with a fast clock, whose first endpoint fails all probes."""
    clock = ManualClock()

    async def run_clock():
        while True:
            clock.advance(1_000_000_000)
            await asyncio.sleep(0.01)

    async with in_order(tmp_path, script, clock) as (stuck, member, client):
        stuck.on_probe = breaks()
        running = asyncio.create_task(run_clock())
        try:
            yield stuck, member, client
        finally:
            running.cancel()


@pytest.mark.parametrize("target", ["/v2/keys/a", "/v2/keys/a?quorum=true", "/v2/keys/a?wait=true"])
async def test_read_fails_over_from_an_unresponsive_member(tmp_path, target, lines):
    async with stuck_first(tmp_path) as (stuck, member, client):
        assert (await client.request("GET", target)).status == 200
        assert len(stuck.seen) == len(member.seen) == 1
        assert await endpoints(client) == [member.url, stuck.url]
        assert (await client.request("PUT", "/v2/keys/a", body=b"value=1")).status == 200
        assert len(stuck.seen) == 1, "later requests skip the unresponsive member"
        text = f"proxy: endpoint {stuck.url} is unresponsive; trying the other endpoints first"
        assert lines.count(text) == 1


@pytest.mark.ci
async def test_write_to_an_unresponsive_member_is_not_retried(tmp_path):
    async with stuck_first(tmp_path) as (_, member, client):
        response = await client.request("PUT", "/v2/keys/a", body=b"value=1")
        assert response.status == 502
        assert b"; the request may have been executed" in response.body
        assert member.seen == []


async def test_write_gets_the_late_response_of_a_member_that_sends_clients_away(tmp_path):
    clock, may_respond = ManualClock(), asyncio.Event()

    async def respond_late(seen, writer):
        await may_respond.wait()
        await respond_ok(seen, writer)

    async with (
        FakeMember(respond_late) as sick,
        proxying(tmp_path, sick, flags=("--election-timeout", "30000"), clock=clock) as (
            proxy,
            connect,
        ),
    ):
        client = await connect()
        write = asyncio.create_task(client.request("PUT", "/v2/keys/a", body=b"value=1"))
        await until(lambda: sick.seen)
        sick.on_probe = sends(OK.replace(b"\r\n", b"\r\nX-Kvraft-Unavailable: true\r\n", 1))
        for _ in range(2 * MAX_FAILED_PROBES):
            clock.advance(5_000_000_000)
            await proxy._health.probe([sick.url])
        may_respond.set()
        assert (await write).status == 200


@pytest.mark.ci
async def test_watch_is_closed_when_its_member_becomes_unresponsive(tmp_path):
    async with stuck_first(tmp_path, sends(CHUNKED)) as (_, _, client):
        client.send("GET", "/v2/keys/a?wait=true")
        assert (await client.head()).status == 200
        with pytest.raises(asyncio.IncompleteReadError):
            await client.chunk()


@pytest.mark.parametrize("head", [CHUNKED, LONG], ids=["chunked", "sized"])
@pytest.mark.parametrize("stage", ["headers", "body", "resumed"])
async def test_hung_member_is_detected_at_each_stage_of_a_response(tmp_path, member, head, stage):
    writers = []

    async def begin(_seen, writer):
        writer.write(head)
        writers.append(writer)

    async def fail_probes():
        member.on_probe = breaks()
        for _ in range(MAX_FAILED_PROBES):
            await proxy._health.probe([member.url])

    member.act = begin
    async with proxying(tmp_path, member, clock=ManualClock()) as (proxy, connect):
        client = await connect()
        client.send("GET", "/v2/keys/a")
        await client.head()
        (connection,) = proxy._port.connections
        if stage == "resumed":
            connection.pause_writing()
        if stage != "headers":
            writers[0].write(b"1\r\na\r\n")
            await client.reader.readuntil(b"a\r\n")
        if stage == "resumed":
            await fail_probes()
            assert not connection.transport.is_closing(), "it waits for the client, not the member"
            connection.resume_writing()
        await fail_probes()
        assert connection.transport.is_closing()
        assert await client.reader.read() == b""


@pytest.mark.ci
async def test_proxy_waits_for_a_slow_member_that_passes_probes(tmp_path):
    """For example, a write during an election: the member passes probes, and responds later."""

    async def script(_seen, writer):
        checks = slow.checks
        await until(lambda: slow.checks >= checks + 2 * MAX_FAILED_PROBES)
        writer.write(OK)

    async with stuck_first(tmp_path, script) as (slow, member, client):
        slow.on_probe = respond_ok
        for method in ("GET", "PUT"):
            assert (await client.request(method, "/v2/keys/a")).status == 200
        assert (len(slow.seen), member.seen) == (2, [])


async def test_malformed_chunked_body_is_rejected(member, client):
    client.send("PUT", "/v2/keys/a", "Transfer-Encoding: chunked")
    client.writer.write(b"zz\r\n")
    response = await client.response()
    assert response.status in (400, 500)
    assert member.seen == []


async def test_oversized_body_returns_413(tmp_path, monkeypatch):
    monkeypatch.setattr("kvraft.server.proxy.main.MAX_BODY_BYTES", 1000)
    async with FakeMember() as member, proxying(tmp_path, member) as (proxy, connect):
        response = await (await connect()).request("PUT", "/v2/keys/a", body=b"x" * 1001)
        assert response.status == 413
        assert b"failed to read request body: http: request body too large" in response.body
        response = await (await connect()).request("PUT", "/v2/keys/a", body=b"x" * 1000)
        assert response.status == 200
        assert len(member.seen) == 1
        assert proxy._port.buffered_bytes == 0


async def test_forwarding_loop_returns_508(tmp_path, lines):
    """With wrong addresses, two proxies can have each other as endpoints."""
    async with (
        FakeMember() as member,
        proxying(tmp_path / "a", member) as (one, connect),
        proxying(tmp_path / "b", member) as (two, _),
    ):
        for here, there in ((one, two), (two, one)):
            host, port = there.addresses[0]
            here._director.refresh([f"http://{host}:{port}"])
        response = await (await connect()).request("PUT", "/v2/keys/a", body=b"value=1")
        assert response.status == 508
        assert b"points back to this proxy" in response.body
        assert any("proxy loop" in line for line in lines)
        assert member.seen == []


async def test_oversized_headers_and_non_http_are_rejected_without_a_traceback(
    member, connect, lines
):
    client = await connect()
    client.send("GET", "/version", "X-A: " + "x" * MAX_HEAD_BYTES)
    assert (await client.head()).status == 431
    client = await connect()
    client.writer.write(b"\x16\x03\x01 this is no HTTP\r\n\r\n")
    assert (await client.head()).status == 400
    assert not [line for line in lines if "Traceback" in line or "Error handling" in line]
    assert member.seen == []


# --- served by the proxy itself --------------------------------------------------------


async def test_config_path_lists_the_endpoints(member, client):
    response = await client.request("GET", "/v2/config/local/proxy")
    assert response.status == 200
    assert response.header("content-type") == "text/plain; charset=utf-8"
    assert response.body == b'{"endpoints":["%b"]}\n' % member.url.encode()
    for method in ("PUT", "HEAD"):
        response = await client.request(method, "/v2/config/local/proxy")
        assert (response.status, response.header("allow")) == (405, "GET")
    assert member.seen == []


async def test_proxy_serves_its_own_metrics(member, client):
    await client.request("GET", "/v2/keys/a")
    for method in ("GET", "POST"):
        response = await client.request(method, "/metrics")
        assert response.status == 200
        assert response.header("content-type") == "text/plain; version=0.0.4; charset=utf-8"
    assert b'etcd_proxy_handled_total{code="200",method="GET"} 1.0' in response.body
    assert len(member.seen) == 1


@pytest.mark.parametrize(
    "target", ["/v2/keys/a", "/nowhere", "/metrics", "/v2/config/local/proxy", "*"]
)
async def test_options_is_not_forwarded(member, client, target):
    for _ in range(2):
        response = await client.request("OPTIONS", target)
        assert (response.status, response.body) == (200, b"")
        assert response.header("content-length") == "0"
        assert response.header("server") is None
    assert member.seen == []


@pytest.mark.parametrize("method", ["HEAD", "PUT", "POST", "DELETE", "OPTIONS", "PATCH"])
@pytest.mark.parametrize("target", ["/v2/keys/a", "/v2/config/local/proxy", "/metrics"])
@pytest.mark.parametrize("cors", [(), ("--cors", "*")])
async def test_readonly_proxy_accepts_only_get(tmp_path, method, target, cors):
    flags = ("--proxy", "readonly", *cors)
    async with FakeMember() as member, proxying(tmp_path, member, flags=flags) as (_, connect):
        client = await connect()
        # as in Go, the response to HEAD has no Content-Length if the body would be empty
        expected = {"Date"} if method == "HEAD" else {"Date", "Content-Length"}
        for _ in range(2):
            response = await client.request(method, target)
            assert (response.status, response.body) == (501, b"")
            assert {name.decode() for name in response.headers} == expected
            assert (await client.request("GET", target)).status == 200


@pytest.mark.parametrize(
    ("target", "clean"), [("//version", "/version"), ("/v2/keys/./a?b=c", "/v2/keys/a?b=c")]
)
async def test_unclean_paths_are_redirected(client, target, clean):
    response = await client.request("GET", target)
    assert (response.status, response.header("location")) == (301, clean)
    assert response.body == b'<a href="%b">Moved Permanently</a>.\n\n' % clean.encode()
    response = await client.request("PUT", target)
    assert (response.status, response.body) == (301, b"")


@pytest.mark.parametrize(
    "raw", [b"GET /version HTTP/1.1\r\n\r\n", b"GET /%zz HTTP/1.1\r\nHost: a\r\n\r\n"]
)
async def test_malformed_requests_are_rejected(member, client, raw):
    client.writer.write(raw)
    assert (await client.head()).status == 400
    assert member.seen == []


# --- CORS and access checks ------------------------------------------------------------


async def cors_of(client, target, *headers):
    response = await client.request("GET", target, *headers)
    prefix = "Access-Control-Allow-"
    fields = [(name.decode(), value.decode()) for name, value in response.fields]
    found = [field for field in fields if field[0].startswith(prefix)]
    assert len(found) == len(dict(found)), "each header comes once"
    return {name.removeprefix(prefix): value for name, value in found}


async def test_proxy_sets_cors_headers_for_its_listed_origins(tmp_path):
    raw = OK.replace(b"Content-Type", b"Access-Control-Allow-Origin: http://member\r\nContent-Type")
    flags = ("--cors", "http://a.example")
    ours = {
        "Methods": "POST, GET, OPTIONS, PUT, DELETE",
        "Origin": "http://a.example",
        "Headers": "accept, content-type, authorization",
    }
    async with (
        FakeMember(sends(raw)) as member,
        proxying(tmp_path, member, flags=flags) as (_, connect),
    ):
        client = await connect()
        listed = "Origin: http://a.example"
        for target in ("/v2/keys/a", "/v2/config/local/proxy", "//a"):
            assert await cors_of(client, target, listed) == ours
        # The members may allow an origin that the proxy does not list.
        other = "Origin: http://b.example"
        assert await cors_of(client, "/v2/keys/a", other) == {"Origin": "http://member"}
        assert [seen.headers.get("origin") for seen in member.seen] == [None, "http://b.example"]
        assert (await client.request("PUT", "/v2/keys/a", listed, body=b"value=1")).status == 200
        member.cut()
        for _ in range(2):  # failures carry the headers, too: a page has to see them
            assert await cors_of(client, "/v2/keys/a", listed) == ours


async def test_write_from_a_foreign_origin_returns_403(member, client):
    response = await client.request("PUT", "/v2/keys/a", "Origin: http://evil.example", body=b"v=1")
    assert (response.status, response.body) == (403, FOREIGN_ORIGIN_TEXT)
    assert member.seen == []
    response = await client.request("PUT", "/v2/keys/a", "Origin: http://127.0.0.1")
    assert response.status == 200
    assert member.seen[0].headers.get("origin") is None


async def test_web_ui_is_read_only_through_the_proxy(member, client):
    page = ("Origin: http://127.0.0.1", "Referer: http://127.0.0.1/ui/")
    response = await client.request("PUT", "/v2/keys/a", *page)
    assert (response.status, response.body) == (403, WEB_UI_READ_ONLY_TEXT)
    assert member.seen == []
    assert (await client.request("GET", "/v2/keys/a", *page)).status == 200


async def test_browser_request_with_a_foreign_host_returns_403(client):
    name = "Host: rebound.example"
    response = await client.request("GET", "/v2/keys/a", name, "User-Agent: Mozilla/5.0")
    assert response.status == 403
    assert b"--host-whitelist" in response.body
    assert (await client.request("GET", "/v2/keys/a", name)).status == 200


async def test_connection_over_the_limit_gets_503(tmp_path, monkeypatch):
    monkeypatch.setattr("kvraft.server.proxy.main.connection_cap", lambda: 2)
    more = asyncio.Event()

    async def script(_seen, writer):
        await more.wait()
        writer.write(OK)

    async with FakeMember(script) as member, proxying(tmp_path, member) as (_, connect):
        first = await connect()
        first.send("GET", "/v2/keys/a")
        await until(lambda: bool(member.seen))
        assert (await (await connect()).head()).status == 503
        more.set()
        assert (await first.response()).status == 200
