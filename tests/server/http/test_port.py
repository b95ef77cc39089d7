"""Limits that hold for all clients together, and the shorter timeouts near them."""

import resource

import pytest

from kvraft.lib import limits as shared_limits
from kvraft.lib.http import slots
from kvraft.lib.http.slots import NORMAL_TIMEOUTS, PRESSURE_TIMEOUTS, connection_cap
from kvraft.server.http.scheduling import TURN_US
from tests.support.raw_http import FORM_TYPE, get, parse_responses, put, request

KEY = b"/v2/keys/a"


@pytest.mark.parametrize("connection", [b"close", b"keep-alive"])
def test_a_client_times_out_only_once_it_stops_reading(wire, client, connection):
    wire.port.start()
    client.send(get(KEY, b"Connection: " + connection))
    for unsent in (3000, 2000, 1000):
        client.transport.unsent = unsent
        wire.loop.advance(slots.STALL_TIMEOUT_S - 5)
        assert (client.transport.aborted, wire.port.unsent_bytes) == (False, unsent)
    wire.loop.advance(10)
    assert client.transport.aborted


def test_under_pressure_reading_a_little_does_not_extend_the_timeout(wire, client):
    wire.port.max_connections = 1
    wire.port.start()
    client.send(get(KEY))
    for second in range(slots.PRESSURE_STALL_TIMEOUT_S + 2):
        client.transport.unsent = 1000 - second
        wire.loop.advance(1)
        assert not wire.port.make_room(), "an eviction would truncate the response"
    assert client.transport.aborted


def test_idle_and_slow_clients_time_out_sooner_near_the_connection_limit(wire):
    wire.port.start()
    wire.port.max_connections = 10
    idle = [wire.client() for _ in range(6)]
    slow, watching = wire.client(), wire.client()
    slow.send(b"GET / HT")
    watching.send(get(KEY + b"?wait=true"))
    wire.loop.advance(slots.PRESSURE_IDLE_TIMEOUT_S + 3)
    assert not any(client.closed for client in (*idle, slow)), "8 of 10: there is room"
    more = wire.client()
    wire.loop.advance(1.5)
    assert wire.port.timeouts is PRESSURE_TIMEOUTS
    assert all(client.closed for client in (*idle, slow))
    assert not watching.closed
    assert not more.closed, "it has just connected"
    for client in (*idle, slow):
        client.hang_up()
    wire.loop.advance(1.1)
    assert wire.port.timeouts is NORMAL_TIMEOUTS


def test_timeouts_continue_after_a_check_has_failed(wire, caplog):
    wire.port.start()
    broken, idle = wire.client(), wire.client()
    broken.connection.pause_writing()
    broken.transport.get_write_buffer_size = lambda: 1 // 0
    wire.loop.advance(1.1)
    assert broken.transport.aborted
    assert "ZeroDivisionError" in caplog.text
    broken.hang_up()
    wire.loop.advance(slots.IDLE_TIMEOUT_S + 2)
    assert idle.closed


def test_new_connections_evict_idle_ones(wire):
    wire.port.start()
    wire.port.max_connections = 4
    silent, slow, watching = wire.client(), wire.client(), wire.client()
    slow.send(b"GET / HT")
    watching.send(get(KEY + b"?wait=true"))
    busy = wire.client()
    wire.loop.advance(1.1)
    wire.service.held = []
    busy.send(put(KEY, b"value=1"))
    newcomers = [wire.client() for _ in range(3)]
    assert silent.transport.aborted
    assert slow.transport.aborted
    assert not watching.closed
    assert not busy.closed, "it sent a request after the last sweep"
    assert [client.request(get(KEY)).status for client in newcomers[:2]] == [404, 404]
    assert newcomers[2].take().startswith(b"HTTP/1.1 503 ")
    wire.service.release()


def test_the_longest_idle_connection_is_evicted_first(wire):
    wire.port.start()
    clients = [wire.client() for _ in range(20)]
    wire.loop.advance(1)
    for each in clients[:7] + clients[8:]:
        assert each.request(get(KEY)).status == 404
    wire.port.max_connections = len(clients)
    wire.loop.advance(1)
    assert wire.client().request(get(KEY)).status == 404
    assert [each for each in clients if each.closed] == [clients[7]]


