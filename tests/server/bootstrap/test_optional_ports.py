"""Listen URLs that are dropped if they cannot be bound."""

import asyncio
import errno
import socket

import pytest

from kvraft.server.bootstrap import addresses
from kvraft.server.bootstrap.optional_ports import without_unusable_ports
from tests.server.bootstrap.helpers import parsed

CLIENT, PEER = ("http://localhost:2379",), ("http://localhost:2380",)


@pytest.fixture
def taken(monkeypatch):
    """The ports that are in use; the default ports of this machine are not touched."""
    ports = set()

    def bind(target, _backlog):
        if target.port in ports:
            raise OSError(errno.EADDRINUSE, "in use")
        return socket.socket(target.family)

    monkeypatch.setattr(addresses, "_bind", bind)
    return ports


def adjusted(settings):
    settings, lines = asyncio.run(without_unusable_ports(settings))
    return settings, [line.text.split(": ")[0] for line in lines]


def test_with_v3_the_ports_of_etcd_2_are_used_only_if_they_are_free(taken):
    settings = parsed("--enable-v3")
    assert adjusted(settings) == (settings, [])
    taken.update((4001, 7001))
    found, lines = adjusted(settings)
    assert found.listen_client_urls == found.advertise_client_urls == CLIENT
    assert found.listen_peer_urls == found.initial_advertise_peer_urls == PEER
    assert found.initial_cluster == {"default": PEER}
    assert lines == [f"not listening on http://localhost:{port}" for port in (4001, 7001)]


@pytest.mark.parametrize(
    "words",
    [
        "",
        "--enable-v3 --listen-peer-urls=http://localhost:7001",
        "--enable-v3 --initial-advertise-peer-urls=http://127.0.0.1:7001",
        "--enable-v3 --initial-cluster=default=http://localhost:2380,default=http://localhost:7001",
        "--listen-metrics-urls=http://localhost:7001",
    ],
)
def test_port_set_by_a_flag_is_never_dropped(taken, words):
    taken.add(7001)
    settings = parsed(*words.split())
    assert adjusted(settings) == (settings, [])


def test_unusable_metrics_urls_of_a_variable_are_dropped(taken):
    taken.add(1)
    urls = "http://127.0.0.1:1,https://127.0.0.1:2,http://127.0.0.1:3"
    found, lines = adjusted(parsed(environ={"ETCD_LISTEN_METRICS_URLS": urls}))
    assert (found.listen_metrics_urls, len(lines)) == (("http://127.0.0.1:3",), 2)
