"""From requests on keys to operations, errors and documents (etcd-2.3.8.md, sections 4 to 7)."""

import pytest

from kvraft.core.replica.outcomes import Unavailable
from kvraft.core.store import limits
from kvraft.core.store.request import Op, Request
from kvraft.server.api.keys import MAX_TTL_S
from tests.server.api.protected import protect
from tests.support.raw_http import get, parse_responses, put, request

KEY = b"/v2/keys/a"


def test_no_value_on_success_omits_the_node_for_put_but_not_delete(client):
    client.request(put(KEY, b"value=1"))
    response = client.request(put(KEY, b"value=3&noValueOnSuccess=true"))
    assert (response.status, response.body) == (200, b'{"action":"set"}\n')
    gone = client.request(request(b"DELETE", KEY + b"?noValueOnSuccess=true"))
    assert b'"prevNode":{"key":"/a","value":"3"' in gone.body


def test_index_only_omits_the_key_but_needs_its_permission(wire, client):
    index = client.request(put(KEY, b"value=1")).header("X-Etcd-Index")
    # The second request with the same query takes the fast path.
    for key in (KEY, KEY, b"/v2/keys/missing"):
        response = client.request(get(key + b"?quorum=true&indexOnly=true"))
        assert (response.status, response.header("X-Etcd-Index")) == (200, index)
        assert response.document == {"action": "get", "node": {}}
    for ignored in (b"false", b"invalid"):
        assert b'"value":"1"' in client.request(get(KEY + b"?indexOnly=" + ignored)).body
    protect(wire.service)
    assert client.request(get(KEY + b"?quorum=true&indexOnly=true")).status == 401


def test_too_deep_a_key_is_rejected(client):
    rejected = client.request(put(b"/v2/keys" + b"/a" * 129, b"value=x"))
    assert (rejected.status, rejected.document["errorCode"]) == (400, 209)
    assert (rejected.document["index"], rejected.header("X-Etcd-Index")) == (3, "3")


def test_a_missing_key_is_reported_while_other_work_waits(wire, client):
    wire.port.budget.later(lambda: None)
    assert client.request(get(KEY)).document["errorCode"] == 100


def test_a_watch_from_before_the_history_is_rejected(wire, client):
    for _ in range(limits.HISTORY_EVENTS + 1):
        wire.service.commit(Request(Op.SET, b"/a", b"1"), lambda _: None)
    rejected = client.request(get(KEY + b"?wait=true&waitIndex=1"))
    assert (rejected.status, rejected.document["errorCode"]) == (400, 401)


def test_unavailable_cluster_fails_writes_and_quorum_reads(wire, client):
    wire.service.unavailable = Unavailable("etcdserver: request timed out")
    read = KEY + b"?quorum=true"
    for data in (put(KEY, b"value=1"), get(read), get(read + b"&indexOnly=true")):
        rejected = client.request(data)
        assert rejected.status == 500
        assert rejected.body == (
            b'{"errorCode":300,"message":"Raft Internal Error",'
            b'"cause":"etcdserver: request timed out","index":0}\n'
        )
    assert client.request(get(KEY)).status == 404, "a local read needs no quorum"


def test_quorum_reads_wait_for_the_barrier(wire, client):
    wire.service.held_barriers = []
    client.send(get(KEY + b"?quorum=true&wait=true"))
    assert client.take() == b""
    wire.service.commit(Request(Op.SET, b"/a", b"1"), lambda _: None)
    (done,) = wire.service.held_barriers
    done(None)
    assert b'"value":"1"' in client.response().body
    client.send(request(b"HEAD", KEY + b"?quorum=true"))
    (head,) = parse_responses(client.take(), heads=[0])
    assert head.status == 200, "HEAD always reads locally"


def test_every_valid_request_counts_an_auth_lookup(wire, client):
    stats = wire.service.store.stats
    before = stats.gets_fail
    client.round_trip(put(KEY, b"value=1") + put(KEY + b"?dir=0", b"value=1") + get(KEY))
    client.round_trip(
        get(KEY + b"?sorted=1") + request(b"DELETE", KEY) + request(b"POST", KEY, b"")
    )
    client.round_trip(get(KEY + b"?wait=true"))
    assert stats.gets_fail == before + 7
    other = wire.client()
    other.round_trip(put(KEY, b"ttl=x") + get(KEY + b"?dir") + request(b"PATCH", KEY))
    assert stats.gets_fail == before + 7


