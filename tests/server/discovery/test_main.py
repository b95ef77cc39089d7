"""The entry point of the discovery service, and the settings of its embedded member."""

import socket

import pytest

from kvraft.server.discovery.main import embedded_member_settings, main, own_url
from kvraft.server.discovery.settings import DiscoverySettings, parse


def settings(*words):
    outcome = parse(words, {})
    assert isinstance(outcome, DiscoverySettings)
    return outcome


def test_embedded_member_has_no_peers_and_no_listeners_by_default():
    config = embedded_member_settings(settings("--embedded", "d"))
    assert (config.data_dir, config.listen_peer_urls, config.listen_client_urls) == ("d", (), ())
    assert list(config.initial_cluster) == [config.name]
    again = embedded_member_settings(
        settings("--embedded", "d", "--client-url", "http://127.0.0.1:1")
    )
    assert again.initial_cluster == config.initial_cluster, "its id must not depend on its port"
    assert again.listen_client_urls == again.advertise_client_urls == ("http://127.0.0.1:1",)


def test_own_url_is_derived_from_the_listen_address():
    assert own_url("127.0.0.1", 80) == "http://127.0.0.1:80"
    assert own_url("::1", 80) == "http://[::1]:80"


@pytest.mark.parametrize(
    ("ipv4", "ipv6", "expected"),
    [
        ("10.0.0.1", "fd00::1", "10.0.0.1"),
        ("", "fd00::1", "[fd00::1]"),
        ("", "fe80::1", "127.0.0.1"),
        ("", "", "127.0.0.1"),
    ],
)
def test_wildcard_stands_for_the_source_of_a_default_route(monkeypatch, ipv4, ipv6, expected):
    class Probe(socket.socket):
        def __init__(self, family, _kind):
            super().__init__()
            self.source = ipv4 if family == socket.AF_INET else ipv6

        def connect(self, _address):
            if not self.source:
                raise OSError("network is unreachable")

        def getsockname(self):
            return self.source, 0

    monkeypatch.setattr(socket, "socket", Probe)
    for host in ("", "0.0.0.0", "::"):
        assert own_url(host, 8087) == f"http://{expected}:8087"


@pytest.mark.parametrize(
    ("words", "status", "stream", "text"),
    [
        (["--help"], 0, "out", "curl -w"),
        (["--version"], 0, "out", "kvraft-discovery "),
        (["--nope"], 2, "err", "unknown flag: --nope\nUsage of kvraft-discovery:\n"),
    ],
)
def test_help_version_and_usage_errors_exit_without_serving(words, status, stream, text, capsys):
    with pytest.raises(SystemExit) as exited:
        main(words)
    assert exited.value.code == status
    assert text in getattr(capsys.readouterr(), stream)
