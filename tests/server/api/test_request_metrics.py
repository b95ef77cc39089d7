"""The counters of requests, and the log of slow ones."""

import logging
from types import SimpleNamespace

import pytest

from kvraft.core.store.errors import ErrorKind, StoreError
from kvraft.core.store.limits import GET_INLINE_NODES
from kvraft.server.api import member_connection, streams
from kvraft.server.api.request_metrics import (
    DELETE,
    DURATION_BUCKETS_S,
    GET,
    HEAD,
    MAX_EXCERPT_BYTES,
    OTHER,
    POST,
    PUT,
    QGET,
    SLOW_LINES_PER_SECOND,
    WATCH,
)
from tests.support.raw_http import get, put, request

BASE = b"/v2/keys"


class Time:
    """A manual clock for request durations."""

    def __init__(self):
        self.now_s = 1000.0

    def __call__(self):
        return self.now_s


@pytest.fixture
def time(monkeypatch):
    clock = Time()
    for module in (member_connection, streams):
        monkeypatch.setattr(module, "now", clock)
    return clock


def counts(wire, kind):
    """Return how many requests of a kind were received, and how many succeeded."""
    metrics = wire.port.metrics
    return metrics.received[kind], metrics.durations[kind].count


def test_each_kind_of_request_is_counted(wire, client):
    client.round_trip(put(BASE + b"/a", b"value=1"))
    client.round_trip(put(BASE + b"/a?prevExist=true", b"value=2&ttl=9"))
    client.round_trip(request(b"PUT", BASE + b"//a?value=3"))
    client.round_trip(request(b"PUT", BASE + b"/a?value=3", None, b"X-Any: thing"))
    client.round_trip(request(b"POST", BASE + b"/q", b"value=1"))
    for target in (b"/a", b"/a?sorted=true", b"/?recursive=true", b"/%61", b"/a?recursive=true"):
        client.round_trip(get(BASE + target))
    for target in (b"/a?quorum=true", b"/a?quorum=true", b"/a?quorum=true&wait=true"):
        client.round_trip(get(BASE + target))
    client.round_trip(request(b"HEAD", BASE + b"/a"))
    client.round_trip(request(b"DELETE", BASE + b"/a"))
    assert counts(wire, PUT) == (3, 3)
    assert counts(wire, POST) == (1, 1)
    assert counts(wire, GET) == (5, 5)
    assert counts(wire, QGET) == (3, 3)
    assert counts(wire, HEAD) == (1, 1)
    assert counts(wire, DELETE) == (1, 1)
    assert wire.port.keys.recursive_reads == 2
    assert wire.port.metrics.failed == {}


def test_failures_are_counted_by_status(wire, client):
    for _ in range(2):
        client.round_trip(get(BASE + b"/none"))
    client.round_trip(request(b"DELETE", BASE + b"/none"))
    client.round_trip(put(BASE + b"/none?prevValue=x", b"value=1"))
    client.round_trip(get(BASE + b"/none?quorum=true"))
    assert wire.port.metrics.failed == {
        (GET, 404): 2,
        (DELETE, 404): 1,
        (PUT, 404): 1,
        (QGET, 404): 1,
    }
    assert counts(wire, GET) == (2, 0)


def test_invalid_and_non_key_requests_are_not_counted(wire, client):
    client.round_trip(get(BASE + b"/a?wait=maybe"))
    client.round_trip(put(BASE + b"/a?ttl=x", b"value=1"))
    client.round_trip(request(b"PATCH", BASE + b"/a"))
    client.round_trip(get(b"/version"))
    assert sum(wire.port.metrics.received) == 0
    assert wire.port.metrics.failed == {}


def test_watches_are_counted_separately_and_never_slow(wire, time):
    wire.port.slow.limit_s = 0.5
    watch, writer = wire.client(), wire.client()
    watch.round_trip(get(BASE + b"/a?wait=true"))
    time.now_s += 60
    writer.round_trip(put(BASE + b"/a", b"value=1"))
    assert watch.take().endswith(b"0\r\n\r\n")
    assert wire.port.metrics.watch_requests == 1
    assert wire.port.metrics.durations[WATCH].total == pytest.approx(60), "kept, but never shown"
    assert wire.port.metrics.slow == 0


def test_durations_are_sorted_into_etcds_buckets(wire, client, time):
    wire.service.held = []
    for seconds in (DURATION_BUCKETS_S[0], 0.0011, 100.0):
        client.send(put(BASE + b"/a", b"value=1"))
        time.now_s += seconds
        wire.service.release()
        wire.service.held = []
    histogram = wire.port.metrics.durations[PUT]
    assert [histogram.counts[bucket] for bucket in (0, 2, 13)] == [1, 1, 1]
    assert histogram.total == pytest.approx(100.0016)


