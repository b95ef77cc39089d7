"""HTTP/2 frame by frame, with a fake loop and handlers that only record."""

import errno
from contextlib import contextmanager
from urllib.parse import unquote

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvraft.lib.http.guards import Guards
from kvraft.server.http import http2, http2_flow
from kvraft.server.http import http2_frames as h2
from kvraft.server.http.header_blocks import MAX_HEADER_BYTES
from kvraft.server.http.limits import MAX_BUFFERED_BODY_BYTES, MAX_CALLS, MAX_UNSENT_BYTES
from kvraft.server.http.port import Port
from kvraft.server.http.response import TOO_MANY_CALLS
from tests.server.api.wire import FakeLoop
from tests.server.http.frames import (
    Client,
    Frame,
    block,
    data,
    goaway,
    headers,
    initial_window,
    reset,
    setting,
    window_update,
)

MAX_INT31 = (1 << 31) - 1
SETTINGS, ACK = Frame(h2.SETTINGS), Frame(h2.SETTINGS, h2.ACK)
PING, PONG = Frame(h2.PING, 0, 0, b"12345678"), Frame(h2.PING, h2.ACK, 0, b"12345678")
OK = http2.grpc_status(0, "")
SHORT_BLOCK = b"\x83\x84\x0f\x10\x10application/grpc"
UNFINISHED = Frame(h2.HEADERS, 0, 3, block())


def trailers(stream):
    return Frame(h2.HEADERS, h2.END_HEADERS | h2.END_STREAM, stream, {"grpc-status": "0"})


class Handler:
    def __init__(self, stream):
        self.stream, self.headers, self.input, self.events = stream, stream.headers, b"", []

    def data_received(self, data, ended):
        assert self.stream.is_open
        self.input += data
        self.events += ["ended"] * ended

    def drained(self):
        self.events.append("drained")

    def check_deadline(self, now_s):
        assert self.stream.is_open

    def shut_down(self):
        self.events.append("shut down")

    def reset(self):
        assert "reset" not in self.events
        self.events.append("reset")


@contextmanager
def connected(*opening):
    """A client whose `calls` are the handlers by stream; all bytes must be released in the end."""
    loop, calls = FakeLoop(), {}
    port = Port(loop, Guards(), None, max_connections=10, max_body_bytes=0)
    port.open_call = lambda stream: calls.setdefault(stream.id, Handler(stream))
    client = Client(port, loop.run)
    client.port, client.calls = port, calls
    client.send(*opening)
    yield client
    client.hang_up()
    loop.run()
    assert not any((port.buffered_bytes, port.unsent_bytes, port.stream_count, port.connections))
    assert port.unparsed_buffers.used_bytes == 0
    assert not any(call.stream.is_open or call.stream.handler for call in calls.values())


@pytest.fixture
def client():
    """Has opened stream 1."""
    with connected(h2.PREFACE, SETTINGS, headers(1)) as client:
        yield client


def wait(client, seconds):
    client.port.now_s += seconds
    client.port.sweep()
    return client.send()


def error_of(client, received):
    """The code of the connection error that ends these frames."""
    assert received[-1].kind == h2.GOAWAY
    assert client.eof_sent
    return int.from_bytes(received[-1].payload[4:8])


def sizes(received):
    return [(frame.stream, len(frame.payload)) for frame in received if frame.kind == h2.DATA]


def test_input_may_arrive_byte_by_byte():
    sent = h2.PREFACE + b"".join(map(bytes, [SETTINGS, ACK, headers(1), *data(1, b"ab"), PING]))
    with connected() as client:
        received = [frame for byte in sent for frame in client.send(bytes([byte]))]
        assert [frame.kind for frame in received[:2]] == [h2.SETTINGS, h2.WINDOW_UPDATE]
        assert received[0].payload.startswith(setting(1, 0).payload)
        assert received[2:] == [ACK, PONG]
        assert client.calls[1].input == b"ab"


@pytest.mark.parametrize("opening", [h2.PREFACE[:-2] + b"??", h2.PREFACE + bytes(PING)])
def test_the_preface_is_validated(opening):
    with connected() as client:
        assert error_of(client, client.send(opening)) == h2.PROTOCOL_ERROR


