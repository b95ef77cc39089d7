"""`--enable-v2=false`, and v3 auth without `--enable-v2`, over a fake member."""

import pytest

from kvraft.core.store.request import Op, Request
from kvraft.server.api.access import CLOSED_BY_V3, DISABLED
from tests.server.api.protected import ROOT, protect, protect_v3
from tests.server.api.wire import Wire
from tests.support.raw_http import request


@pytest.fixture
def wire():
    return Wire(enable_v2=False)


@pytest.mark.parametrize("method", [b"GET", b"PUT", b"POST", b"DELETE"])
@pytest.mark.parametrize(
    "target",
    [b"/v2/keys", b"/v2/keys/", b"/v2/keys/a", b"/v2/%6beys/a", b"/v2/keys/a?recursive=true"],
)
def test_the_flag_closes_even_a_store_with_keys(wire, client, method, target):
    wire.service.store.apply(Request(Op.SET, b"/a", b"old"))
    index = wire.service.store.index
    body = b"value=1" if method in (b"PUT", b"POST") else None
    for _ in range(2):  # a repeated request may skip the parser
        response = wire.request(method, target, body, client=client)
        assert (response.status, DISABLED.encode() in response.body) == (404, True)
    assert wire.service.store.index == index


def test_other_v2_routes_are_served(wire):
    for target in (b"/v2/members", b"/v2/stats/self", b"/v2/auth/enable", b"/health"):
        assert wire.request(b"GET", target).status == 200


def test_the_reservation_of_a_joining_member_does_not_open_the_store(wire):
    assert wire.request(b"PUT", b"/v2/keys/_kvraft-joining-6d32", b"value=url").status == 201
    for key in (b"a", b"_kvraft-joining-6d33/a"):
        assert wire.request(b"PUT", b"/v2/keys/" + key, b"value=1").status == 404


@pytest.mark.parametrize(("headers", "is_allowed"), [((), False), ((ROOT,), True)])
def test_a_pending_reservation_is_authorized_again_as_an_administrators(
    wire, client, headers, is_allowed
):
    """The member had missed `auth setup`, so the leader has sent the write back."""
    wire.service.held, resumed = [], []
    client.send(request(b"PUT", b"/v2/keys/_kvraft-joining-6d34", b"value=url", *headers))
    protect_v3(wire.service)
    client.connection.reauthorize(wire.service.held[0][0], lambda: resumed.append(True))
    wire.loop.run()
    assert bool(resumed) is is_allowed
    assert client.take().startswith(b"HTTP/1.1 401") is not is_allowed


@pytest.mark.parametrize(("enable_v2", "is_closed"), [(None, True), (True, False)])
def test_v3_auth_alone_closes_the_keys_unless_the_flag_is_explicit(enable_v2, is_closed):
    wire = Wire(enable_v2=enable_v2)
    client, watch = wire.client(), wire.client()
    assert wire.request(b"PUT", b"/v2/keys/a", b"value=1", client=client).status == 201
    watch.send(request(b"GET", b"/v2/keys/a?wait=true"))
    protect_v3(wire.service)
    for method, body in (b"PUT", b"value=2"), (b"GET", None):
        response = wire.request(method, b"/v2/keys/a", body, client=client)
        assert response.status == (401 if is_closed else 200)
        assert (CLOSED_BY_V3.encode() in response.body) is is_closed
    watch.connection.check_deadline(wire.loop.now)
    wire.loop.run()
    assert watch.closed is is_closed
    protect(wire.service)
    assert wire.request(b"GET", b"/v2/keys/a", None, ROOT).status == 200


def test_a_store_without_v3_needs_no_check():
    wire = Wire()
    assert wire.request(b"PUT", b"/v2/keys/a", b"value=1").status == 201
    assert not wire.port.auth.guarded
