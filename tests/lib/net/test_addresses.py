"""The forms of a URL's host that sockets, certificates and headers need."""

import pytest

from kvraft.lib.net.addresses import host_header, server_address


@pytest.mark.parametrize(
    ("url", "host", "certified", "header"),
    [
        ("http://m0.example.com:2380", "m0.example.com", "m0.example.com", "m0.example.com:2380"),
        (
            "https://m0.example.com.:2380",
            "m0.example.com.",
            "m0.example.com",
            "m0.example.com.:2380",
        ),
        ("http://127.0.0.1:2380", "127.0.0.1", "127.0.0.1", "127.0.0.1:2380"),
        ("http://[::1]:2380", "::1", "::1", "[::1]:2380"),
        ("http://[fe80::1%25eth0]:2380", "fe80::1%eth0", "fe80::1", "[fe80::1]:2380"),
        ("https://[fe80::1%25br-0.1]:2380", "fe80::1%br-0.1", "fe80::1", "[fe80::1]:2380"),
    ],
)
def test_url_yields_socket_host_tls_name_and_host_header(url, host, certified, header):
    address = server_address(url)
    assert address == (host, 2380)
    assert address.tls_server_name == certified
    assert address.header == header


def test_port_defaults_by_scheme():
    assert server_address("http://m0").port == 80
    assert server_address("https://m0").port == 443


@pytest.mark.parametrize(
    ("url", "header"),
    [
        ("http://m0/a", "m0"),
        ("https://user:secret@m0", "m0"),
        ("https://[fe80::1%25eth0]", "[fe80::1]"),
        ("http://m0:80", "m0:80"),
        ("http://m0:443", "m0:443"),
        ("http://bücher.example:2379", "xn--bcher-kva.example:2379"),
    ],
)
def test_the_host_header_has_a_port_only_if_the_url_has_one(url, header):
    assert host_header(url) == header