def test_unknown_frames_settings_and_flags_are_ignored(client):
    priority = Frame(h2.PRIORITY, 0, 9, bytes(5))
    sent = Frame(99, 255, 7, b"?"), setting(99, 1), priority, PONG, PING._replace(flags=0xFE)
    assert client.send(*sent) == [ACK, PONG]


CONNECTION_ERRORS = {
    h2.PROTOCOL_ERROR: [
        [headers(0)],
        [headers(2)],
        *([*data(stream, b"x")] for stream in (0, 2, 3)),
        [reset(0)],
        [reset(3)],
        [window_update(3, 1)],
        [window_update(0, 0)],
        *([frame._replace(stream=1)] for frame in (PING, SETTINGS, goaway(0))),
        [Frame(h2.PRIORITY, 0, 0, bytes(5))],
        [Frame(h2.PUSH_PROMISE, 0, 1, bytes(4))],
        [setting(2, 2)],
        [setting(5, 16383)],
        [setting(5, 1 << 24)],
        [Frame(h2.CONTINUATION, h2.END_HEADERS, 1)],
        [UNFINISHED, Frame(99)],
        [UNFINISHED, Frame(h2.CONTINUATION, h2.END_HEADERS, 1)],
        data(1, b"\x02x", h2.PADDED),
        data(1, b"", h2.PADDED),
        [Frame(h2.HEADERS, h2.HAS_PRIORITY, 3, bytes(4))],
    ],
    h2.FRAME_SIZE_ERROR: [
        [bytes(Frame(h2.DATA, 0, 1, bytes(h2.MAX_FRAME_BYTES + 1)))[:9]],
        *([Frame(kind, 0, 0, bytes(7))] for kind in (h2.PING, h2.SETTINGS, h2.GOAWAY)),
        *([Frame(kind, 0, 1, bytes(3))] for kind in (h2.RST_STREAM, h2.WINDOW_UPDATE)),
        [setting(1, 0)._replace(flags=h2.ACK)],
    ],
    h2.FLOW_CONTROL_ERROR: [
        [window_update(0, MAX_INT31)],
        [initial_window(MAX_INT31 + 1)],
        [window_update(1, 1), initial_window(MAX_INT31)],
    ],
    h2.COMPRESSION_ERROR: [[Frame(h2.HEADERS, h2.END_HEADERS, 3, b"\xff")]],
    h2.ENHANCE_YOUR_CALM: [
        *(
            [frame] * (http2.MAX_IDLE_FRAMES + 1)
            for frame in (PING, SETTINGS, Frame(99), Frame(h2.DATA, 0, 1))
        ),
        [reset(1)] * (http2.MAX_RESETS + 1),
        [UNFINISHED, *[Frame(h2.CONTINUATION, 0, 3)] * h2.MAX_CONTINUATIONS],
        [UNFINISHED, Frame(h2.CONTINUATION, 0, 3, bytes(MAX_HEADER_BYTES))],
    ],
}


@pytest.mark.parametrize(
    ("code", "sent"), [(code, sent) for code, cases in CONNECTION_ERRORS.items() for sent in cases]
)
def test_connection_errors_send_goaway_and_reset_all_streams(client, code, sent):
    assert error_of(client, client.send(*sent, headers(5))) == code
    assert [call.events for call in client.calls.values()] == [["reset"]]
    assert client.send(PING) == []
    wait(client, 2)
    assert client.aborted


def test_an_error_in_a_handler_is_logged_and_ends_the_connection(client, caplog):
    client.calls[1].data_received = lambda *_: 1 / 0
    assert error_of(client, client.send(*data(1, b"x"))) == h2.INTERNAL_ERROR
    assert client.calls[1].events == ["reset"]
    assert caplog.messages == ["cannot serve an HTTP/2 connection"]


