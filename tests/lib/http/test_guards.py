"""Checks of Host and Origin, and CORS headers."""

import pytest

from kvraft.lib.http.guards import MAX_KNOWN_HOSTS, Guards


@pytest.mark.parametrize(
    ("host", "passes"),
    [
        (b"localhost", True),
        (b"LocalHost:2379", True),
        (b"127.0.0.1:2379", True),
        (b"10.1.2.3", True),
        (b"[::1]:2379", True),
        (b"", True),
        (b"KV.example:1", True),
        (b"kv.example.evil.example", False),
        (b"evil.example", False),
        (b"127.0.0.1.evil.example", False),
        (b"[evil.example]", False),
    ],
)
def test_only_ip_addresses_localhost_and_allowed_hosts_are_accepted(host, passes):
    guards = Guards(["kv.example"])
    assert guards.accepts_host(host) is passes
    assert (host in guards.known_hosts) is passes
    assert Guards().accepts_host(host)
    assert Guards(["*"]).accepts_host(host)


def test_known_hosts_cache_is_limited():
    guards = Guards()
    for number in range(3 * MAX_KNOWN_HOSTS):
        guards.accepts_host(b"host%d" % number)
    assert len(guards.known_hosts) <= MAX_KNOWN_HOSTS


@pytest.mark.parametrize(
    ("host", "well_formed"),
    [
        (b"a.b-c_d:1", True),
        (b"[::1%25eth0]", True),
        (b"a b", False),
        (b"a/b", False),
        (b"a@b", False),
    ],
)
def test_malformed_host_header_is_detected(host, well_formed):
    assert Guards().is_well_formed(host) is well_formed


def test_only_same_or_allowed_origins_are_accepted():
    guards = Guards(None, ["http://a.example"])
    assert guards.accepts_origin(b"http://a.example", b"kv:1")
    assert guards.accepts_origin(b"http://kv:1", b"kv:1")
    for origin in (b"http://b.example", b"http://kv:2", b"null", b"", b"http://a.example.b"):
        assert not guards.accepts_origin(origin, b"kv:1")
    assert Guards(None, ["*"]).accepts_origin(b"http://b.example", b"kv:1")


def test_cors_headers_allow_only_listed_origins_or_a_wildcard():
    exact = Guards(None, ["http://a.example"])
    varies = b"Vary: Origin\r\n"
    granted = b"Origin: http://a.example\r\n" + varies
    assert exact.cors_headers(b"http://a.example").endswith(granted)
    assert exact.cors_headers(None) == varies
    others = "http://b.example http://a.example:80 https://a.example http://A.example"
    for other in (*others.split(), "http://a.example/", ""):
        assert exact.cors_headers(other.encode()) == varies
    everyone = Guards(None, ["*"])
    assert everyone.cors_headers(None).endswith(b"Origin: *\r\n")
