"""The choice of the next endpoint, and its share of the time."""

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvraft.client.endpoints import (
    BACKOFF_MAX_S,
    Endpoints,
    attempt_budget_s,
    format_failures,
    normalize_url,
    origin_of,
)
from tests.client.conftest import InOrder

A, B, C = "http://a:1", "http://b:1", "http://c:1"
STEPS = st.lists(st.tuples(st.sampled_from([A, B, C]), st.booleans(), st.floats(0, 50)))


@given(st.integers(), STEPS)
def test_candidates_always_include_every_endpoint(
    seed: int, steps: list[tuple[str, bool, float]]
) -> None:
    endpoints = Endpoints([A, B, C], random.Random(seed))
    now_s = 0.0
    for url, succeeded, passed_s in steps:
        now_s += passed_s
        if succeeded:
            endpoints.succeeded(url)
            assert endpoints.candidates(now_s)[0] == url
        else:
            endpoints.failed(url, now_s)
        assert sorted(endpoints.candidates(now_s)) == [A, B, C]
    # However often it failed: after the maximum backoff it regains its position.
    later_s = now_s + BACKOFF_MAX_S
    assert endpoints.candidates(later_s) == endpoints.urls


def test_failed_endpoint_moves_last_and_successful_one_first() -> None:
    endpoints = Endpoints([A, B, C], InOrder())
    endpoints.failed(A, 0)
    assert endpoints.candidates(0) == [B, C, A]
    endpoints.succeeded(C)
    assert endpoints.candidates(0) == [C, B, A]
    endpoints.succeeded(A)
    assert endpoints.candidates(0) == [A, C, B]


def test_backoff_grows_with_each_failure_and_resets_on_success() -> None:
    endpoints = Endpoints([A, B], InOrder())
    backoffs_s = []
    for _ in range(12):
        endpoints.failed(A, 0)
        backoffs_s.append(next(t / 8 for t in range(400) if endpoints.candidates(t / 8)[0] == A))
    assert backoffs_s == sorted(backoffs_s)
    assert backoffs_s[0] <= 0.5
    assert BACKOFF_MAX_S / 2 <= backoffs_s[-1] <= BACKOFF_MAX_S
    endpoints.succeeded(A)
    endpoints.failed(A, 0)
    assert endpoints.candidates(0.5)[0] == A


def test_shortest_backoff_comes_first_if_all_endpoints_failed() -> None:
    endpoints = Endpoints([A, B], InOrder())
    endpoints.failed(A, 0)
    endpoints.failed(A, 0)
    endpoints.failed(B, 0)
    assert endpoints.candidates(0) == [B, A]


def test_first_endpoint_is_chosen_at_random() -> None:
    firsts = {Endpoints([A, B, C], random.Random(seed)).urls[0] for seed in range(50)}
    assert firsts == {A, B, C}


def test_replace_keeps_the_backoff_of_remaining_endpoints() -> None:
    endpoints = Endpoints([A, B], InOrder())
    endpoints.failed(A, 0)
    endpoints.replace([C, A])
    assert endpoints.candidates(0) == [C, A]
    endpoints.failed(B, 0)  # a late response from a removed endpoint
    endpoints.succeeded(B)
    assert endpoints.urls == [A, C]
    with pytest.raises(ValueError, match="at least one endpoint"):
        endpoints.replace([])


@pytest.mark.parametrize(
    ("text", "url"),
    [
        ("http://a:2379/", "http://a:2379"),
        ("a:2379", "http://a:2379"),
        ("https://[::1]:2379", "https://[::1]:2379"),
        ("https://example.org/etcd/", "https://example.org/etcd"),
    ],
)
def test_urls_are_normalized(text: str, url: str) -> None:
    assert normalize_url(text) == url


@pytest.mark.parametrize(
    "text", ["ftp://a", "http://", "http://a:port", "http://u:p@a:1", "http://a/?x", "unix:///a"]
)
def test_invalid_url_is_rejected(text: str) -> None:
    with pytest.raises(ValueError, match="endpoint"):
        normalize_url(text)


@pytest.mark.parametrize("password", ["secret", "secret/x", "secret#x", "1?secret", "[secret]"])
@pytest.mark.parametrize("scheme", ["http", "htps"])
def test_error_for_a_url_with_credentials_omits_the_password(scheme: str, password: str) -> None:
    with pytest.raises(ValueError, match="credentials") as caught:
        normalize_url(f"{scheme}://root:{password}@a:1")
    assert "secret" not in str(caught.value)


def test_error_omits_a_password_that_a_comma_has_split() -> None:
    with pytest.raises(ValueError, match="^the endpoint 'a:1' must not contain credentials"):
        Endpoints("http://root:secret,x@a:1".split(","), random.Random(0))


def test_origin_has_lowercase_host_and_default_port() -> None:
    assert origin_of("https://A/x") == ("https", "a", 443)
    assert origin_of("http://a") == ("http", "a", 80)


@given(
    st.floats(0.01, 100), st.integers(1, 9), st.booleans(), st.one_of(st.none(), st.floats(0.1, 9))
)
def test_attempt_budget_fits_within_the_remaining_time(
    remaining_s: float, untried: int, changes: bool, attempt_timeout_s: float | None
) -> None:
    share = attempt_budget_s(remaining_s, untried, changes, attempt_timeout_s)
    assert 0 < share <= remaining_s
    if attempt_timeout_s is None and (changes or untried == 1):
        assert share == remaining_s


def test_read_attempt_leaves_time_for_other_endpoints() -> None:
    assert attempt_budget_s(6.0, 3, False, None) == 2.0
    assert attempt_budget_s(6.0, 3, True, None) == 6.0
    assert attempt_budget_s(6.0, 3, False, 1.0) == 1.0


def test_format_failures_lists_each_failure_once() -> None:
    assert format_failures([(A, "x"), (B, "y"), (A, "x")]) == f"{A}: x; {B}: y"
    assert "before any" in format_failures([])