@pytest.mark.parametrize(
    ("code", "sent"),
    [
        (h2.PROTOCOL_ERROR, [window_update(1, 0)]),
        (h2.PROTOCOL_ERROR, [headers(1)]),
        (h2.FLOW_CONTROL_ERROR, [window_update(1, MAX_INT31)]),
        (h2.FLOW_CONTROL_ERROR, data(1, bytes(65537))),
        (h2.STREAM_CLOSED, [headers(1, flags=h2.END_STREAM), *data(1, b"x")]),
    ],
)
def test_stream_error_resets_the_stream_and_keeps_the_connection(client, code, sent):
    assert client.send(*sent, PING) == [reset(1, code), PONG]
    assert client.calls[1].events[-1] == "reset"
    assert client.port.buffered_bytes == 0


@pytest.mark.parametrize(
    ("fields", "status"),
    [
        ({":method": "GET"}, "405"),
        ({"content_type": "application/json"}, "415"),
        ({"content_type": "application/grpc-web"}, "415"),
        ({"content_type": "application/grpc+proto"}, None),
    ],
)
def test_non_grpc_request_is_not_served_as_a_call(client, fields, status):
    received = client.send(headers(3, flags=h2.END_STREAM, **fields))
    assert [frame.payload[":status"] for frame in received] == ([status] if status else [])
    assert client.send(headers(5, "")) == [reset(5, h2.PROTOCOL_ERROR)]


def test_padding_priority_and_continuation_frames_are_handled(client):
    fields = block("/long", token="t" * 300)
    flags = h2.PADDED | h2.HAS_PRIORITY
    client.send(
        Frame(h2.HEADERS, flags, 3, b"\x02" + bytes(5) + fields[:9] + b"\0\0"),
        Frame(h2.CONTINUATION, 0, 3, fields[9:50]),
        Frame(h2.CONTINUATION, h2.END_HEADERS, 3, fields[50:]),
    )
    assert client.calls[3].headers[b"token"] == b"t" * 300
    padded = data(3, b"\xfex" + bytes(254), h2.PADDED) * 129
    assert client.send(*padded) == [window_update(3, 129 * 255)]
    assert client.calls[3].input == b"x" * 129


def test_stream_window_is_replenished_as_data_is_consumed(client):
    assert client.send(*data(1, bytes(65536))) == []
    assert client.port.buffered_bytes == 65536
    client.calls[1].stream.consumed(40_000)
    assert client.send() == [window_update(1, 40_000)]
    assert client.send(*data(1, bytes(40_000))) == []


def test_late_frames_are_tolerated_and_their_credit_is_returned(client):
    client.calls[1].stream.end(OK)
    assert client.send() == [trailers(1), reset(1, h2.NO_ERROR)]
    quarter = http2_flow.CONNECTION_WINDOW_BYTES // 4
    indexing = Frame(h2.HEADERS, h2.END_HEADERS | h2.END_STREAM, 1, b"\x40\x01a\x01b")
    late = *data(1, bytes(quarter)), window_update(1, 1), indexing, reset(1)
    assert client.send(*late) == [window_update(0, quarter)]
    client.send(Frame(h2.HEADERS, h2.END_HEADERS, 3, block() + b"\xbe"))
    assert client.calls[3].headers[b"a"] == b"b"
    assert client.calls[1].events == []


def test_many_ended_streams_may_be_half_closed_at_once(client):
    client.port.open_call = None
    streams = range(3, 2 * http2.MAX_IDLE_FRAMES + 9, 2)
    client.send(*map(headers, streams))
    assert client.send(*(Frame(h2.DATA, h2.END_STREAM, n) for n in streams), PING) == [PONG]


def test_ping_limit_resets_every_second_and_on_each_response(client):
    pings = [PING] * (http2.MAX_IDLE_FRAMES - 1)
    for relief in (lambda: wait(client, 1), lambda: client.calls[1].stream.write([b"x"])) * 2:
        assert client.send(*pings).count(PONG) == len(pings)
        relief()
        client.send()


