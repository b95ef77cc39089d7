"""Long polls and streams (etcd-2.3.8.md, sections 10 and 15)."""

import asyncio
import json

import pytest

from kvraft.core.store import limits
from kvraft.core.store.request import Op, Request
from kvraft.core.store.store import Store
from kvraft.lib.go.json_encoding import ESCAPE_SLICE_BYTES, escape
from kvraft.server.http.scheduling import TURN_US
from tests.support.loops import until
from tests.support.raw_http import get, parse_response, put, unchunk

KEY = b"/v2/keys/a"
STREAM = KEY + b"?wait=true&stream=true"


def write(wire, value, path=b"/a"):
    wire.service.commit(Request(Op.SET, path, value), lambda _: None)


def lines(chunks):
    """The values in the documents of a stream that is still open."""
    body, rest = unchunk(chunks + b"0\r\n\r\n")
    assert rest == b""
    return [json.loads(line)["node"]["value"] for line in body.splitlines()]


def test_watch_sends_headers_immediately_and_ends_with_the_event(wire, client):
    head = client.round_trip(get(KEY + b"?wait=true"))
    assert head.endswith(b"Transfer-Encoding: chunked\r\n\r\n")
    assert b"X-Etcd-Index: 3\r\n" in head
    assert wire.service.store.hub.count == 1
    write(wire, b"other", b"/b")
    assert client.take() == b""
    writes = client.transport.writes
    write(wire, b"1")
    whole = parse_response(head + client.take())
    assert client.transport.writes == writes + 1, "the event and the end leave together"
    assert json.loads(whole.body)["node"]["value"] == "1"
    assert wire.service.store.hub.count == 0
    assert client.request(get(KEY)).status == 200, "the connection is kept"


def test_events_of_the_history_are_served_at_once(wire, client):
    write(wire, b"1")
    write(wire, b"2")
    found = client.request(get(KEY + b"?wait=true&waitIndex=4"))
    assert json.loads(found.body)["node"]["value"] == "1"
    head, _, rest = client.round_trip(get(STREAM + b"&waitIndex=4")).partition(b"\r\n\r\n")
    assert lines(rest) == ["1", "2"]
    write(wire, b"3")
    assert lines(client.take()) == ["3"]


def test_stream_complete_header_is_sent_only_on_request(wire):
    """Clients behind a proxy do not see the header, since a proxy may hold events back."""
    opt_in = b"X-Kvraft-Stream: complete"
    proxied = b"X-Forwarded-For: 127.0.0.1"
    for path, headers, expected in (
        (STREAM, (opt_in,), True),
        (STREAM, (), False),
        (STREAM, (opt_in, proxied), False),
        (KEY + b"?wait=true", (opt_in,), False),
    ):
        head = wire.client().round_trip(get(path, *headers))
        assert head.startswith(b"HTTP/1.1 200 OK")
        assert (b"\r\nX-Kvraft-Stream: complete\r\n" in head) is expected
        assert (b"\r\nX-Accel-Buffering: no\r\n" in head) is expected
    head = wire.client().round_trip(get(STREAM, opt_in).replace(b"HTTP/1.1", b"HTTP/1.0"))
    assert head.startswith(b"HTTP/1.0 200 OK")
    assert opt_in not in head


def test_last_replayed_index_is_sent_only_on_request(wire, client):
    opt_in = b"X-Kvraft-Stream: complete"
    for path in (b"/a", b"/a", b"/b"):
        write(wire, b"1", path)
    # These reads must not put the header into the cache of the fast path.
    for _ in range(2):
        client.request(get(KEY, opt_in))
    for target, index in (
        (STREAM + b"&waitIndex=4", 5),
        (STREAM + b"&waitIndex=6", 0),
        (KEY + b"?wait=true&waitIndex=4", 4),
        (KEY + b"?wait=true&waitIndex=6", 0),
    ):
        head = wire.client().round_trip(get(target, opt_in))
        assert b"\r\nX-Kvraft-Replay-Index: %d\r\n" % index in head
        assert b"X-Kvraft" not in wire.client().round_trip(get(target))


def test_overflowed_stream_delivers_queued_events_and_ends_cleanly(wire, client):
    head = client.round_trip(get(STREAM))
    write(wire, b"first")
    client.connection.pause_writing()
    for number in range(limits.WATCH_QUEUE + 50):
        write(wire, b"%d" % number)
    first = client.take()
    assert lines(first) == ["first"]
    client.connection.resume_writing()
    whole = parse_response(head + first + client.take())
    values = [json.loads(line)["node"]["value"] for line in whole.body.splitlines()]
    assert values == ["first", *(str(number) for number in range(limits.WATCH_QUEUE))]
    assert client.request(get(KEY)).status == 200, "a proper end keeps the connection"


