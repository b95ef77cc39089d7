"""What the clients of a TLS listener experience in crowds and floods, in virtual time."""

import errno
import math
import ssl

import pytest

from kvraft.server.http import listener as module
from tests.server.http.fake_network import HELLO, Network

# The listener has a sixteenth of its real size.
PENDING = 96
HANDSHAKES = 16
FEW_FAILURES = HANDSHAKES // 4
NEVER = math.inf
EXPIRED = ssl.SSLCertVerificationError()
EXPIRED.verify_message = "it has expired"


@pytest.fixture
def network(monkeypatch):
    monkeypatch.setattr(module, "accept_slack", lambda: 2 * PENDING)
    monkeypatch.setattr(module, "TLS_HANDSHAKES", HANDSHAKES)
    monkeypatch.setattr(module, "TLS_OVERTAKE_S", 16 * module.TLS_OVERTAKE_S)
    network = Network(monkeypatch)
    yield network
    network.close()


def served(clients):
    return sum(client.served_s is not None for client in clients)


def closed(clients):
    return sum(client.closed_s is not None for client in clients)


def accepted(clients):
    return sum(client.is_accepted for client in clients)


def in_handshake(clients):
    return sum(each.tls is not None and not each.tls.handshake.done() for each in clients)


def fail(network, count, data, after_s=1.5):
    """Let clients stall after they have sent `data`, and then disconnect."""
    clients = network.connect(count, data, NEVER)
    network.run(after_s)
    for client in clients:
        client.leave()


# --- crowds ----------------------------------------------------------------------------------


def test_a_crowd_is_served_with_little_work_per_iteration(network, monkeypatch):
    monkeypatch.setattr(module, "TLS_ACCEPTS_PER_TURN", 10)
    network.listen()
    crowd = network.connect(2 * PENDING, reply_s=0.001)
    network.run(0.1)
    assert served(crowd) == len(crowd)
    assert closed(crowd) == 0
    assert network.most_per_iteration("accept") <= 10
    assert network.most_per_iteration("start") <= module.TLS_STARTS_PER_TURN
    assert network.most_per_iteration("reply") <= module.TLS_REPLIES_PER_TURN
    network.run(1)
    assert network.is_idle()


def test_busy_clients_wait_and_few_handshakes_burden_them(network):
    network.listen()
    crowd = network.connect(PENDING + 10, reply_s=1.1)
    for _ in range(12):
        network.run(1)
        assert in_handshake(crowd) <= 1.5 * HANDSHAKES
    assert served(crowd) == len(crowd)


def test_no_client_overtakes_while_slow_clients_succeed(network):
    network.listen()
    network.connect(1, reply_s=1.1)
    network.run(1.2)
    crowd = network.connect(2 * HANDSHAKES, reply_s=5)
    network.run(0.8)
    assert in_handshake(crowd) == HANDSHAKES


def test_the_wait_in_the_queue_does_not_make_a_client_slow(network, caplog):
    network.listen()
    (client,) = network.connect(1, b"", NEVER)
    network.run(5)
    client.write(HELLO)
    network.run(0.1)
    client.leave()
    network.run(0.1)
    assert "it may not trust our certificate" in caplog.text


def test_clients_that_have_left_the_queue_cost_no_signature(network, caplog):
    network.listen()
    (client,) = network.connect(1)
    client.leave()
    network.run(0.1)
    assert (client.started_s, client.closed_s) == (None, 0)
    assert "it has probably timed out" in caplog.text


@pytest.mark.parametrize(("in_use", "borrowed"), [(0, 10), (8, 4), (10, 0)])
def test_pending_connections_borrow_unused_slots_and_return_them(network, in_use, borrowed):
    network.listen(slot_count=20)
    network.slots.connections.update(range(in_use))
    idle = network.connect(PENDING + 20, b"")
    network.run(0.1)
    assert (accepted(idle), network.slots.max_connections) == (PENDING + borrowed, 20 - borrowed)
    for client in idle:
        client.leave()
    network.run(0.1)
    assert (closed(idle), network.slots.max_connections) == (len(idle), 20)


def test_a_full_listener_accepts_again_when_slots_become_free(network):
    network.listen(slot_count=20)
    network.slots.connections.update(range(10))
    network.connect(PENDING, b"")
    crowd = network.connect(1)
    network.run(1)
    network.slots.connections.clear()
    network.run(1)
    assert served(crowd) == 1


@pytest.mark.parametrize(("slack", "handshakes"), [(0, 1), (16, 4)])
def test_few_descriptors_lower_the_limits(network, monkeypatch, slack, handshakes):
    monkeypatch.setattr(module, "accept_slack", lambda: slack)
    network.listen()
    crowd = network.connect(20, reply_s=NEVER)
    network.run(0.1)
    assert in_handshake(crowd) == handshakes
    network.run(1)
    assert accepted(crowd) == 2 * handshakes


def test_each_reply_gets_its_turn_even_if_none_completes_a_handshake(network):
    network.listen()
    (client,) = network.connect(1, reply_s=NEVER)
    network.run(0.1)
    turns = []
    for _ in range(20):
        client.tls.queue_reply(lambda: turns.append(network.now_s))
    network.run(0.1)
    assert turns == [0.1] * 20