def test_a_negative_window_holds_back_data_and_trailers(client):
    stream = client.calls[1].stream
    client.send(initial_window(10), *data(1, b"", h2.END_STREAM))
    stream.write([b"a" * 8, b"", b"b" * 12])
    stream.end(OK)
    assert sizes(client.send()) == [(1, 8), (1, 2)]
    assert client.send(initial_window(2), window_update(1, 8)) == [ACK]
    assert client.send(window_update(1, 5), initial_window(0), initial_window(1)) == [
        ACK,
        ACK,
        *data(1, b"b" * 4),
    ]
    assert client.port.unsent_bytes == 12, "a piece counts until all of it has been sent"
    assert client.send(initial_window(99)) == [ACK, *data(1, b"b" * 6), trailers(1)]


def test_streams_are_interleaved_while_another_is_blocked(client):
    opening = headers(3), headers(5), window_update(3, 1 << 20), window_update(5, 1 << 20)
    client.send(initial_window(0), *opening)
    for call in client.calls.values():
        call.stream.write([bytes(40_000)])
    assert sizes(client.send()) == [(3, 16384), (5, 16384), (3, 16384), (5, 16383)]
    assert sizes(client.send(window_update(0, 1 << 20))) == [(3, 7232), (5, 7233)]
    assert [call.events for call in client.calls.values()] == [[], ["drained"], ["drained"]]
    assert client.send(reset(1)) == []
    assert client.port.unsent_bytes == 0


def test_input_is_paused_while_the_client_does_not_read(client):
    client.send(initial_window(MAX_INT31), window_update(0, 1 << 30))
    client.unsent = 70_000
    client.protocol.pause_writing()
    client.calls[1].stream.write([bytes(1 << 20)])
    assert client.send(PING) == []
    assert (client.reading, client.port.unsent_bytes) == (False, 70_000 + (1 << 20))
    writes = client.writes
    client.protocol.resume_writing()
    assert PONG in client.send()
    assert (client.reading, client.port.unsent_bytes) == (True, 0)
    assert client.writes - writes >= (1 << 20) // http2_flow.WRITE_SLICE_BYTES
    client.protocol.pause_writing()
    wait(client, client.port.timeouts.stall_s + 1)
    assert client.aborted


@pytest.mark.parametrize(("others_bytes", "stall_s"), [(0, 300), (MAX_UNSENT_BYTES, 2)])
def test_a_stalled_stream_ends_with_a_status_that_clients_retry(client, others_bytes, stall_s):
    client.send(initial_window(0))
    client.calls[1].stream.write([b"x"])
    client.port.response_buffers.used_bytes += others_bytes
    assert wait(client, stall_s) == []
    status, closing = wait(client, 1)
    assert (status.flags & h2.END_STREAM, status.payload["grpc-status"]) == (h2.END_STREAM, "14")
    assert (closing, client.calls[1].events) == (reset(1, h2.NO_ERROR), ["reset"])
    client.port.response_buffers.used_bytes -= others_bytes


@pytest.mark.parametrize(
    ("percent", "streams", "has_room"),
    [
        (79, http2.HEAVY_STREAMS, True),
        (81, http2.HEAVY_STREAMS, False),
        (99, 1, True),
        (100, 1, False),
    ],
)
def test_last_fifth_of_the_port_limits_is_reserved_for_light_clients(
    client, percent, streams, has_room
):
    client.send(*(headers(3 + 2 * n) for n in range(streams)))
    port, others = client.port, MAX_CALLS * percent // 100
    port.stream_count += others
    port.request_buffers.used_bytes += MAX_BUFFERED_BODY_BYTES * percent // 100
    status = {":status": "200", "content-type": "application/grpc", "grpc-status": "14"}
    refusal = trailers(999)._replace(payload=status | {"grpc-message": TOO_MANY_CALLS})
    rejections = [refusal, reset(999, h2.NO_ERROR), reset(1, h2.ENHANCE_YOUR_CALM)]
    received = client.send(*data(3, b"small"), headers(999), *data(1, bytes(3000)))
    assert (received, client.calls[3].input) == ([] if has_room else rejections, b"small")
    port.stream_count -= others
    port.request_buffers.used_bytes -= MAX_BUFFERED_BODY_BYTES * percent // 100