def test_stream_pauses_while_the_client_does_not_read(wire, client):
    client.round_trip(get(STREAM))
    transport_write = client.transport.write

    def write_and_pause(data):
        transport_write(data)
        client.connection.pause_writing()

    client.connection.pause_writing()
    for number in range(3):
        write(wire, b"%d" % number)
    client.transport.write = write_and_pause
    for number in range(3):
        assert client.take() == b""
        client.connection.resume_writing()
        assert lines(client.take()) == [str(number)]
    assert wire.service.store.hub.count == 1


def test_simultaneous_events_are_sent_in_one_write(wire, client):
    client.round_trip(get(STREAM))
    for number in range(3):
        wire.service.store.apply(Request(Op.SET, b"/a", b"%d" % number))
    writes = client.transport.writes
    wire.service.wake()
    assert client.transport.writes == writes + 1
    assert lines(client.take()) == ["0", "1", "2"]


def test_disconnect_removes_the_watcher(wire, client):
    client.round_trip(get(STREAM))
    closing = wire.client()
    closing.round_trip(get(KEY + b"?wait=true"))
    assert wire.service.store.hub.count == 2
    client.hang_up()
    assert wire.service.store.hub.count == 1
    assert closing.connection.eof_received() is False, "the transport closes then"
    closing.hang_up()
    assert wire.service.store.hub.count == 0
    write(wire, b"1")


def test_requests_pipelined_after_a_watch_wait_for_its_end(wire, client):
    head = client.round_trip(get(KEY + b"?wait=true") + get(b"/version"))
    write(wire, b"1")
    body, rest = unchunk(client.take())
    assert head.endswith(b"\r\n\r\n")
    assert json.loads(body)["action"] == "set"
    assert parse_response(rest).status == 200


def test_http10_stream_is_not_chunked(wire, client):
    head = client.round_trip(b"GET %b HTTP/1.0\r\n\r\n" % STREAM)
    assert b"Transfer-Encoding" not in head
    write(wire, b"1")
    assert client.take().startswith(b'{"action":"set"')
    client.connection.drain()
    assert client.take() == b""
    assert client.transport.closed


def test_watchers_survive_the_replacement_of_the_store(wire, client):
    client.round_trip(get(STREAM))
    gone = wire.client()
    gone.round_trip(get(STREAM))
    old = wire.service.store
    wire.service.store = Store()
    wire.service.store.index = old.index
    wire.service.store.take_over(old)
    gone.hang_up()
    write(wire, b"1")
    assert lines(client.take()) == ["1"]
    assert wire.service.store.hub.count == 1


def test_drain_closes_idle_connections_and_watches_and_completes_writes(wire, client):
    idle = wire.client()
    head = client.round_trip(get(KEY + b"?wait=true"))
    writing = wire.client()
    wire.service.held = []
    writing.send(put(KEY, b"value=1"))
    asyncio.run(_drain_and_release(wire, [idle, client, writing]))
    assert idle.transport.closed
    assert b"Transfer-Encoding: chunked" in head
    assert client.take() == b"", "a terminating chunk would look like an empty response"
    assert wire.service.store.hub.count == 0
    written = writing.response()
    assert (written.status, written.headers[b"Connection"]) == (201, b"close")
    assert wire.client().take().startswith(b"HTTP/1.1 503 ")


def test_watch_that_starts_during_a_drain_is_closed(wire, client):
    wire.service.ready = False
    client.send(get(KEY + b"?wait=true"))
    wire.port.draining = True
    client.connection.drain()
    wire.service.ready = True
    wire.loop.advance(1)
    assert client.take().endswith(b"Transfer-Encoding: chunked\r\n\r\n")
    assert client.closed
    assert wire.service.store.hub.count == 0


def test_overflowed_long_poll_closes_without_a_body(wire, client):
    client.round_trip(get(KEY + b"?wait=true"))
    (watcher,) = wire.service.store.hub.watchers()
    watcher.overflowed = True
    watcher.owner.watch_ready(watcher)
    assert client.take() == b""
    assert client.closed


async def _drain_and_release(wire, clients):
    draining = asyncio.ensure_future(wire.port.drain(10))
    await until(lambda: clients[0].transport.closed)
    assert not clients[-1].closed
    wire.service.release()
    for each in clients:
        assert each.transport.closed
        assert not each.transport.aborted
        each.hang_up()
    await draining


def test_unfinished_requests_are_aborted_at_the_drain_timeout(wire, client):
    wire.service.held = []
    client.send(put(KEY, b"value=1"))
    asyncio.run(wire.port.drain(0))
    assert client.transport.aborted


