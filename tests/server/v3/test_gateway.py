"""The JSON gateway of a real member, byte for byte."""

import asyncio
import json
from base64 import b64encode

import pytest
import pytest_asyncio

from kvraft.core.mvcc import errors
from kvraft.lib.http.guards import Guards
from kvraft.server.v3.gateway import BINARY_RESPONSE, MAX_CHUNK_BYTES, MAX_JOINED_BYTES
from tests.server.gateway_client import GET, WATCH, Client, chunk, open_body, post
from tests.server.v3.transports import without_leaks
from tests.support.loops import until
from tests.support.raw_http import parse_response, request

pytestmark = [pytest.mark.ci, pytest.mark.asyncio]


def put(value, key=b"k"):
    return post(b"kv/put", b'{"key":"%b","value":"%b"}' % (b64encode(key), b64encode(value)))


GET_ALL = post(b"kv/range", b'{"key":"AA==","range_end":"AA=="}')
LOCK = post(b"lock/lock", b'{"name":"bA=="}')


@pytest_asyncio.fixture
async def server(tmp_path):
    async with without_leaks(tmp_path) as server:
        yield server


async def test_pipelined_requests_are_served_in_order(server):
    renewals = post(b"lease/keepalive", b'{"ID":1} {"ID":"2"}')
    sent = [put(b"1"), renewals, post(b"kv/put"), GET.replace(b"v3", b"v3beta")]
    sent += [post(b"kv/nothing"), request(b"GET", b"/v3/kv/range"), GET.replace(b"v3", b"v3alpha")]
    responses = await server.connect(Client).responses(b"".join(sent))
    assert [response.status for response in responses] == [200, 200, 400, 200, 404, 405, 404]
    lines = responses[1].body.splitlines()
    assert [json.loads(line)["result"]["ID"] for line in lines] == ["1", "2"]
    message = errors.EMPTY_KEY[1]
    assert list(responses[2].document.items()) == [
        ("error", message),
        ("code", 3),
        ("message", message),
    ]
    assert responses[3].document["kvs"][0]["value"] == "MQ=="


async def test_a_websocket_gets_the_reason(server):
    headers = b"Connection: Upgrade", b"Upgrade: websocket", b"Sec-WebSocket-Key: a2V5"
    [response] = await server.connect(Client).responses(
        request(b"GET", b"/v3/watch", None, *headers)
    )
    assert (response.status, response.document["code"]) == (501, 12)
    assert "WebSocket" in response.document["message"]


async def test_invalid_bodies_are_rejected(server):
    client = server.connect(Client)
    for sent, status, text in [
        (post(b"kv/put", b"{"), 400, "invalid JSON"),
        (post(b"watch", b'{"create_request":1}'), 400, "must be a JSON object"),
        (post(b"lease/keepalive", b"null" * 16_002), 400, "too many operations"),
        (post(b"kv/put", b" " * 600_000), 400, "key is not provided"),
        (post(b"kv/put", b" " * 600_000 + b"{"), 400, "invalid JSON"),
        (post(b"kv/txn", b'{"Compare":[{}]}'), 400, 'unknown field "Compare"'),
        (post(b"kv/put", b" " * 600_000 + b'{"Value":"eA=="}'), 400, 'unknown field "Value"'),
        (put(bytes(1_600_000)), 400, "request is too large"),
        (put(bytes(2_200_000)), 429, "larger than max"),
        (post(b"kv/put", bytes(server.port.max_body_bytes + 1)), 429, "larger than max"),
    ]:
        response = await client.request(sent)
        assert (response.status, text in response.document["message"]) == (status, True)
        await server.released()


async def test_data_after_a_valid_request_is_ignored(server):
    response = await server.connect(Client).request(post(b"lease/grant", b'{"TTL":6e1}\0'))
    assert (response.status, response.document["TTL"]) == (200, "60")


async def test_foreign_hosts_and_origins_are_rejected(server):
    server.port.guards = Guards(["member.test"])
    client = server.connect(Client)
    for host, origin, status in [
        (b"member.test", b"http://member.test", 200),
        (b"member.test", b"http://other.test", 403),
        (b"other.test", b"http://other.test", 403),
    ]:
        sent = post(b"maintenance/status", b"", b"Origin: " + origin, host=b"Host: %b\r\n" % host)
        assert (await client.request(sent)).status == status