# --- floods of connections without a ClientHello ---------------------------------------------


@pytest.mark.parametrize("data", [b"", HELLO[:-1]])
def test_an_idle_flood_delays_clients_for_half_of_the_timeout(network, caplog, data):
    network.listen()
    network.run(60)  # Silence counts from the connection, not from the start.
    flood = network.connect(3 * PENDING, data)
    (first,) = network.connect(1)
    network.run(4.9)
    assert (accepted(flood), closed(flood)) == (PENDING, 0)
    network.run(0.6)
    assert served([first]) == 1
    flood += network.connect(PENDING, data)
    (later,) = network.connect(1)
    network.run(0.01)
    assert served([later]) == 1
    assert closed(flood[:-PENDING]) == 3 * PENDING
    assert closed(flood[-PENDING + 1 :]) == 0, "the oldest connections are evicted"
    network.run(1)
    assert "dropped to make room for newer connections" in caplog.text
    network.run(11)
    assert "timed out waiting for the TLS ClientHello" in caplog.text


@pytest.mark.parametrize(
    ("failures", "after_s", "is_flood"),
    [(FEW_FAILURES + 1, 1.5, True), (FEW_FAILURES, 1.5, False), (PENDING // 2, 0.5, False)],
)
def test_only_many_slow_failures_evict_idle_clients(network, failures, after_s, is_flood):
    network.listen()
    idle = network.connect(PENDING // 2, b"")
    fail(network, failures, b"", after_s)
    network.run(0.5)
    network.connect(PENDING, b"")
    network.run(0.1)
    assert closed(idle) == (len(idle) if is_flood else 0)


def test_an_idle_flood_ends_when_few_connections_wait(network):
    network.listen()
    fail(network, PENDING, b"")
    network.run(0.5)
    crowd = network.connect(2 * PENDING, b"")
    network.run(2)
    for client in crowd:
        client.write(HELLO)
    network.run(0.1)
    assert served(crowd) == len(crowd)


def test_a_queue_of_handshakes_evicts_no_client_that_has_just_connected(network):
    network.listen()
    recent = network.connect(PENDING // 5, b"")
    fail(network, 2 * FEW_FAILURES, b"")
    network.connect(2 * PENDING, reply_s=NEVER)
    network.run(0.5)
    assert closed(recent) == 0


def test_timeouts_are_spread_over_time(network, monkeypatch):
    monkeypatch.setattr(module, "TLS_TIMEOUTS_PER_SWEEP", 10)
    network.listen()
    idle = network.connect(40, b"")
    network.run(12)
    assert closed(idle) == len(idle)
    assert network.most_per_iteration("close") == 10
    assert network.is_idle()


# --- floods of handshakes --------------------------------------------------------------------


def test_a_new_client_overtakes_stalled_handshakes(network):
    network.listen()
    flood = network.connect(PENDING - 1, reply_s=NEVER)
    for _ in range(3):
        crowd = network.connect(1)
        network.run(0.5)
        assert served(crowd) == 1
    assert closed(flood) == 0


def test_a_flood_cannot_prevent_overtaking_by_disconnecting_slowly(network):
    network.listen()
    fail(network, 1, HELLO)
    network.connect(2 * HANDSHAKES, reply_s=NEVER)
    crowd = network.connect(1)
    network.run(0.5)
    assert served(crowd) == 1


def test_overtaking_is_limited_in_rate_and_in_total(network, monkeypatch):
    monkeypatch.setattr(module, "TLS_OVERTAKE_FACTOR", 2)
    network.listen()
    flood = network.connect(PENDING, reply_s=NEVER)
    network.run(1)
    assert in_handshake(flood) == HANDSHAKES + int(1 / module.TLS_OVERTAKE_S)
    network.run(8)
    assert in_handshake(flood) == 2 * HANDSHAKES


def test_a_client_within_a_flood_of_handshakes_is_served_soon_after_the_timeouts(network):
    network.listen()
    flood = network.connect(3 * PENDING, reply_s=NEVER)
    crowd = network.connect(1, reply_s=0.5)
    flood += network.connect(PENDING, reply_s=NEVER)
    network.run(15)
    assert served(crowd) == 1
    assert all(each.closed_s - each.started_s >= 1 for each in flood if each.closed_s)


@pytest.mark.parametrize(
    ("failures", "after_s", "successes", "is_flood"),
    [
        (FEW_FAILURES + 1, 3, 0, True),
        (FEW_FAILURES, 3, 0, False),
        (HANDSHAKES, 0.5, 0, False),
        (HANDSHAKES, 3, 1, True),
        (HANDSHAKES, 3, 2, False),
    ],
)
def test_only_many_slow_failures_evict_handshakes_until_a_few_slow_clients_succeed(
    network, caplog, failures, after_s, successes, is_flood
):
    network.listen()
    # These successes precede the failures, and must not offset them.
    network.connect(FEW_FAILURES, reply_s=1.1)
    network.run(1.2)
    busy = network.connect(HANDSHAKES // 2 + 1, reply_s=9)
    network.connect(successes, reply_s=3.9)
    failing = network.connect(failures, reply_s=NEVER)
    network.run(after_s)
    for client in failing:
        client.leave()
    network.run(1.5)
    network.connect(HANDSHAKES, reply_s=5)
    network.run(1.5)
    assert bool(closed(busy)) == is_flood
    assert ("slow TLS handshake dropped to make room for others" in caplog.text) == is_flood


def test_a_flood_of_handshakes_ends_when_few_are_in_progress(network):
    network.listen()
    fail(network, HANDSHAKES, HELLO)
    network.run(0.5)
    crowd = network.connect(3 * HANDSHAKES, reply_s=2)
    network.run(7)
    assert served(crowd) == len(crowd)


# --- single connections ----------------------------------------------------------------------


@pytest.mark.parametrize(("after_s", "delay_s"), [(0.03, 0.05), (6, 0.5)])
def test_a_partial_hello_is_checked_rarely_and_its_rest_is_noticed_soon(network, after_s, delay_s):
    network.listen()
    (client,) = network.connect(1, b"")
    network.run(0.1)
    client.write(HELLO[:-1])
    network.run(after_s)
    assert client.started_s is None
    assert client.reads < 20
    client.write(HELLO[-1:])
    network.run(delay_s)
    assert served([client]) == 1


@pytest.mark.parametrize("data", [b"\x00\x00\x00\xff\xff", b"\x16\x03\x01\xff\xff" + bytes(16384)])
def test_what_cannot_become_a_hello_is_passed_to_tls_at_once(network, data):
    network.listen()
    (client,) = network.connect(1, data)
    network.run(0.1)
    assert client.started_s == 0


@pytest.mark.parametrize("error", [None, ConnectionResetError()])
@pytest.mark.parametrize("data", [b"", b"GET /"])
@pytest.mark.parametrize("after_s", [None, 0.5])
def test_a_client_that_disconnects_is_closed_at_once(network, data, error, after_s):
    network.listen()
    (client,) = network.connect(1, data)
    if after_s:
        network.run(after_s)
    client.leave(error)
    network.run(0.3)
    assert client.closed_s == (after_s or 0)


def test_a_plain_http_client_has_time_to_read_its_rejection(network, caplog):
    network.listen()
    (client,) = network.connect(1, b"GET /")
    network.run(0.1)
    client.reader()  # A loop may report a socket as readable although it has no data.
    network.run(2)
    assert client.response.startswith(b"HTTP/1.0 400")
    assert client.has_seen_eof
    assert (client.data, client.closed_s) == (b"", module.LINGER_TIMEOUT_S)
    assert "client sent an HTTP request to an HTTPS server" in caplog.text


@pytest.mark.parametrize(
    ("error", "text"),
    [
        (None, "SSL handshake is taking longer than 10 seconds"),
        (OSError(errno.ECONNRESET, "Connection reset"), "Connection reset"),
        (EXPIRED, "cannot verify the client's certificate: it has expired"),
    ],
)
def test_a_failed_handshake_is_logged_with_its_cause(network, caplog, error, text):
    network.listen()
    (client,) = network.connect(1, reply_s=NEVER)
    if error:
        network.loop.call_later(1, client.leave, error)
    network.run(11)
    assert client.closed_s == (1 if error else 10)
    assert caplog.messages == [f"rejected connection from 192.0.2.1:1: {text}"]


def test_a_socket_that_the_loop_rejects_is_closed(network, monkeypatch):
    async def reject(*_):
        raise OSError(errno.ENOTCONN, "Not connected")

    monkeypatch.setattr(network.loop, "connect_accepted_socket", reject)
    network.listen()
    clients = network.connect(1)
    network.run(0.1)
    assert closed(clients) == 1


def test_accepting_pauses_while_descriptors_are_lacking(network, caplog):
    network.listen()
    network.socket.error = OSError(errno.EMFILE, "Too many open files")
    clients = network.connect(1)
    network.run(1.5)
    assert len(caplog.messages) == 2
    network.socket.error = None
    network.run(1)
    assert served(clients) == 1


def test_a_paused_listener_accepts_nothing_until_it_resumes(network):
    network.listen()
    network.listener.pause()
    clients = network.connect(1)
    network.run(1)
    assert network.is_idle()
    assert accepted(clients) == 0
    network.loop.run_until_complete(network.listener.resume())
    network.run(0.1)
    assert served(clients) == 1


def test_closing_drops_all_stages_and_leaves_nothing_behind(network):
    network.listen(slot_count=20)
    clients = network.connect(10, HELLO[:-1]) + network.connect(PENDING, reply_s=NEVER)
    network.run(0.1)
    clients[10].tls.queue_reply(lambda: network.errors.append("a handshake has continued"))
    network.listener.close()
    network.run(0.001)
    assert closed([network.socket, *clients]) == 1 + len(clients)
    assert network.slots.max_connections == 20
    assert network.is_idle()
