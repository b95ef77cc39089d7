"""The routes of a real member over HTTP/2, frame by frame."""

import asyncio
import json

import pytest
import pytest_asyncio

from kvraft.lib.http.guards import Guards
from kvraft.server.http import http2_frames as h2
from kvraft.server.http.header_blocks import encode_block
from kvraft.server.http.http2_request import HIGH_WATER_BYTES
from tests.server import gateway_client as http1
from tests.server import grpc_client as grpc
from tests.server.grpc_client import FORM, STREAM, MixedClient
from tests.server.http import frames
from tests.server.v3.transports import without_leaks
from tests.support.loops import until
from tests.support.raw_http import request

pytestmark = [pytest.mark.ci, pytest.mark.asyncio]


@pytest_asyncio.fixture
async def server(tmp_path):
    async with without_leaks(tmp_path) as server:
        slots = server.port.max_connections
        yield server
    assert server.port.max_connections == slots


async def test_responses_equal_those_of_http_1(server):
    client, other = server.connect(MixedClient), server.connect(http1.Client)
    await client.set(b"v" * 100_000)
    for method, path in [
        *(("GET", path) for path in ("/version", "/health", "/v2/keys/k", "/v2/keys/none")),
        *(("GET", path) for path in ("/v2/keys/?recursive=true", "/v2//keys/é", "/nothing")),
        ("TRACE", "/v2/keys/k"),
        ("POST", "/v3/kv/range"),
    ]:
        expected = await other.request(request(method.encode(), path.encode()))
        fields, body = await client.response(client.begin(method, path))
        assert (int(fields[":status"]), body) == (expected.status, expected.body)
        assert "transfer-encoding" not in fields
    assert await client.status(client.open(grpc.RANGE, grpc.GET)) == grpc.OK


async def test_a_head_request_gets_only_headers(server):
    client = server.connect(MixedClient)
    await client.set(b"v")
    fields, body = await client.response(client.begin("HEAD", "/v2/keys/k"))
    assert (fields[":status"], fields["content-type"], body) == ("200", "application/json", b"")


async def test_a_request_needs_no_authority(server):
    client = server.connect(MixedClient)
    block = encode_block([(b":method", b"GET"), (b":scheme", b"https"), (b":path", b"/version")])
    client.send_only(frames.Frame(h2.HEADERS, h2.END_HEADERS | h2.END_STREAM, 1, block))
    assert (await client.response(1))[0][":status"] == "200"


async def test_large_bodies_and_urls_are_served(server):
    client, body = server.connect(MixedClient), b"value=" + b"v" * 1_000_000
    fields = {"content_type": FORM, "content_length": str(len(body)), "expect": "100-continue"}
    stream = client.begin("PUT", "/v2/keys/k", None, 0, **fields)
    await until(lambda: client.payloads(stream, h2.HEADERS) == [{":status": "100"}])
    client.send_only(*frames.data(stream, body, h2.END_STREAM))
    assert json.loads((await client.response(stream))[1])["node"]["value"] == "v" * 1_000_000
    assert await client.status_of("PUT", "/v2/keys/other?value=" + "v" * 60_000) == "201"


async def test_an_early_response_lets_the_upload_finish(server):
    client = server.connect(MixedClient)
    stream = client.begin("PUT", "/nothing", None, 0, content_length="3", expect="unknown")
    assert (await client.response(stream))[0][":status"] == "417"
    client.send_only(*frames.data(stream, b"abc", h2.END_STREAM))
    assert await client.status_of("GET", "/version") == "200"
    assert not client.payloads(stream, h2.RST_STREAM)
    [credit] = client.payloads(stream, h2.WINDOW_UPDATE)
    assert client.protocol.stream_window + int.from_bytes(credit) == (1 << 31) - 1


async def test_host_and_origin_checks_apply(server):
    server.port.guards = Guards(["member.test"])
    client = server.connect(MixedClient)
    for host, origin, status in [
        ("member.test", "https://member.test", "201"),
        ("member.test", "https://other.test", "403"),
        ("other.test", "https://other.test", "403"),
        ("a b", "https://a b", "400"),
    ]:
        fields = {":authority": host, "origin": origin}
        assert await client.status_of("POST", "/v2/keys/queue", **fields) == status