def test_tiny_pieces_are_joined_in_a_long_queue(client):
    stream, pieces = client.calls[1].stream, [b"%04d" % number for number in range(1000)]
    client.send(initial_window(0))
    stream.write(pieces)
    assert len(stream.queue) < http2.SEPARATE_PIECES + 5
    received = client.send(window_update(1, 4000))
    assert b"".join(frame.payload for frame in received) == b"".join(pieces)
    assert client.port.unsent_bytes == 0


def test_unparsed_input_is_limited_unless_it_is_small(client):
    client.port.unparsed_buffers.limit_bytes = 1000
    frame = bytes(data(1, bytes(5000))[0])
    assert client.send(frame) == client.send(frame[:2000]) == []
    assert client.port.unparsed_buffers.used_bytes == 2000
    assert error_of(client, client.send(frame[2000:3000])) == h2.ENHANCE_YOUR_CALM


@pytest.mark.parametrize("action", ["sweep", "close"])
def test_many_streams_are_closed_in_slices(client, action):
    client.send(initial_window(0), *map(headers, range(3, 1000, 2)))
    for call in client.calls.values():
        call.stream.write([b"x"])
    if action == "close":
        client.protocol.abort()
    else:
        client.protocol.check_deadline(client.port.now_s + 1000)
    assert 0 < client.port.stream_count < 500
    client.send()
    assert [call.events for call in client.calls.values()] == [["reset"]] * 500


def test_frame_flood_is_processed_in_short_slices(client):
    seen = []
    client.port.budget.later(lambda: seen.append(client.port.stream_count))
    client.send(*map(headers, range(3, 200, 2)))
    assert (seen, client.port.stream_count) == ([1 + http2.TURN_FRAMES], 100)


def test_floods_are_detected_even_if_the_member_is_slow(client):
    assert client.send(*[reset(1)] * http2.MAX_RESETS) == wait(client, 1) == []
    assert client.send(*[reset(1)] * http2.RESETS_PER_S) == []
    assert error_of(client, client.send(reset(1))) == h2.ENHANCE_YOUR_CALM
    with connected(h2.PREFACE, SETTINGS, *map(headers, range(1, 200, 2))) as other:
        assert error_of(other, other.send(*[SETTINGS] * 600)) == h2.ENHANCE_YOUR_CALM


@pytest.mark.ci
def test_excess_streams_are_refused(client):
    excess = 2 * http2.MAX_STREAMS + 1
    client.send(headers(3)._replace(payload=b"\x20" + block()))
    short = (Frame(h2.HEADERS, h2.END_HEADERS, n, SHORT_BLOCK) for n in range(5, excess + 1, 2))
    assert client.send(*short) == [reset(excess, h2.REFUSED_STREAM)]
    assert client.send(reset(1), headers(excess + 2)) == []
    assert client.reading


def test_only_a_connection_without_streams_is_idle(client):
    idle_s = client.port.timeouts.idle_s
    assert wait(client, 2 * idle_s) == []
    assert not client.protocol.is_evictable()
    client.send(reset(1))
    assert client.protocol.is_evictable()
    assert wait(client, idle_s) == []
    assert wait(client, 1) == [goaway(1)]
    assert client.eof_sent


def test_drain_refuses_new_streams_only_after_a_ping_round_trip(client):
    client.port.draining = True
    client.protocol.announce_close()
    announcement, ping = client.send()
    assert announcement == goaway(MAX_INT31)
    received = client.send(headers(3), ping._replace(flags=h2.ACK), headers(5))
    assert received == [goaway(3), reset(5, h2.REFUSED_STREAM)]
    client.protocol.drain()
    for call in client.calls.values():
        assert client.send(*data(5, b"late")) == []
        assert (call.events, client.eof_sent) == (["shut down"], False)
        call.stream.write([b"last"])
        call.stream.end(OK)
        assert client.send()[:2] == [*data(call.stream.id, b"last"), trailers(call.stream.id)]
    assert client.eof_sent


def test_send_away_keeps_a_new_connection_and_open_streams(client):
    client.protocol.send_away()
    assert wait(client, http2.MIN_SEND_AWAY_AGE_S + 1) == []
    client.protocol.send_away()
    announcement, ping = client.send()
    assert announcement == goaway(MAX_INT31)
    assert client.send(ping._replace(flags=h2.ACK)) == [goaway(1)]
    # A later GOAWAY must not name a higher stream.
    client.protocol.announce_close()
    assert client.send(*data(1, b"renewal")) == []
    assert (client.calls[1].input, client.eof_sent) == (b"renewal", False)
    client.send(reset(1))
    assert client.eof_sent


