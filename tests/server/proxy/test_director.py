"""The order of endpoints, and the time for which a failed one is left out."""

import random

import pytest

from kvraft.lib.clock import ManualClock
from kvraft.server.proxy.director import Director, own_address_predicate

MS = 1_000_000
A, B, C = "http://a:1", "http://b:1", "http://c:1"


class Fixture:
    def __init__(self, refresh_ms=30_000, wait_ms=5000):
        self.clock = ManualClock()
        self.director = Director(self.clock, wait_ms, refresh_ms, lambda urls: urls.reverse())

    def wait_ms(self, ms):
        self.clock.advance(ms * MS)


def test_nothing_is_available_before_the_first_refresh():
    assert Fixture().director.available() == []


def test_known_urls_fill_only_an_empty_list():
    director = Fixture().director
    director.known_urls = lambda: [A]
    assert director.available() == [A]
    director.mark_failed(A)
    assert director.available() == []
    director.refresh([B])
    assert director.available() == [B]


def test_endpoints_are_shuffled_and_listed_once():
    director = Fixture().director
    director.refresh([A, B, A, C])
    assert director.available() == [C, B, A]


def test_several_proxies_choose_different_members():
    seed = 7
    source = random.Random(seed)
    firsts = set()
    for _ in range(50):
        director = Director(ManualClock(), 1, 1, source.shuffle)
        director.refresh([A, B, C])
        firsts.add(director.available()[0])
    assert firsts == {A, B, C}, f"seed {seed}"


def test_refresh_keeps_the_order_of_remaining_endpoints():
    director = Fixture().director
    director.refresh([A, B])
    director.refresh([A, B, C])
    assert director.available() == [B, A, C]
    director.refresh([A, C])
    assert director.available() == [A, C]


def test_a_failed_endpoint_is_left_out_for_the_failure_wait():
    fixture = Fixture()
    director = fixture.director
    director.refresh([A, B])
    assert director.mark_failed(B)
    assert director.available() == [A]
    fixture.wait_ms(4999)
    assert director.available() == [A]
    assert director.release_expired() == []
    fixture.wait_ms(1)
    assert director.available() == [B, A]
    assert director.release_expired() == [B]
    assert director.release_expired() == []


def test_a_second_failure_does_not_prolong_the_wait():
    fixture = Fixture()
    director = fixture.director
    director.refresh([A])
    assert director.mark_failed(A)
    fixture.wait_ms(3000)
    assert not director.mark_failed(A)
    fixture.wait_ms(2000)
    assert director.available() == [A]
    assert director.mark_failed(A)


def test_refresh_makes_failed_endpoints_available():
    director = Fixture().director
    director.refresh([A])
    director.mark_failed(A)
    director.refresh([A])
    assert director.available() == [A]
    assert director.release_expired() == []


def test_failure_of_an_unknown_endpoint_is_ignored():
    director = Fixture().director
    director.refresh([A])
    assert not director.mark_failed(B)


def test_failed_endpoint_stays_available_if_the_failure_wait_is_0():
    director = Fixture(wait_ms=0).director
    director.refresh([A])
    assert director.mark_failed(A)
    assert director.available() == [A]


@pytest.mark.parametrize(
    ("interval_ms", "without_ms"),
    [(30_000, 1000), (60_000, 1000), (29_999, 29_999), (500, 500), (0, 100)],
)
def test_long_refresh_interval_drops_to_one_second_without_endpoints(interval_ms, without_ms):
    fixture = Fixture(refresh_ms=interval_ms)
    director = fixture.director
    assert director.refresh_after_ms() == without_ms
    director.refresh([A])
    assert director.refresh_after_ms() == max(interval_ms, 100)
    director.mark_failed(A)
    assert director.refresh_after_ms() == without_ms
    fixture.wait_ms(5000)
    assert director.refresh_after_ms() == max(interval_ms, 100)


@pytest.mark.parametrize(
    ("listening", "advertised", "url", "own"),
    [
        ("http://127.0.0.1:2379", "", "http://127.0.0.1:2379", True),
        ("http://127.0.0.1:2379", "", "http://localhost:2379", True),
        ("http://localhost:2379", "", "http://127.0.0.1:2379", True),
        ("http://127.0.0.1:2379", "", "http://127.0.0.1:2380", False),
        ("http://127.0.0.1:2379", "", "http://10.0.0.1:2379", False),
        ("http://10.0.0.1:2379", "", "http://10.0.0.1:2379", True),
        ("http://10.0.0.1:2379", "", "http://localhost:2379", False),
        ("http://0.0.0.0:2379", "", "http://localhost:2379", True),
        ("http://[::]:2379", "", "http://[::1]:2379", True),
        ("http://:2379", "", "http://box:2379", True),
        ("http://:2379", "", "http://BOX:2379", True),
        ("http://:2379", "", "http://other:2379", False),
        ("http://:2379", "http://proxy:2379", "http://proxy:2379", True),
        ("http://:2379", "", "no url", False),
    ],
)
def test_own_addresses_are_recognized(listening, advertised, url, own):
    is_own = own_address_predicate([listening], [advertised] if advertised else [], ["box"])
    assert is_own(url) == own


def test_own_addresses_are_excluded_from_the_endpoints():
    director = Director(ManualClock(), 1, 1, lambda urls: None, lambda url: url == B)
    director.refresh([A, B])
    assert director.available() == [A]


def test_unresponsive_endpoint_moves_to_the_end():
    director = Fixture().director
    director.refresh([A, B, C])
    assert director.mark_unresponsive(C)
    assert not director.mark_unresponsive(C)
    assert director.available() == [B, A, C]
    assert not director.mark_unresponsive("http://gone:1")


def test_refresh_keeps_unresponsive_endpoints_after_new_ones():
    director = Fixture().director
    director.refresh([A, B])
    director.mark_unresponsive(B)
    director.refresh([A, B, C])
    assert director.available() == [A, C, B]


def test_recovered_endpoint_moves_ahead_of_unresponsive_ones():
    director = Fixture().director
    director.refresh([A, B, C])
    assert not director.mark_responsive(C)
    director.mark_unresponsive(C)
    director.mark_unresponsive(B)
    assert director.available() == [A, C, B]
    assert director.mark_responsive(B)
    assert director.available() == [A, B, C]
    director.mark_unresponsive(A)
    assert director.available() == [B, C, A]