def test_a_slow_request_is_logged_with_the_reason(wire, client, time, caplog):
    wire.port.slow.limit_s = 0.5
    wire.service.held = []
    client.send(put(BASE + b"/a?prevExist=false", b"value=secret"))
    time.now_s += 0.51
    wire.service.release()
    assert wire.port.metrics.slow == 1
    (record,) = caplog.records
    assert (record.name, record.levelno) == ("kvraft.etcdhttp", logging.WARNING)
    assert (
        record.getMessage() == "slow request: PUT /v2/keys/a took 0.510s: cluster; client 192.0.2.1"
    )


@pytest.mark.parametrize("probe", ["/health", "/readyz", "/readyz/linearizable_read"])
def test_slow_failures_and_slow_non_key_requests_are_logged(
    wire, client, time, caplog, monkeypatch, probe
):
    changes = []
    monkeypatch.setattr(
        wire.service, "change_membership", lambda _, counts, __: changes.append(counts)
    )
    wire.port.slow.limit_s = 0.5
    wire.service.held_barriers = []
    client.send(get(BASE + b"/none?quorum=true"))
    time.now_s += 1
    wire.service.held_barriers.pop()(None)
    client.send(request(b"DELETE", b"/v2/members/7924593a81a969fd"))
    time.now_s += 2
    changes.pop()(None)
    callbacks = []
    monkeypatch.setattr(wire.service, "confirm_quorum", callbacks.append)
    client.send(get(probe.encode()))
    time.now_s += 3
    callbacks.pop()(True)

    def slow_stats():
        time.now_s += 4
        return {}

    monkeypatch.setattr(wire.service, "self_stats", slow_stats)
    client.send(get(b"/v2/stats/self"))
    assert [record.getMessage() for record in caplog.records] == [
        "slow request: QGET /v2/keys/none took 1.000s: cluster; client 192.0.2.1",
        "slow request: DELETE /v2/members/7924593a81a969fd took 2.000s: cluster; client 192.0.2.1",
        f"slow request: GET {probe} took 3.000s: cluster; client 192.0.2.1",
        "slow request: GET /v2/stats/self took 4.000s: local; client 192.0.2.1",
    ]
    assert counts(wire, OTHER) == (0, 3)


def test_slow_request_log_names_a_client_that_does_not_read(wire, client, time, caplog):
    wire.port.slow.limit_s = 0.5
    for number in range(GET_INLINE_NODES + 1):
        client.send(put(BASE + b"/d/%d" % number, b"value=1"))
    client.send(get(BASE + b"/d"))
    client.connection.pause_writing()
    wire.loop.run()
    time.now_s += 3
    client.connection.resume_writing()
    wire.loop.run()
    (record,) = caplog.records
    assert record.getMessage() == (
        "slow request: GET /v2/keys/d took 3.000s: the client did not read for 3.000s; "
        "client 192.0.2.1"
    )


def test_slow_request_log_is_rate_limited_and_truncated(wire, client, time, caplog):
    wire.port.slow.limit_s = 0.5
    slow = wire.port.slow
    for _ in range(SLOW_LINES_PER_SECOND + 5):
        slow.note("GET", b"/\xff" + b"x" * 1000, 1000.0, 0.9, 0.0, local=True)
    assert len(caplog.records) == SLOW_LINES_PER_SECOND
    assert len(caplog.records[0].getMessage()) < MAX_EXCERPT_BYTES + 100
    slow.note("GET", b"/", 1001.0, 0.9, 0.0, local=True)
    assert caplog.records[-1].getMessage() == (
        "slow request: GET / took 0.900s: local (5 earlier slow requests were not logged)"
    )


def test_slow_requests_are_not_logged_without_a_threshold(wire, client, time, caplog):
    wire.service.held = []
    client.send(put(BASE + b"/a", b"value=1"))
    time.now_s += 1e6
    wire.service.release()
    assert not caplog.records


def test_writes_beyond_the_quota_are_logged_once_and_then_counted(
    wire, client, caplog, monkeypatch
):
    error = StoreError(ErrorKind.QUOTA_EXCEEDED, b"full", 1)
    monkeypatch.setattr(wire.service, "propose", lambda _, done, *__: done(error))
    monkeypatch.setattr(wire.loop, "call_later", lambda *_: SimpleNamespace(cancel=lambda: None))
    for _ in range(3):
        client.send(put(BASE + b"/a", b"value=1"))
    wire.port.stop()
    assert caplog.messages == ["rejected a write: full", "rejected more writes (2): full"]