def test_a_closing_connection_reads_until_the_client_closes(client):
    client.send(reset(1))
    client.protocol.pause_writing()
    client.send(PING)
    client.protocol.drain()
    assert client.send() == [goaway(1)]
    assert (client.eof_sent, client.reading) == (True, True)


def test_drain_aborts_a_connection_that_the_client_already_closed(client):
    def write_eof():
        raise OSError(errno.ENOTCONN, "not connected")

    client.write_eof = write_eof
    client.protocol.drain()
    assert client.send(reset(1)) == [goaway(1)]
    assert client.aborted


def test_smaller_header_table_size_of_the_client_is_acknowledged(client):
    client.send(setting(1, 0))
    client.decoder.max_allowed_table_size = 0
    message = "100% é\n" + "\U0001f600" * 5000
    client.calls[1].stream.end(http2.grpc_status(2, message))
    assert unquote(client.send()[0].payload["grpc-message"]) == message[:1000]


STREAMS = st.sampled_from([1, 3, 5, 7])
SIZES = st.sampled_from([0, 1, 5, 20_000, 70_000])
FRAMES = st.one_of(
    st.builds(headers, STREAMS, flags=st.sampled_from([0, h2.END_STREAM])),
    st.builds(Frame, st.just(h2.DATA), st.sampled_from([0, 1, 8]), STREAMS, st.binary()),
    st.builds(window_update, STREAMS | st.just(0), SIZES),
    st.builds(initial_window, SIZES),
    st.builds(reset, STREAMS),
)
NOISE = st.binary() | st.builds(
    Frame, st.integers(0, 10), st.integers(0, 63), st.integers(0, 9), st.binary(max_size=12)
)
ACTIONS = st.tuples(st.sampled_from(["write", "end", "pause", "wait", "drain"]), STREAMS, SIZES)


@pytest.mark.ci
@given(st.lists(FRAMES | ACTIONS, min_size=5, max_size=30), st.lists(NOISE, max_size=3))
def test_random_input_causes_no_protocol_violation_or_wrong_byte_count(steps, noise):
    with connected(h2.PREFACE, SETTINGS, headers(1), headers(3), headers(5)) as client:
        connection, closed, is_paused, window = client.protocol, set(), False, 65535
        for step in (*steps, *noise):
            is_input = type(step) is not tuple
            if not is_input:
                action, number, size = step
                stream = client.calls.get(number, client.calls[1]).stream
                if action == "write" and stream.handler:
                    stream.write([bytes(size)])
                elif action == "end" and stream.handler:
                    stream.end(OK)
                elif action == "pause":
                    is_paused = not is_paused
                    (connection.pause_writing if is_paused else connection.resume_writing)()
                elif action == "wait":
                    connection.check_deadline(client.port.now_s + size)
                elif action == "drain":
                    connection.drain()
            elif step in noise:
                window = 1 << 40
            elif step[:3] == (h2.WINDOW_UPDATE, 0, 0):
                window += int.from_bytes(step.payload)
            for frame in client.send(*[step] * is_input):
                assert frame.kind == h2.RST_STREAM or frame.stream not in closed
                assert frame.kind != h2.GOAWAY or frame.payload[7] != h2.INTERNAL_ERROR
                if frame.kind == h2.RST_STREAM or (frame.kind == h2.HEADERS and frame.flags & 1):
                    closed.add(frame.stream)
                window -= len(frame.payload) * (frame.kind == h2.DATA)
            streams = [call.stream for call in client.calls.values() if call.stream.is_open]
            assert window >= 0
            assert client.port.unsent_bytes == sum(
                stream.queue_memory.size_bytes for stream in streams
            )
            buffered = [
                *map(len, connection.reader._fragments),
                *(each.input_memory.size_bytes for each in streams),
            ]
            assert client.port.buffered_bytes == sum(buffered)
