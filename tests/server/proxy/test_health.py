"""When an endpoint is probed, and which requests time out if it does not respond."""

from kvraft.lib.clock import ManualClock
from kvraft.server.proxy.health import (
    MAX_FAILED_PROBES,
    PROBE_AFTER_MS,
    PROBE_STREAM_AFTER_MS,
    PendingResponses,
)

A, B = "http://a:1", "http://b:1"


class Fixture:
    def __init__(self):
        self.clock = ManualClock()
        self.waits = PendingResponses(self.clock, response_timeout_ms=7500)
        self.timed_out = []

    def enter(self, name, endpoint=A, **options):
        options = {"retryable": False, **options}
        return self.waits.enter(endpoint, lambda: self.timed_out.append(name), **options)

    def wait_ms(self, ms):
        self.clock.advance(ms * 1_000_000)


def test_endpoint_is_probed_only_after_a_request_has_waited_long():
    fixture = Fixture()
    assert fixture.waits.due_endpoints() == []
    wait = fixture.enter("a")
    fixture.wait_ms(PROBE_AFTER_MS - 1)
    assert fixture.waits.due_endpoints() == []
    fixture.wait_ms(1)
    assert fixture.waits.due_endpoints() == [A]
    fixture.waits.leave(wait)
    assert fixture.waits.due_endpoints() == []


def test_short_requests_trigger_no_probe():
    fixture = Fixture()
    for _ in range(10):
        wait = fixture.enter("a")
        fixture.wait_ms(PROBE_AFTER_MS // 2)
        fixture.waits.leave(wait)
    assert fixture.waits.due_endpoints() == []


def test_watch_never_times_out_while_probes_succeed():
    fixture = Fixture()
    fixture.enter("watch", has_headers=True)
    for _ in range(100):
        fixture.wait_ms(PROBE_STREAM_AFTER_MS - 1)
        assert fixture.waits.due_endpoints() == []
        fixture.wait_ms(1)
        assert fixture.waits.due_endpoints() == [A]
        fixture.waits.record_probe(A, True)
    assert fixture.timed_out == []


def test_failed_probes_time_out_retryable_requests_first():
    fixture = Fixture()
    fixture.enter("read", retryable=True)
    fixture.enter("write")
    fixture.enter("watch", has_headers=True)
    fixture.enter("elsewhere", B, retryable=True)
    fixture.waits.record_probe(A, False)
    assert fixture.timed_out == ["read"]
    for _ in range(MAX_FAILED_PROBES - 2):
        fixture.waits.record_probe(A, False)
    assert fixture.timed_out == ["read"]
    fixture.waits.record_probe(A, False)
    assert fixture.timed_out == ["read", "write", "watch"]
    fixture.waits.record_probe(A, False)
    assert fixture.timed_out == ["read", "write", "watch"]


def test_write_outlasts_the_request_timeout_of_a_member_that_fails_probes_at_once():
    fixture = Fixture()
    fixture.enter("write", is_write=True)
    fixture.enter("watch", has_headers=True)
    for _ in range(7000 // PROBE_AFTER_MS):
        fixture.wait_ms(PROBE_AFTER_MS)
        fixture.waits.record_probe(A, False)
    assert fixture.timed_out == ["watch"]
    fixture.wait_ms(PROBE_AFTER_MS)
    fixture.waits.record_probe(A, False)
    assert fixture.timed_out == ["watch", "write"]


def test_successful_probe_resets_the_failure_count():
    fixture = Fixture()
    fixture.enter("write")
    for _ in range(3):
        for _ in range(MAX_FAILED_PROBES - 1):
            fixture.waits.record_probe(A, False)
        fixture.waits.record_probe(A, True)
    assert fixture.timed_out == []


def test_failed_probe_shortens_the_probe_interval_of_a_watch():
    fixture = Fixture()
    fixture.enter("watch", has_headers=True)
    fixture.waits.record_probe(A, False)
    fixture.wait_ms(PROBE_AFTER_MS)
    assert fixture.waits.due_endpoints() == [A]
