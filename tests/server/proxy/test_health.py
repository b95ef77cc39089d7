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
        self.waits = PendingResponses(self.clock)
        self.gave_up = []

    def enter(self, name, endpoint=A, **how):
        how = {"retryable": False, **how}
        return self.waits.enter(endpoint, lambda: self.gave_up.append(name), **how)

    def wait_ms(self, ms):
        self.clock.advance(ms * 1_000_000)


def test_endpoints_are_checked_only_for_long_waits():
    fixture = Fixture()
    assert fixture.waits.due_endpoints() == []
    wait = fixture.enter("a")
    fixture.wait_ms(PROBE_AFTER_MS - 1)
    assert fixture.waits.due_endpoints() == []
    fixture.wait_ms(1)
    assert fixture.waits.due_endpoints() == [A]
    fixture.waits.leave(wait)
    assert fixture.waits.due_endpoints() == []


def test_many_short_requests_are_no_reason_to_probe():
    fixture = Fixture()
    for _ in range(10):
        wait = fixture.enter("a")
        fixture.wait_ms(PROBE_AFTER_MS // 2)
        fixture.waits.leave(wait)
    assert fixture.waits.due_endpoints() == []


def test_a_watch_waits_for_ever_at_a_member_that_responds():
    fixture = Fixture()
    fixture.enter("watch", has_headers=True)
    for _ in range(100):
        fixture.wait_ms(PROBE_STREAM_AFTER_MS - 1)
        assert fixture.waits.due_endpoints() == []
        fixture.wait_ms(1)
        assert fixture.waits.due_endpoints() == [A]
        fixture.waits.record_probe(A, True)
    assert fixture.gave_up == []


def test_movable_requests_give_up_first():
    fixture = Fixture()
    fixture.enter("read", retryable=True)
    fixture.enter("write")
    fixture.enter("watch", has_headers=True)
    fixture.enter("elsewhere", B, retryable=True)
    fixture.waits.record_probe(A, False)
    assert fixture.gave_up == ["read"]
    for _ in range(MAX_FAILED_PROBES - 2):
        fixture.waits.record_probe(A, False)
    assert fixture.gave_up == ["read"]
    fixture.waits.record_probe(A, False)
    assert fixture.gave_up == ["read", "write", "watch"]
    fixture.waits.record_probe(A, False)
    assert fixture.gave_up == ["read", "write", "watch"]


def test_one_response_begins_a_new_count():
    fixture = Fixture()
    fixture.enter("write")
    for _ in range(3):
        for _ in range(MAX_FAILED_PROBES - 1):
            fixture.waits.record_probe(A, False)
        fixture.waits.record_probe(A, True)
    assert fixture.gave_up == []


def test_a_silent_member_is_probed_more_often_than_a_quiet_one():
    fixture = Fixture()
    fixture.enter("watch", has_headers=True)
    fixture.waits.record_probe(A, False)
    fixture.wait_ms(PROBE_AFTER_MS)
    assert fixture.waits.due_endpoints() == [A]
