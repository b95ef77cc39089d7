"""Routing, and the routes beside the keys (etcd-2.3.8.md, sections 16, 17, 19 and 20)."""

import json

import pytest

from kvraft.core.replica.outcomes import MemberInfo
from tests.server.api.fakes import MEMBER
from tests.support.raw_http import get, request

PLAIN = b"text/plain; charset=utf-8"


@pytest.mark.parametrize(
    "path",
    [b"/", b"/v2", b"/v2/", b"/v2/keysx", b"/v2/stats", b"/v2/stats/", b"/version/", b"/health/"],
)
@pytest.mark.parametrize("method", [b"GET", b"PUT", b"PATCH"])
def test_unknown_paths(client, path, method):
    missing = client.request(request(method, path))
    assert (missing.status, missing.body) == (404, b"404 page not found\n")
    assert missing.headers[b"Content-Type"] == PLAIN
    assert missing.headers[b"X-Content-Type-Options"] == b"nosniff"


@pytest.mark.parametrize(
    ("method", "path", "allowed"),
    [
        (b"HEAD", b"/version", b"GET"),
        (b"POST", b"/health", b"GET"),
        (b"PUT", b"/v2/stats/store", b"GET"),
        (b"DELETE", b"/v2/machines", b"GET,HEAD"),
        (b"HEAD", b"/v2/members", b"GET,POST,DELETE,PUT"),
        (b"PATCH", b"/v2/members/1", b"GET,POST,DELETE,PUT"),
        (b"PATCH", b"/v2/keys/a", b"HEAD,GET,PUT,POST,DELETE"),
        (b"GET", b"/config/local/log", b"PUT"),
        (b"POST", b"/debug/vars", b"GET"),
    ],
)
def test_methods(client, method, path, allowed):
    refused = client.request(request(method, path))
    assert (refused.status, refused.headers[b"Allow"]) == (405, allowed)
    assert refused.headers[b"Content-Length"] == b"19"
    assert b"X-Etcd-Cluster-Id" not in refused.headers


@pytest.mark.parametrize(
    "path", [b"/", b"/nowhere", b"/v2/keys/a", b"/v2/keys//a?ttl=x", b"/v2/auth/users", b"*"]
)
def test_options(client, path):
    for headers in ((), (b"Origin: http://a.example",)):
        options = client.request(request(b"OPTIONS", path, None, *headers))
        assert (options.status, options.body) == (200, b"")
        assert options.headers.keys() == {b"Date", b"Content-Length"}


@pytest.mark.parametrize("path", [b"/v2/keys//a", b"/v2/./keys/a", b"/v2/keys/b/%2e%2e/a"])
def test_redirects(client, path):
    moved = client.request(get(path + b"?x=%20<"))
    assert (moved.status, moved.headers[b"Location"]) == (301, b"/v2/keys/a?x=%20<")
    assert moved.headers[b"Content-Type"] == b"text/html; charset=utf-8"
    assert moved.body == b'<a href="/v2/keys/a?x=%20&lt;">Moved Permanently</a>.\n\n'
    other = client.request(request(b"PUT", path, b"value=1"))
    assert (other.status, other.body) == (301, b"")
    assert b"Content-Type" not in other.headers
    head = client.request(request(b"HEAD", path))
    assert b"Content-Length" not in head.headers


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


def test_version(wire, client):
    version = client.request(get(b"/version"))
    assert version.body == b'{"etcdserver":"2.3.8","etcdcluster":"2.3.0"}'
    assert version.headers.keys() == {b"Content-Type", b"Date", b"Content-Length"}
    wire.service.cluster_version = None
    assert b'"not_decided"' in client.request(get(b"/version")).body


def test_health(wire, client):
    sent = client.round_trip(get(b"/health"))
    assert sent.endswith(b"Content-Type: " + PLAIN + b'\r\n\r\n{"health": "true"}')
    wire.service.healthy = False
    ill = client.request(get(b"/health"))
    assert (ill.status, ill.body) == (503, b'{"health": "false"}\n')
    wire.service.write_refusal = "no space"
    full = client.request(get(b"/health"))
    assert (full.status, full.body) == (503, b'{"health": "false", "reason": "no space"}\n')
    assert ill.headers[b"X-Content-Type-Options"] == b"nosniff"


def test_members(wire, client, monkeypatch):
    other = MemberInfo(0xF, "", ("http://b:1", "http://a:1"), ())
    monkeypatch.setattr(wire.service, "members", lambda: [MEMBER, other])
    for path in (b"/v2/members", b"/v2/members/"):
        members = client.request(get(path))
        assert members.body == (
            b'{"members":[{"id":"f","name":"","peerURLs":["http://b:1","http://a:1"],'
            b'"clientURLs":[]},{"id":"7924593a81a969fd","name":"default",'
            b'"peerURLs":["http://127.0.0.1:1"],"clientURLs":["http://127.0.0.1:2"]}]}\n'
        )
        assert members.headers[b"X-Etcd-Cluster-Id"] == b"7e27652122e8b2ae"
    leader = client.request(get(b"/v2/members/leader"))
    assert json.loads(leader.body)["id"] == "7924593a81a969fd"
    assert leader.body.endswith(b"\n")
    for path in (b"/v2/members/7924593a81a969fd", b"/v2/members/leader/"):
        missing = client.request(get(path))
        assert (missing.status, missing.body) == (404, b'{"message":"Not found"}')
    wire.service.leads = False
    electing = client.request(get(b"/v2/members/leader"))
    assert (electing.status, electing.body) == (503, b'{"message":"During election"}')


def test_machines(wire, client, monkeypatch):
    other = MemberInfo(0xF, "", (), ("http://z:1", "http://a:1"))
    monkeypatch.setattr(wire.service, "members", lambda: [MEMBER, other])
    machines = client.request(get(b"/v2/machines"))
    assert machines.body == b"http://127.0.0.1:2, http://a:1, http://z:1"
    head = client.request(request(b"HEAD", b"/v2/machines"))
    assert head.headers[b"Content-Type"] == PLAIN
    monkeypatch.setattr(wire.service, "members", list)
    empty = client.request(get(b"/v2/machines"))
    assert (empty.status, empty.body) == (200, b"")
    assert b"Content-Type" not in empty.headers


def test_statistics(wire, client):
    own = client.request(get(b"/v2/stats/self"))
    assert own.body == b'{"name":"default","id":"7924593a81a969fd","state":"StateLeader"}'
    leader = client.request(get(b"/v2/stats/leader"))
    assert leader.body == b'{"leader":"7924593a81a969fd","followers":{}}'
    wire.service.leads = False
    follower = client.request(get(b"/v2/stats/leader"))
    assert (follower.status, follower.body) == (403, b'{"message":"not current leader"}')
    observers = client.request(get(b"/v2/stats/observers"))
    assert observers.body == b'{"observers":[],"more":0}'
    watching = wire.client()
    watching.send(get(b"/v2/keys/a?wait=true"))
    store = json.loads(client.request(get(b"/v2/stats/store")).body)
    assert list(store)[0] == "getsSuccess"
    assert list(store)[-1] == "watchers"
    assert store["watchers"] == 1
    assert (store["createSuccess"], store["setsSuccess"]) == (1, 2)
