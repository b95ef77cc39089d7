"""`/v2/members`: responses, and the order of errors (etcd-2.3.8.md, section 19)."""

import json

import pytest

from kvraft.core.replica.outcomes import (
    ChangeKind,
    ChangeRejection,
    MemberChange,
    MemberChangeError,
    MemberInfo,
    Unavailable,
)
from kvraft.server.api.limits import MAX_CHANGE_BYTES
from kvraft.server.api.members import BadBody, parse_member_id, parse_peer_urls
from tests.server.api.fakes import MEMBER
from tests.support.raw_http import get, request

JSON_TYPE = b"Content-Type: application/json"
ADDED = MemberInfo(0xB0B, "", ("http://a:1", "http://b:2"), ())
URLS = b'{"peerURLs":["http://b:2","http://a:1"]}'


def send_change(client, method, rest=b"", body=URLS):
    return client.request(request(method, b"/v2/members" + rest, body, JSON_TYPE))


def message_of(found):
    assert b"X-Etcd-Cluster-Id" in found.headers
    assert found.headers[b"Content-Type"] == b"application/json"
    text = json.loads(found.body)["message"]
    return text


@pytest.mark.parametrize("path", [b"", b"/", b"/whatever/else"])
def test_post_adds_a_member(wire, client, path):
    wire.service.change_outcome = ADDED
    added = send_change(client, b"POST", path)
    assert added.status == 201
    assert added.body == (
        b'{"id":"b0b","name":"","peerURLs":["http://a:1","http://b:2"],"clientURLs":[]}\n'
    )
    assert wire.service.changes == [MemberChange(ChangeKind.ADD, 0, ("http://b:2", "http://a:1"))]


def test_put_updates_and_delete_removes_a_member(wire, client):
    wire.service.change_outcome = ADDED
    for method, body in ((b"PUT", URLS), (b"DELETE", None)):
        done = send_change(client, method, b"/00B0b", body)
        assert (done.status, done.body) == (204, b"")
        assert b"Content-Type" not in done.headers
        assert b"X-Etcd-Cluster-Id" in done.headers
    assert wire.service.changes == [
        MemberChange(ChangeKind.UPDATE, 0xB0B, ("http://b:2", "http://a:1")),
        MemberChange(ChangeKind.REMOVE, 0xB0B),
    ]


@pytest.mark.parametrize("method", [b"PUT", b"DELETE"])
def test_put_and_delete_without_an_id_return_405(client, method):
    for path in (b"", b"/"):
        nameless = send_change(client, method, path)
        assert (nameless.status, nameless.body) == (405, b"Method Not Allowed\n")
        assert b"Allow" not in nameless.headers
        assert b"X-Etcd-Cluster-Id" in nameless.headers


@pytest.mark.parametrize(
    ("path", "text"),
    [
        (b"/zzz", "zzz"),
        (b"/0x1", "0x1"),
        (b"/1/2", "1/2"),
        (b"/ab/", "ab/"),
        (b"/11112222333344445", "11112222333344445"),
        (b"/%C3%A9", "\u00e9"),
        (b"/%FF", "\ufffd"),
    ],
)
def test_malformed_member_id_returns_404(wire, client, path, text):
    for method in (b"PUT", b"DELETE"):
        missing = send_change(client, method, path, b"not even JSON")
        assert (missing.status, message_of(missing)) == (404, f"No such member: {text}")
    assert not wire.service.changes


def test_whitespace_after_the_content_type_is_ignored(wire, client):
    wire.service.change_outcome = ADDED
    raw = request(b"POST", b"/v2/members", URLS, JSON_TYPE + b" \t ")
    assert client.request(raw).status == 201