LARGE = '<a href="é">\n'.encode() * (ESCAPE_SLICE_BYTES // 4)


@pytest.mark.parametrize("target", [STREAM, KEY + b"?wait=true"])
def test_a_large_event_is_one_chunk_of_several_writes(wire, client, target):
    client.round_trip(get(target))
    wire.port.budget.spend(TURN_US)
    write(wire, LARGE)
    write(wire, b"next", b"/b")
    if target != STREAM:
        assert client.connection.eof_received(), "a long poll that has its event is completed"
    wire.loop.run()
    body = wire.service.store.history.slots[-2].body()
    end = b"" if target == STREAM else b"0\r\n\r\n"
    assert client.take() == b"%x\r\n%b\r\n%b" % (len(body), body, end)
    assert client.transport.writes > 4


def test_large_and_small_events_keep_their_order(wire, client):
    client.round_trip(get(STREAM))
    client.connection.pause_writing()
    values = [b"1", LARGE, b"2", b"3", LARGE]
    for value in values:
        write(wire, value)
    client.connection.resume_writing()
    wire.loop.run()
    assert lines(client.take()) == [value.decode() for value in values]


@pytest.mark.parametrize("does_leave", [False, True])
def test_a_large_event_stays_encoded_only_until_its_last_reader_has_it(wire, client, does_leave):
    slow = wire.client()
    for each in (client, slow):
        each.round_trip(get(STREAM))
    wire.port.budget.spend(TURN_US)
    write(wire, LARGE)
    event = wire.service.store.history.slots[-1]

    def write_and_pause(data, write=slow.transport.write):
        write(data)
        slow.connection.pause_writing()

    slow.transport.write = write_and_pause
    wire.loop.run()
    assert lines(client.take()) == [LARGE.decode()]
    assert event._long_body.reader_count == 1
    del slow.transport.write
    if does_leave:
        slow.connection.connection_lost(None)
    else:
        slow.connection.resume_writing()
        wire.loop.run()
        assert lines(slow.take()) == [LARGE.decode()]
    assert event._long_body is None


@pytest.mark.parametrize(
    ("count", "is_evicted", "is_closed"), [(17, True, True), (16, True, False), (17, False, False)]
)
def test_a_slow_client_keeps_few_values_beyond_the_history(
    wire, client, count, is_evicted, is_closed
):
    client.round_trip(get(STREAM))
    client.connection.pause_writing()
    value = bytes(1 << 20)
    for _ in range(count):
        write(wire, value)
    for _ in range(limits.HISTORY_EVENTS * is_evicted):
        write(wire, b"other", b"/b")
    write(wire, b"next")
    wire.loop.run()
    assert client.transport.closed is is_closed


def test_every_response_with_a_large_value_is_encoded_in_slices(wire, client):
    def response_to(sent):
        client.transport.writes = 0
        client.send(sent)
        wire.loop.run()
        assert client.transport.writes > 4
        assert (wire.port.unsent_bytes, wire.service.store.views.any_open()) == (0, False)
        response = parse_response(client.take())
        return response.status, response.body

    value, history = escape(LARGE), wire.service.store.history.slots
    node = b'{"key":"/a","value":"%b","modifiedIndex":4,"createdIndex":4}' % value
    assert response_to(put(KEY, b"value=" + LARGE)) == (201, history[-1].body())
    assert response_to(get(KEY)) == (200, b'{"action":"get","node":%b}\n' % node)
    listing = b'{"action":"get","node":{"dir":true,"nodes":[%b]}}\n' % node
    assert response_to(get(b"/v2/keys/")) == (200, listing)
    error = b'{"errorCode":101,"message":"Compare failed","cause":"[x != %b]","index":4}\n' % value
    assert response_to(put(KEY, b"prevValue=x")) == (412, error)
    assert response_to(put(KEY, b"value=1&ttl=5")) == (200, history[-1].body())


def test_a_waiting_job_runs_between_the_pieces_of_a_large_event(wire, client):
    client.round_trip(get(STREAM))
    seen = []
    wire.port.budget.later(lambda: seen.append(client.take()))
    write(wire, LARGE[: ESCAPE_SLICE_BYTES + 14])
    wire.loop.run()
    assert seen == [b""]
    assert len(lines(client.take())) == 1


def test_head_of_a_large_value_keeps_an_http_1_0_connection(wire, client):
    write(wire, LARGE)
    client.send(b"HEAD %b HTTP/1.0\r\nConnection: keep-alive\r\n\r\n" % KEY)
    wire.loop.run()
    assert client.take().endswith(b"Connection: keep-alive\r\n\r\n")
    assert client.request(get(b"/v2/keys/b")).status == 404
