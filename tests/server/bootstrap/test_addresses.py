"""kvraft/server/bootstrap/addresses.py: the sockets that are bound for listen URLs."""

import asyncio
import errno
import socket
from contextlib import closing, contextmanager

import pytest

from jepsen_like.cluster.members import free_ports
from kvraft.server.bootstrap import addresses
from kvraft.server.bootstrap.addresses import ListenGroup
from tests.support.sockets import needs_ipv6

NONLOCAL_IP = "192.0.2.7"  # reserved for documentation, so no machine has it


def bound_hosts(*groups):
    """Bind the groups, close the sockets, and return their hosts by group and URL."""
    found = asyncio.run(addresses.bind_all(*groups))
    hosts = [[[s.getsockname()[0] for s in bound] for bound in urls.values()] for urls in found]
    addresses.close(*found)
    return hosts


def hosts_of(*urls):
    return bound_hosts(ListenGroup(urls))[0]


@pytest.fixture
def port():
    return free_ports(1)[0]


@contextmanager
def listener_at(host, number):
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    with closing(socket.create_server((host, number), family=family)):
        yield


@pytest.mark.parametrize("host", ["", "0.0.0.0", "[::]"])
@needs_ipv6
def test_a_wildcard_serves_both_families(host, port):
    assert sorted(hosts_of(f"http://{host}:{port}")[0]) == ["0.0.0.0", "::"]


@needs_ipv6
def test_wildcard_skips_the_family_that_another_url_binds(port):
    any6, any4 = f"http://[::]:{port}", f"http://0.0.0.0:{port}"
    assert hosts_of(any6, any4) == [["::"], ["0.0.0.0"]]
    assert hosts_of(any6, f"http://127.0.0.1:{port}") == [["::"], ["127.0.0.1"]]
    assert hosts_of(any4, f"https://[::1]:{port}") == [["0.0.0.0"], ["::1"]]
    assert bound_hosts(ListenGroup([any6]), ListenGroup([any4])) == [[["::"]], [["0.0.0.0"]]]


@pytest.mark.linux
def test_repeated_address_is_bound_once(port, host_names):
    host_names |= {"a": ["127.0.0.1", "127.0.0.1"], "b": ["127.0.0.1", "127.0.0.2"]}
    number = f"http://127.0.0.1:{port}"
    assert hosts_of(number, number) == [["127.0.0.1"]]
    assert hosts_of(f"http://a:{port}", f"http://b:{port}") == [["127.0.0.1"], ["127.0.0.2"]]
    assert hosts_of(number, f"http://a:{port}") == [["127.0.0.1"], []]
    assert hosts_of(f"http://[::ffff:127.0.0.1]:{port}", number) == [["127.0.0.1"], []]


@pytest.mark.parametrize(
    ("one", "other"),
    [
        ("http://127.0.0.1", "https://127.0.0.1"),
        ("http://0.0.0.0", "http://127.0.0.1"),
        ("http://127.0.0.1", "http://0.0.0.0"),
        ("http://", "http://127.0.0.1"),
        pytest.param("http://[::]", "http://[::1]", marks=needs_ipv6),
    ],
)
def test_overlapping_urls_raise_address_in_use(one, other, port):
    with pytest.raises(OSError, match=f":{port}: bind: address already in use") as caught:
        hosts_of(f"{one}:{port}", f"{other}:{port}")
    assert caught.value.errno == errno.EADDRINUSE


def test_binding_one_address_for_two_services_fails(port):
    url = f"http://127.0.0.1:{port}"
    with pytest.raises(OSError, match="in use"):
        bound_hosts(ListenGroup([url]), ListenGroup([url]))
    outcomes = asyncio.run(addresses.try_bind(ListenGroup([url]), ListenGroup([url])))
    assert isinstance(outcomes[1][url], OSError)
    sockets = outcomes[0][url]
    addresses.close({url: sockets})


def test_host_name_binds_only_its_local_addresses(port, host_names):
    host_names |= {"both": [NONLOCAL_IP, "127.0.0.1"], "elsewhere": [NONLOCAL_IP]}
    assert hosts_of(f"http://both:{port}") == [["127.0.0.1"]]
    assert hosts_of(f"http://127.0.0.1:{port}", f"http://both:{port}") == [["127.0.0.1"], []]
    with pytest.raises(
        OSError, match=f"{NONLOCAL_IP}:{port}: bind: cannot assign requested address"
    ):
        hosts_of(f"http://elsewhere:{port}")