@pytest.mark.parametrize(
    ("path", "body", "fields"),
    [
        ("/v2/keys/k HTTP/1.1\r\nHost: localhost\r\n\r\nPUT /v2/keys/k", None, {}),
        ("/v2/keys/k", None, {"a": "b\r\nc: d"}),
        ("/v2/keys/k", None, {"A": "b"}),
        ("/v2/keys/k", None, {":status": "200"}),
        ("/v2/keys/k", b"0\r\n\r\n", {"transfer_encoding": "chunked"}),
        ("/v2/keys/k", b"a", {"content_length": "+1"}),
        ("/v2/keys/k", b"ab", {"content_length": "1"}),
        ("/v2/keys/k", b"ab", {"content_length": "3"}),
        ("/v2/keys/k", None, {"content_length": "3"}),
    ],
)
async def test_a_malformed_request_is_not_executed(server, path, body, fields):
    client = server.connect(MixedClient)
    assert await client.reset_code(client.begin("PUT", path, body, **fields)) == h2.PROTOCOL_ERROR
    assert await client.status_of("GET", "/v2/keys/k?quorum=true") == "404"


@pytest.mark.parametrize("preface", [h2.RELAYED_PREFACE, h2.READ_ONLY_PREFACE], ids=["rw", "ro"])
async def test_a_relayed_connection_serves_only_grpc(server, preface):
    client = server.connect(frames.Client)
    put = frames.headers(1, "/v2/keys/k", h2.END_STREAM, content_type=FORM)
    client.protocol.data_received(preface + bytes(frames.Frame(h2.SETTINGS)) + bytes(put))
    await until(lambda: b":status\x03415" in client.sent)


async def test_a_slow_watcher_pauses_its_stream_and_misses_nothing(server):
    watcher, writer = server.connect(MixedClient), server.connect(MixedClient)
    watcher.send_only(frames.initial_window(0))
    stream = await watcher.watch()
    for _ in range(4):
        await writer.set(b"v" * HIGH_WATER_BYTES)
    await until(lambda: watcher.protocol.held_bytes)
    assert watcher.protocol.held_bytes < 3 * HIGH_WATER_BYTES
    watcher.send_only(frames.window_update(stream, 1 << 20))
    await until(lambda: watcher.body(stream).count(b"\n") == 4)


async def test_a_stalled_response_is_reset(server):
    client = server.connect(MixedClient)
    client.send_only(frames.initial_window(0))
    stream = client.begin("GET", "/version")
    await until(lambda: server.port.unsent_bytes)
    client.protocol.check_deadline(server.port.now_s + server.port.timeouts.stall_s + 1)
    assert await client.reset_code(stream) == h2.CANCEL


async def test_an_unfinished_request_times_out(server):
    client = server.connect(MixedClient)
    stream = client.begin("PUT", "/v2/keys/k", b"val", 0)
    await until(lambda: server.port.buffered_bytes)
    client.protocol.check_deadline(server.port.now_s + server.port.timeouts.request_s + 1)
    assert await client.reset_code(stream) == h2.INTERNAL_ERROR


async def test_concurrent_requests_count_toward_the_connection_limit(server):
    client, port = server.connect(MixedClient), server.port
    others = port.max_connections - 2
    port.max_connections -= others
    watches = [await client.watch() for _ in range(2)]
    assert await client.status_of("GET", "/version") == "503"
    client.send_only(frames.reset(watches[0]))
    assert await client.status_of("GET", "/version") == "200"
    port.max_connections += others


async def test_a_stop_ends_a_watch_after_its_queued_events(server):
    watcher, writer = server.connect(MixedClient), server.connect(MixedClient)
    watcher.send_only(frames.initial_window(0))
    stream = await watcher.watch()
    await writer.set(b"last")
    await until(lambda: watcher.protocol.held_bytes)
    watcher.protocol.drain()
    watcher.send_only(frames.window_update(stream, 1 << 20))
    await until(lambda: watcher.eof_sent)
    assert b'"value":"last"' in watcher.body(stream)


async def test_clients_may_disconnect_at_any_step(server):
    await server.connect(MixedClient).set(b"v" * 100_000)
    for iterations in (0, 1, 2, 5, 40):
        client = server.connect(MixedClient)
        client.send_only(frames.initial_window(10))
        client.begin("GET", STREAM)
        client.begin("GET", "/v2/keys/k")
        client.begin("PUT", "/v2/keys/other", b"value=v", content_type=FORM)
        client.begin("PUT", "/v2/keys/other", b"value=v", 0)
        client.begin("POST", "/v3/watch", b'{"create_request":{"key":"aw=="}}', 0)
        client.send_only(frames.Frame(h2.HEADERS, 0, 99, b"unfinished"))
        for _ in range(iterations):
            await asyncio.sleep(0)
        client.hang_up()
        await server.released()


async def test_a_stream_of_the_gateway_is_full_duplex(server):
    client = server.connect(MixedClient)
    stream = client.begin("POST", "/v3/lease/keepalive", b'{"ID":1}', 0)
    await until(lambda: client.body(stream))
    client.send_only(*frames.data(stream, b'{"ID":2}', h2.END_STREAM))
    lines = (await client.response(stream))[1].splitlines()
    assert [json.loads(line)["result"]["ID"] for line in lines] == ["1", "2"]