def test_full_buffers_disconnect_slow_clients_but_not_idle_ones(wire):
    wire.port.request_buffers.limit_bytes = 70_000
    wire.port.start()
    idle, slow = wire.client(), wire.client()
    slow.send(b"GET / HTTP/1.1\r\nX: " + b"x" * 60_000)
    wire.loop.advance(slots.PRESSURE_HEAD_TIMEOUT_S + 3)
    assert slow.closed
    assert idle.request(get(KEY)).status == 404


def test_connections_far_beyond_the_limit_are_aborted_without_a_response(wire, monkeypatch):
    monkeypatch.setattr("kvraft.server.http.connection.MAX_REJECTED_CONNECTIONS", 2)
    wire.port.max_connections = 1
    clients = [wire.client() for _ in range(4)]
    assert clients[0].request(get(KEY)).status == 404
    assert all(client.take().startswith(b"HTTP/1.1 503 ") for client in clients[1:3])
    assert clients[3].transport.aborted
    assert clients[3].take() == b""


def test_headers_count_toward_the_request_buffer_limit(wire):
    wire.port.request_buffers.limit_bytes = 100_000
    first, second = wire.client(), wire.client()
    for client in (first, second):
        client.send(b"GET / HTTP/1.1\r\nX: " + b"x" * 60_000)
    assert not first.closed
    assert second.take().startswith(b"HTTP/1.1 503 ")
    first.hang_up()
    assert wire.port.buffered_bytes == 0


@pytest.mark.parametrize(
    "data",
    [
        b"GET /" + b"a" * 60_000,
        b"GET / HTTP/1.1\r\n" + b"X: y\r\n" * 400,
        get(KEY + b"?wait=true") + get(KEY, *[b"X: y"] * 400),
    ],
    ids=["request line", "many fields", "queued request"],
)
def test_a_head_that_waits_counts_with_its_memory(wire, data):
    wire.port.request_buffers.limit_bytes = 100_000
    client = wire.client()
    client.send(data)
    assert wire.port.buffered_bytes > 60_000
    client.hang_up()
    assert wire.port.buffered_bytes == 0


def test_full_buffers_reject_a_request_that_would_wait(wire):
    wire.port.request_buffers.limit_bytes = -1
    wire.service.held = []
    client, unfinished = wire.client(), wire.client()
    client.send(put(KEY, b"value=1") + get(KEY) + get(KEY, *[b"X: y"] * 100))
    unfinished.send(b"GET /")
    wire.service.release()
    wire.loop.run()
    served, _, rejected = client.take().partition(b"HTTP/1.1 503 ")
    assert [response.status for response in parse_responses(served)] == [201, 200]
    assert rejected
    assert unfinished.take().startswith(b"HTTP/1.1 503 ")
    assert wire.port.buffered_bytes == 0


def test_a_long_form_counts_until_it_is_parsed_and_is_then_freed(wire, client):
    wire.service.held, counted = [], []
    client.connection.data_received(put(KEY, b"value=" + b"v" * 100_000))
    wire.port.budget.later(lambda: counted.append(wire.port.buffered_bytes))
    wire.loop.run()
    assert counted[0] > 200_000
    assert (len(wire.service.held), wire.port.buffered_bytes, client.connection.body) == (1, 0, b"")


def test_large_headers_count_while_their_request_waits(wire):
    wire.port.request_buffers.limit_bytes = 5000
    first, second, usual = (wire.client() for _ in range(3))
    for client in (first, second):
        client.send(get(KEY + b"?wait=true", b"Connection: close", b"X: " + b"x" * 6000))
    assert second.take().startswith(b"HTTP/1.1 503 ")
    assert usual.request(get(KEY, b"Connection: close")).status == 404
    wire.client().request(put(KEY, b"value=1"))
    wire.loop.run()
    assert (parse_responses(first.take())[0].status, wire.port.buffered_bytes) == (200, 0)


def test_unparsed_input_is_limited_unless_it_is_small(wire):
    wire.port.unparsed_buffers.limit_bytes = 100_000
    clients = [wire.client() for _ in range(3)]
    wire.port.budget.spend(TURN_US + 1)
    for client, size in zip(clients, (90_000, 90_000, 10), strict=True):
        client.connection.data_received(put(KEY, b"value=" + b"v" * size))
    wire.loop.run()
    assert [client.take()[9:11] for client in clients] == [b"20", b"50", b"20"]
    assert wire.port.unparsed_buffers.used_bytes == 0


