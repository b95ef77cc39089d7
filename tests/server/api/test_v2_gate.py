"""`--enable-v2=false` at a client port, over a fake member."""

import pytest

from kvraft.core.store.request import Op, Request
from kvraft.server.api.v2_gate import CLOSED, HAS_KEYS
from tests.server.api.wire import Wire
from tests.support.raw_http import request


@pytest.fixture
def wire():
    return Wire(disable_v2=True)


def apply(wire, op, path=b"/_hidden"):
    """Change the store as an entry from another member does."""
    wire.service.commit(Request(op, path), lambda _: None)


@pytest.mark.parametrize("method", [b"GET", b"PUT", b"POST", b"DELETE"])
@pytest.mark.parametrize(
    "target", [b"/v2/keys", b"/v2/keys/", b"/v2/keys/a", b"/v2/%6beys/a", b"/v2/keys/a?wait=true"]
)
def test_an_empty_store_is_closed(wire, client, method, target):
    body = b"value=1" if method in (b"PUT", b"POST") else None
    for _ in range(2):  # a repeated request may skip the parser
        response = wire.request(method, target, body, client=client)
        assert (response.status, CLOSED.encode() in response.body) == (404, True)
    assert wire.service.store.keys_bytes == 0


def test_other_v2_routes_are_served(wire):
    for target in (b"/v2/members", b"/v2/stats/self", b"/v2/auth/enable", b"/health"):
        assert wire.request(b"GET", target).status == 200


def test_the_reservation_of_a_joining_member_does_not_open_the_store(wire):
    assert wire.request(b"PUT", b"/v2/keys/_kvraft-joining-6d32", b"value=url").status == 201
    for key in (b"a", b"_kvraft-joining-6d33/a"):
        assert wire.request(b"PUT", b"/v2/keys/" + key, b"value=1").status == 404


def test_a_key_opens_the_store_even_after_it_is_deleted(wire, client, caplog):
    assert wire.request(b"PUT", b"/v2/keys/a", b"value=1", client=client).status == 404
    apply(wire, Op.SET)
    assert wire.request(b"DELETE", b"/v2/keys/_hidden", client=client).status == 200
    assert wire.request(b"PUT", b"/v2/keys/a", b"value=1", client=client).status == 201
    assert caplog.messages.count(HAS_KEYS) == 1


@pytest.mark.parametrize(("before", "after", "status"), [(0, Op.SET, 201), (1, Op.DELETE, 404)])
def test_only_a_store_that_has_caught_up_decides(wire, client, before, after, status):
    wire.service.ready = False
    if before:
        apply(wire, Op.SET)
    assert not client.round_trip(request(b"PUT", b"/v2/keys/a", b"value=1"))
    apply(wire, after)
    wire.service.ready = True
    wire.loop.advance(1)
    assert client.response().status == status