def test_nothing_is_served_before_the_member_has_caught_up(wire, client):
    wire.service.ready = False
    clients = [client, *(wire.client() for _ in range(5))]
    kinds = [
        get(KEY),
        get(KEY + b"?quorum=true"),
        put(KEY, b"value=1"),
        put(KEY, b"value=1&ttl=100"),
        request(b"HEAD", KEY),
        get(KEY + b"?wait=true&waitIndex=4"),
    ]
    for each, data in zip(clients, kinds, strict=True):
        assert each.round_trip(data) == b""
    assert wire.client().request(get(b"/version")).status == 200
    assert wire.client().request(get(KEY + b"?dir=x")).status == 400
    wire.loop.advance(1)
    assert [each.take() for each in clients] == [b""] * 6
    wire.service.ready = True
    wire.loop.advance(0.1)
    received = [each.take() for each in clients]
    status = [int(data.split(b" ")[1]) for data in received]
    assert status == [404, 404, 201, 200, 200, 200]


def test_requests_waiting_for_startup_are_limited(wire, client, monkeypatch):
    monkeypatch.setattr("kvraft.server.api.keys.MAX_WAITING_FOR_START", 1)
    wire.service.ready = False
    client.send(get(KEY))
    assert wire.client().request(get(KEY)).status == 500


def _large_directory(wire):
    count = limits.GET_INLINE_NODES + 500
    for number in range(count):
        wire.service.store.apply(Request(Op.SET, b"/d/%05d" % (count - number), b"v"))
    return count


def test_long_listings_are_streamed(wire, client):
    count = _large_directory(wire)
    client.send(get(b"/v2/keys/d?sorted=true") + get(b"/version"))
    client.connection.pause_writing()
    client.connection.pause_writing()
    assert wire.loop.run() <= 3, "one slice, and the resets of the budget around it"
    wire.service.store.apply(Request(Op.SET, b"/d/new", b"v"))
    client.connection.resume_writing()
    assert wire.loop.run() > 1
    listing, version = parse_responses(client.take())
    assert listing.headers[b"X-Etcd-Index"] == b"%d" % (3 + count)
    assert listing.body.count(b'"value"') == count
    assert b"/d/new" not in listing.body
    assert version.status == 200


def test_evicted_listing_is_released_and_left_incomplete(wire, client):
    _large_directory(wire)
    client.send(get(b"/v2/keys/d"))
    (view,) = wire.service.store.views.all_open()
    view.on_evict()
    wire.loop.run()
    assert client.closed
    assert not wire.service.store.views.any_open()
    assert not client.take().endswith(b"0\r\n\r\n")


def test_long_listing_handles_head_http10_and_disconnects(wire, client):
    count = _large_directory(wire)
    head = client.request(request(b"HEAD", b"/v2/keys/d"))
    assert not {b"Content-Length", b"Transfer-Encoding"} & head.headers.keys()
    old = wire.client()
    old.send(b"GET /v2/keys/d HTTP/1.0\r\n\r\n")
    wire.loop.run()
    assert old.take().count(b'"value"') == count
    assert old.transport.closed
    departed = wire.client()
    departed.send(get(b"/v2/keys/d"))
    departed.hang_up()
    wire.loop.run()
    assert not wire.service.store.views.any_open()


def test_reads_keep_the_remaining_ttl(wire, client):
    def ttl(read):
        return read.body.partition(b'"ttl":')[2].partition(b",")[0]

    client.round_trip(put(KEY, b"value=1&ttl=100"))
    wire.loop.advance(30)
    assert ttl(client.request(get(KEY))) == b"70"
    assert ttl(client.request(get(KEY + b"?recursive=true"))) == b"70"


@pytest.mark.parametrize("query", [b"", b"&prevExist=true", b"&prevValue=v", b"&refresh=true"])
@pytest.mark.parametrize(("ttl_s", "has_ttl"), [(MAX_TTL_S, True), (9_999_999_999, False)])
def test_a_huge_ttl_never_expires_its_key(wire, query, ttl_s, has_ttl):
    wire.request(b"PUT", b"/v2/keys/a", b"value=v&ttl=1")
    assert wire.request(b"PUT", b"/v2/keys/a?ttl=%d%b" % (ttl_s, query)).status == 200
    wire.loop.advance(3)
    wire.service.sync()
    assert wire.request(b"GET", b"/v2/keys/a").status == 200
    assert wire.service.store.has_ttls() is has_ttl