def test_unread_events_count_before_the_transport_pauses(wire, client):
    wire.port.response_buffers.limit_bytes = 5000
    wire.port.start()
    client.send(get(KEY + b"?wait=true&stream=true"))
    for unsent, aborted in ((4000, False), (6000, True)):
        client.transport.unsent = unsent
        wire.loop.advance(1.1)
        assert client.transport.aborted is aborted


def test_pipelined_requests_are_limited_in_bytes(wire, monkeypatch):
    monkeypatch.setattr("kvraft.server.http.connection.MAX_PIPELINED_BYTES", 50_000)
    wire.service.held = []
    client = wire.client()
    body = b"value=" + b"v" * 20_000
    client.send(put(KEY, body))
    assert wire.port.buffered_bytes == 0, "the first request is already proposed"
    for _ in range(3):
        assert client.transport.reading
        client.send(put(KEY, body))
    assert not client.transport.reading
    assert wire.port.buffered_bytes > 60_000
    while client.connection._waiting or wire.service.held:
        wire.service.release()
    wire.loop.run()
    assert len(parse_responses(client.take())) == 4
    assert client.transport.reading
    assert wire.port.buffered_bytes == 0


def test_pipelined_requests_are_dropped_on_disconnect(wire):
    wire.service.held = []
    client = wire.client()
    client.send(put(KEY, b"value=1") + put(KEY, b"value=2"))
    client.send(request(b"PUT", KEY, None, FORM_TYPE[:-2], b"Content-Length: 100"))
    assert wire.port.buffered_bytes > 0
    client.hang_up()
    assert wire.port.buffered_bytes == 0
    wire.service.release()


def test_unsent_responses_are_limited(wire):
    wire.port.response_buffers.limit_bytes = 100_000
    clients = [wire.client() for _ in range(3)]
    for client in clients[:2]:
        client.transport.unsent = 40_000
        client.connection.pause_writing()
    for _ in range(10):
        clients[0].connection.resume_writing()
        clients[0].connection.pause_writing()
    assert wire.port.unsent_bytes == 80_000, "repeated pauses count once"
    clients[2].transport.unsent = 40_000
    clients[2].connection.pause_writing()
    assert clients[2].transport.aborted
    clients[2].hang_up()
    assert wire.port.unsent_bytes == 80_000
    assert wire.client().request(get(KEY)).status == 404
    wire.port.start()
    clients[0].transport.unsent = 10_000
    wire.loop.advance(1.1)
    assert wire.port.unsent_bytes == 50_000, "each sweep counts again"
    for client in clients[:2]:
        client.hang_up()
    assert wire.port.unsent_bytes == 0


def test_sweep_runs_in_slices(wire, monkeypatch):
    monkeypatch.setattr("kvraft.lib.http.slots.SWEEP_SLICE", 10)
    clients = [wire.client() for _ in range(35)]
    wire.loop.now += slots.IDLE_TIMEOUT_S + 1
    wire.port.start()
    assert sum(client.closed for client in clients) == 10
    assert wire.loop.run() == 3
    assert all(client.closed for client in clients)


def test_connection_limit_leaves_file_descriptors_for_the_server(monkeypatch):
    for soft, cap in (
        (1024, 656),
        (100, 1),
        (1 << 20, shared_limits.MAX_CLIENT_CONNECTIONS),
        (resource.RLIM_INFINITY, 16384),
    ):
        monkeypatch.setattr("resource.getrlimit", lambda _, soft=soft: (soft, soft))
        assert connection_cap() == cap


def test_buffer_totals_return_to_zero_wherever_a_client_disconnects(wire):
    wire.service.held = []
    pipelined = put(KEY, b"value=1") * 3
    for end in range(1, len(pipelined), 7):
        client = wire.client()
        client.send(pipelined[:end])
        client.transport.unsent = 1000
        client.connection.pause_writing()
        client.hang_up()
        client.connection.pause_writing()  # a late callback must not count again
        assert (wire.port.buffered_bytes, wire.port.unsent_bytes) == (0, 0)