@pytest.mark.parametrize("busy", ["127.0.0.1", "::1"])
@needs_ipv6
def test_bind_fails_if_any_address_of_the_host_is_in_use(busy, port, host_names):
    host_names["both"] = ["127.0.0.1", "::1"]
    with listener_at(busy, port):
        for host in ("both", "", "0.0.0.0", "[::]"):
            with pytest.raises(OSError, match="in use") as caught:
                hosts_of(f"http://{host}:{port}")
            assert caught.value.errno == errno.EADDRINUSE
    assert len(hosts_of(f"http://both:{port}")[0]) == 2, "the failed binds left no socket open"


@pytest.mark.linux
@needs_ipv6
def test_port_0_binds_the_same_port_on_all_addresses_of_a_host(host_names):
    host_names["both"] = ["127.0.0.1", "127.0.0.2", "::1"]
    (bound,) = asyncio.run(addresses.bind_all(ListenGroup(["http://both:0", "http://127.0.0.1:0"])))
    first, second = ([sock.getsockname()[1] for sock in sockets] for sockets in bound.values())
    addresses.close(bound)
    assert len(first) == 3
    assert len(set(first)) == 1
    assert first[0] != second[0]


@pytest.mark.linux
def test_port_0_avoids_ports_that_are_taken_at_one_address(monkeypatch, host_names):
    host_names["both"] = ["127.0.0.1", "127.0.0.2"]
    bind, refused = addresses._bind, []

    def busy_at_first(spot, backlog):
        if spot.host == "127.0.0.2" and len(refused) < 3:
            refused.append(spot.port)
            raise OSError(errno.EADDRINUSE, "in use")
        return bind(spot, backlog)

    monkeypatch.setattr(addresses, "_bind", busy_at_first)
    assert hosts_of("http://both:0") == [["127.0.0.1", "127.0.0.2"]]
    assert len(refused) == 3


def test_wildcard_binds_only_ipv4_if_ipv6_is_unavailable(monkeypatch, port):
    class Inet4Only(socket.socket):
        def __init__(self, family=-1, *args, **kwargs):
            if family == socket.AF_INET6:
                raise OSError(*error)
            super().__init__(family, *args, **kwargs)

    monkeypatch.setattr(socket, "socket", Inet4Only)
    for error in (  # noqa: B007 - the class above raises it
        (errno.EAFNOSUPPORT, "no such family"),
        (errno.EPERM, "a sandbox"),
    ):
        for host in ("", "0.0.0.0", "[::]"):
            assert hosts_of(f"http://{host}:{port}") == [["0.0.0.0"]]
        with pytest.raises(OSError, match=r"\[::1\]"):
            hosts_of(f"http://[::1]:{port}")


def test_unknown_host_and_invalid_port_are_rejected(host_names):
    host_names["unknown"] = ["no.such.host.invalid"]
    with pytest.raises(OSError, match="listen tcp: lookup unknown: "):
        hosts_of("http://unknown:1")
    with pytest.raises(OSError, match="listen tcp: address 99999: invalid port"):
        hosts_of("http://127.0.0.1:99999")


@pytest.mark.linux
@needs_ipv6
def test_ipv6_zone_is_passed_to_bind(port):
    with pytest.raises(OSError, match="lo") as caught:
        hosts_of(f"http://[fe80::1%25lo]:{port}")  # lo has no such address, but it is a zone
    assert caught.value.strerror == (
        f"listen tcp [fe80::1%lo]:{port}: bind: cannot assign requested address"
    )


@pytest.mark.parametrize(
    ("host", "is_warned"),
    [("debian", True), ("localhost", False), ("app.localhost", False), ("127.0.0.1", False)],
)
def test_only_an_unexpected_loopback_name_is_a_warning(host_names, caplog, host, is_warned):
    host_names["debian"] = host_names["app.localhost"] = ["127.0.0.1"]
    ((first, *_),) = hosts_of(f"http://{host}:0")
    assert first in ("127.0.0.1", "::1")
    cause = "debian resolves to the loopback address 127.0.0.1 here"
    assert [cause in line for line in caplog.messages] == [True] * is_warned


def test_a_name_that_other_machines_can_reach_is_no_warning(host_names, caplog):
    host_names["any"] = ["0.0.0.0"]
    assert "0.0.0.0" in hosts_of("http://any:0")[0]
    assert caplog.messages == []
