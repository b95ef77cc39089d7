"""Routing; the recorded cases cover 301, 404 and 405 (etcd-2.3.8.md, section 16)."""

import pytest

from kvraft.server.http.response import message
from tests.support.raw_http import request


@pytest.mark.parametrize(
    "path", [b"/", b"/nowhere", b"/v2/keys/a", b"/v2/keys//a?ttl=x", b"/v2/auth/users", b"*"]
)
def test_options_returns_an_empty_200_for_any_path(client, path):
    for headers in ((), (b"Origin: http://a.example",)):
        options = client.request(request(b"OPTIONS", path, None, *headers))
        assert (options.status, options.body) == (200, b"")
        assert options.headers.keys() == {b"Date", b"Content-Length"}


def test_routes_can_be_added(wire, client):
    seen = []

    def handler(exchange):
        seen.append((exchange.method, exchange.path, exchange.query, exchange.body))
        exchange.respond(204, b"", b"")

    wire.port.router.add(b"/v2/others/", (b"PUT",), handler)
    wire.port.router.add(b"/any", (), handler)
    data = request(b"PUT", b"/v2/others/x?y", b"{}", b"Content-Type: application/json")
    sent = client.round_trip(data)
    assert sent.startswith(b"HTTP/1.1 204 No Content\r\nDate: ")
    assert b"Content" not in sent.partition(b"\r\n")[2]
    client.round_trip(request(b"BREW", b"/any"))
    assert seen == [
        (b"PUT", b"/v2/others/x", b"y", b"{}"),
        (b"PATCH", b"/any", b"", b""),
    ]


def test_error_message_is_escaped_as_json():
    assert message('bad "id" <x>') == b'{"message":"bad \\"id\\" \\u003cx\\u003e"}'