@pytest.mark.parametrize(
    "body",
    [
        b"",
        b"{",
        b'{"peerURLs":["http://a',
        b"nonsense",
        b"[]",
        b"1",
        b'{"peerURLs":"http://a:1"}',
        b'{"peerURLs":[1]}',
        b'{"peerURLs":{}}',
        b"\xff\xfe",
        b"\xef\xbb\xbf" + URLS,
        URLS.decode().encode("utf-16"),
        b'{"more":NaN,' + URLS[1:],
        b'{"more":-Infinity,' + URLS[1:],
        b"[" * 60_000,
        b'{"peerURLs":[%b]}' % (b"1" * 5000),
        b" " * (MAX_CHANGE_BYTES + 1),
    ],
)
def test_invalid_body_returns_400(wire, client, body):
    rejected = send_change(client, b"POST", b"", body)
    assert rejected.status == 400
    assert message_of(rejected)
    assert not wire.service.changes
    if body in (b"", b"{", b'{"peerURLs":["http://a'):
        assert message_of(rejected) == "unexpected end of JSON input"


@pytest.mark.parametrize(
    ("body", "urls"),
    [
        (b"null", ()),
        (b"{}", ()),
        (b'{"peerURLs":null}', ()),
        (b'{"PeerUrls":["x"],"other":[1,{}]}', ("x",)),
        (b'{"peerurls":["x"],"PEERURLS":["y"]}', ("y",)),
        (b'{"peerURLs":["a",null]}', ("a", "")),
        (b'{"peerURLs":["\\ud800"]}', ("\ufffd",)),
        (b'{"peerURLs":["\xff"]}', ("\ufffd",)),
    ],
)
def test_peer_urls_are_parsed_from_the_body(body, urls):
    assert parse_peer_urls(body) == urls


def test_a_request_for_a_learner_adds_no_voter(wire, client):
    rejected = send_change(client, b"POST", body=URLS[:-1] + b',"isLearner":true}')
    assert (rejected.status, wire.service.changes) == (400, [])
    assert "--learner" in message_of(rejected)
    assert parse_peer_urls(b'{"peerURLs":["x"],"isLearner":false}') == ("x",)


def test_truncated_body_raises_bad_body():
    for cut in range(len(URLS)):
        with pytest.raises(BadBody):
            parse_peer_urls(URLS[:cut])


@pytest.mark.parametrize(
    ("text", "number"),
    [("1", 1), ("00aB", 0xAB), ("f" * 16, 2**64 - 1), ("1" + "0" * 16, None), ("", None)],
)
def test_member_ids_are_parsed_as_hex(text, number):
    assert parse_member_id(text) == number


@pytest.mark.parametrize(
    ("outcome", "status", "text"),
    [
        (MemberChangeError(ChangeRejection.BAD_URLS, "no valid URLs given"), 400, None),
        (MemberChangeError(ChangeRejection.ID_EXISTS), 409, "etcdserver: ID exists"),
        (MemberChangeError(ChangeRejection.URL_EXISTS), 409, "etcdserver: peerURL exists"),
        (MemberChangeError(ChangeRejection.UNKNOWN_MEMBER), 404, "No such member: ab"),
        (
            MemberChangeError(ChangeRejection.REMOVED_MEMBER),
            410,
            "Member permanently removed: ab",
        ),
        (MemberChangeError(ChangeRejection.NOT_SAFE, "secret"), 500, "Internal Server Error"),
        (Unavailable("etcdserver: request timed out"), 500, "Internal Server Error"),
        (Unavailable("no space", definite=True), 500, "no space"),
    ],
)
def test_change_errors_map_to_status_codes(wire, client, outcome, status, text):
    wire.service.change_outcome = outcome
    rejected = send_change(client, b"PUT", b"/00AB")
    assert (rejected.status, message_of(rejected)) == (status, text or "no valid URLs given")


def test_get_lists_members_and_the_leader(wire, client, monkeypatch):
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


def test_machines_lists_sorted_client_urls(wire, client, monkeypatch):
    other = MemberInfo(0xF, "", (), ("http://z:1", "http://a:1"))
    monkeypatch.setattr(wire.service, "members", lambda: [MEMBER, other])
    machines = client.request(get(b"/v2/machines"))
    assert machines.body == b"http://127.0.0.1:2, http://a:1, http://z:1"
    head = client.request(request(b"HEAD", b"/v2/machines"))
    assert head.headers[b"Content-Type"] == b"text/plain; charset=utf-8"
    monkeypatch.setattr(wire.service, "members", list)
    empty = client.request(get(b"/v2/machines"))
    assert (empty.status, empty.body) == (200, b"")
    assert b"Content-Type" not in empty.headers
