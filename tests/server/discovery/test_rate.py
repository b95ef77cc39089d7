"""The rate limit on new tokens, per address."""

from kvraft.server.discovery import limits
from kvraft.server.discovery.service import RateLimit


class Clock:
    now_s = 0.0

    def __call__(self):
        return self.now_s


def test_limit_allows_a_burst_and_then_refills_at_the_rate():
    clock = Clock()
    rate = RateLimit(6, clock)
    assert [rate.try_acquire("10.0.0.1") for _ in range(7)] == [True] * 6 + [False]
    assert rate.try_acquire("10.0.0.2")
    clock.now_s = 9.9
    assert not rate.try_acquire("10.0.0.1")
    clock.now_s = 20.0
    assert [rate.try_acquire("10.0.0.1") for _ in range(3)] == [True, True, False]
    clock.now_s = 1000.0
    assert [rate.try_acquire("10.0.0.1") for _ in range(7)] == [True] * 6 + [False]


def test_ipv6_prefix_and_mapped_ipv4_address_share_a_limit():
    rate = RateLimit(1, Clock())
    assert rate.try_acquire("2001:db8::1")
    assert not rate.try_acquire("2001:db8::ffff:2")
    assert rate.try_acquire("2001:db8:0:1::1")
    assert rate.try_acquire("::ffff:10.0.0.1")
    assert not rate.try_acquire("10.0.0.1")
    assert rate.try_acquire("fe80::1%eth0")
    assert rate.try_acquire("")


def test_number_of_tracked_addresses_is_limited(monkeypatch):
    monkeypatch.setattr("kvraft.server.discovery.service.MAX_ADDRESSES", 2)
    rate = RateLimit(1, Clock())
    assert rate.try_acquire("10.0.0.1")
    assert rate.try_acquire("10.0.0.2")
    assert rate.try_acquire("10.0.0.3")
    assert not rate.try_acquire("10.0.0.3")
    assert rate.try_acquire("10.0.0.1")
    assert limits.MAX_ADDRESSES > 1000