async def test_http_1_0_watch_response_is_not_chunked(server):
    watcher, writer = server.connect(Client), server.connect(Client)
    await watcher.watch(WATCH.replace(b"HTTP/1.1", b"HTTP/1.0"))
    assert (await writer.request(put(b"1").replace(b"HTTP/1.1", b"HTTP/1.0"))).status == 200
    assert writer.closed
    await until(lambda: b"events" in watcher.sent)
    lines = watcher.sent.partition(b"\r\n\r\n")[2].splitlines()
    assert ["events" in json.loads(line)["result"] for line in lines] == [False, True]


@pytest.mark.parametrize("size", [1, 30_000])
async def test_watchers_share_an_event_only_within_their_encoding(server, size):
    first, binary, last, writer = (server.connect(Client) for _ in range(4))
    await first.watch()
    create = b'{"create_request":{"key":"aw=="}}'
    binary.protocol.data_received(post(b"watch", create, b"Accept: " + BINARY_RESPONSE))
    await until(lambda: binary.sent)
    await last.watch()
    value = b"value" * size
    await writer.request(put(value))
    end = b'"value":"%b"}}]}}\n\r\n' % b64encode(value)
    await until(lambda: end in first.sent and end in last.sent and value in binary.sent)


async def test_a_waiting_call_ends_at_its_deadline(server):
    assert (await server.connect(Client).request(LOCK)).status == 200
    with_deadline = post(b"lock/lock", b'{"name":"bA=="}', b"Grpc-Timeout: 1m")
    response = await server.connect(Client).request(with_deadline)
    assert (response.status, json.loads(response.body)["code"]) == (504, 4)


async def test_a_half_close_ends_only_open_ended_calls(server):
    watcher = server.connect(Client)
    await watcher.watch()
    assert not watcher.protocol.eof_received()
    watcher.hang_up()
    for queued in (b"", WATCH, LOCK):
        client = server.connect(Client)
        await server.backend.wait_for_turn()
        client.protocol.data_received(put(b"1") + queued)
        assert client.protocol.eof_received()
        assert [response.status for response in await client.responses()] == [200]
        await server.released()


async def test_clients_may_disconnect_at_any_step(server):
    await server.connect(Client).request(put(bytes(100_000)))
    for iterations in (0, 1, 2, 3, 5, 8, 40):
        clients = []
        for sent in (put(b"1", b"other"), GET + GET, WATCH + GET, LOCK, LOCK, GET[:-1]):
            clients.append(server.connect(Client))
            clients[-1].is_slow = True
            clients[-1].protocol.data_received(sent)
        for _ in range(iterations):
            await asyncio.sleep(0)
        for client in clients:
            client.hang_up()
        await server.released()


async def test_slow_watcher_receives_all_events_and_the_stop_error(server):
    watcher, writer = server.connect(Client), server.connect(Client)
    await watcher.watch()
    watcher.is_slow = True
    for _ in range(4):
        await writer.request(put(bytes(30_000)))
        await until(lambda: server.port.unsent_bytes)
    assert server.port.unsent_bytes < 41_000
    watcher.catch_up()
    await until(lambda: watcher.sent.count(b"mod_revision") == 4)
    watcher.protocol.drain()
    assert watcher.closed
    lines = parse_response(bytes(watcher.sent)).body.splitlines(keepends=True)
    assert all(b"%x\r\n%b\r\n" % (len(line), line) in watcher.sent for line in lines)
    stopped = {"grpc_code": 14, "http_code": 503, "message": errors.STOPPED[1], "code": 14}
    assert json.loads(lines[-1]) == {"error": {**stopped, "http_status": "Service Unavailable"}}


async def test_a_response_that_is_written_in_pieces_is_one_chunk(server):
    client, value = server.connect(Client), bytes(MAX_JOINED_BYTES // 2)
    for key in (b"a", b"b", b"c"):
        await client.request(put(value, key))
    client.is_slow = True
    client.protocol.data_received(GET_ALL)
    await until(lambda: client.sent)
    assert len(client.sent) < MAX_JOINED_BYTES
    client.catch_up()
    await until(client.protocol.is_evictable)
    body = parse_response(bytes(client.sent)).body
    assert [kv["value"] for kv in json.loads(body)["kvs"]] == [b64encode(value).decode()] * 3
    assert client.sent.endswith(b"\r\n\r\n" + chunk(body) + chunk(b""))


async def test_a_large_response_waits_for_its_reader(server):
    reader, disconnecting = server.connect(Client), server.connect(Client)
    for key in (b"a", b"b", b"c"):
        await reader.request(put(bytes(MAX_CHUNK_BYTES // 3), key))
    for client in reader, disconnecting:
        client.is_slow = True
        client.protocol.data_received(GET_ALL)
    calls = server.member.running.v3._gateway_calls
    await until(lambda: sum(bool(call._paused_since_s) for call in calls) == 2)
    assert server.port.unsent_bytes > 2 * MAX_CHUNK_BYTES
    disconnecting.hang_up()
    assert len(reader.sent) < MAX_CHUNK_BYTES
    (call,) = calls
    reader.catch_up()
    (response,) = await reader.responses()
    assert call._client_s > 0  # a slow request is then blamed on the client
    assert [len(kv["value"]) for kv in response.document["kvs"]] == [1864136] * 3


async def test_open_ended_calls_are_not_slow_requests(server, caplog):
    server.port.slow.limit_s = 0.0
    client = server.connect(Client)
    await client.request(LOCK)
    await client.request(GET)
    await client.watch()
    client.protocol.drain()
    slow = [line.split()[3] for line in caplog.messages if line.startswith("slow request")]
    assert slow == ["/v3/kv/range"]


async def test_waiting_request_counts_toward_buffered_bytes(server):
    body = b'{"name":"%b"}' % b64encode(bytes(10_000))
    server.connect(Client).protocol.data_received(post(b"election/observe", body))
    await until(lambda: server.backend.call_count and server.port.buffered_bytes == len(body))


async def test_full_request_buffers_reject_a_body_of_many_requests(server):
    client = server.connect(Client)
    server.port.request_buffers.limit_bytes = -1
    sent = [post(b"lease/keepalive", b'{"ID":1}' * count) for count in (100, 2)]
    assert [each.status for each in await client.responses(b"".join(sent))] == [429, 200]


async def test_a_watch_takes_requests_while_its_body_is_open(server):
    watcher = server.connect(Client)
    await watcher.watch(open_body(b"watch", b'{"create_request":{"key":"aw=="}}\n{"cancel_re'))
    await server.connect(Client).request(put(b"1"))
    await until(lambda: b'"events"' in watcher.sent)
    for part in (b'quest":{}', b"}\n"):
        watcher.protocol.data_received(chunk(part))
        await asyncio.sleep(0)
    await until(lambda: b'"canceled":true' in watcher.sent)


async def test_a_connection_is_reused_after_an_open_body(server):
    client = server.connect(Client)
    client.protocol.data_received(open_body(b"lease/keepalive", b'{"ID":1}'))
    await until(lambda: b'"ID":"1"' in client.sent)
    renewals, get = await client.responses(chunk(b'{"ID":2}') + chunk(b"") + GET)
    assert (len(renewals.body.splitlines()), get.status) == (2, 200)


async def test_an_invalid_request_in_an_open_body_ends_the_call(server):
    client = server.connect(Client)
    await client.watch(open_body(b"watch", b'{"create_request":{"key":"aw=="}}'))
    response = await client.request(chunk(b'{"create_request":1}'))
    assert json.loads(response.body.splitlines()[-1])["error"]["code"] == 3
    assert (await client.request(chunk(b'{"ID":2}') + chunk(b"") + GET)).status == 200


async def test_oversized_message_in_a_streaming_body_is_rejected(server):
    client = server.connect(Client)
    await client.watch(open_body(b"watch", b'{"create_request":{"key":"aw=="}}{'))
    response = await client.request(chunk(b" " * 2 * server.backend.max_message_bytes))
    assert json.loads(response.body.splitlines()[-1])["error"]["code"] == 8


@pytest.mark.parametrize(("key", "status"), [("aw==", 200), ("?", 400)])
async def test_long_txn_is_applied_only_if_valid(server, key, status):
    reads = [{"request_txn": {"failure": [{"request_range": {"key": "aw=="}}] * 30}}] * 30
    body = json.dumps({"success": [*reads, {"request_put": {"key": key}}]}).encode()
    response = await server.connect(Client).request(post(b"kv/txn", body))
    assert (response.status, server.backend.store.keyspace.puts) == (status, status == 200)
