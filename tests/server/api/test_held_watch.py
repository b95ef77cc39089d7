"""A watch that begins before its member has caught up is authorized afterwards."""

from __future__ import annotations

import pytest

from kvraft.core.store.limits import HISTORY_EVENTS
from kvraft.core.store.request import Op, Request
from kvraft.server.api import password
from kvraft.server.api.keys import START_WAIT_S
from tests.server.api.protected import HASH, ROOT, basic, drop_role, protect, put_role, put_user
from tests.server.api.wire import Wire
from tests.support.raw_http import request

POLL = b"/v2/keys/app/a?wait=true"
STREAM = b"/v2/keys/app?wait=true&stream=true&recursive=true"


@pytest.fixture
def wire(monkeypatch):
    monkeypatch.setattr(password, "_DUMMY_HASH", HASH.encode())
    wire = Wire()
    wire.service.applied_term = 1
    return wire


def watch(wire, target, *headers):
    client = wire.client()
    client.send(request(b"GET", target, None, *headers))
    assert client.take().startswith(b"HTTP/1.1 200 ")
    return client


def write(wire, count=1):
    for _ in range(count):
        wire.service.commit(Request(Op.SET, b"/app/a", b"secret"), lambda _: None)


def receive_data(wire, writes=1, *, has_auth=True):
    """The keys arrive before the entry that enables auth."""
    service = wire.service
    service.ready, service.applied_term = False, 2
    write(wire, writes)
    wire.loop.advance(0.1)
    protect(service, on=has_auth)
    put_role(service, "below", ("/app/*",))
    put_user(service, "web", "below")
    put_user(service, "other")


def catch_up(wire):
    wire.service.ready = True
    wire.loop.advance(0.1)


@pytest.mark.parametrize("target", [POLL, STREAM])
@pytest.mark.parametrize(
    "headers", [[], [basic("root:wrong")], [basic("other:p")], [b"Authorization: Bearer x"]]
)
def test_watch_without_the_permission_is_aborted_without_an_event(wire, target, headers):
    client = watch(wire, target, *headers)
    receive_data(wire)
    catch_up(wire)
    write(wire)
    assert (client.take(), client.closed, wire.service.store.hub.count) == (b"", True, 0)


@pytest.mark.parametrize(
    ("target", "headers", "has_auth", "events"),
    [
        (POLL, [ROOT], True, 1),
        (STREAM, [ROOT], True, 301),
        (STREAM, [], False, 301),
        (STREAM, [basic("root:wrong")], False, 301),
        (STREAM.replace(b"?", b"/?"), [basic("web:p")], True, 301),
        (STREAM, [basic("web:p")], True, 0),
    ],
)
def test_watch_is_authorized_like_a_new_one(wire, target, headers, has_auth, events):
    client = watch(wire, target, *headers)
    receive_data(wire, 300, has_auth=has_auth)
    wire.loop.advance(2 * START_WAIT_S)
    assert client.take() == b""
    catch_up(wire)
    write(wire)
    assert client.take().count(b'"action":"set"') == events


def test_guest_role_allows_the_watch(wire):
    client = watch(wire, POLL)
    receive_data(wire)
    put_role(wire.service, "guest", ("/app/*",))
    catch_up(wire)
    assert b"secret" in client.take()


def test_quiet_watch_outlasts_the_later_start_of_auth(wire):
    client = watch(wire, STREAM)
    receive_data(wire, 0, has_auth=False)
    catch_up(wire)
    protect(wire.service)
    write(wire)
    assert b"secret" in client.take()


def test_stream_that_misses_too_many_events_gets_the_first_ones_and_ends(wire):
    client = watch(wire, STREAM, ROOT)
    receive_data(wire, HISTORY_EVENTS + 1)
    catch_up(wire)
    received = client.take()
    assert received.count(b'"action":"set"') == HISTORY_EVENTS
    assert received.endswith(b"0\r\n\r\n")


def test_snapshot_that_loads_during_the_password_check_decides(wire):
    client = watch(wire, POLL, basic("web:p"))
    receive_data(wire)
    wire.service.ready = True
    wire.port.startup._poll()
    wire.loop.run(1)
    wire.service.ready = False
    wire.loop.advance(0.1)
    assert (client.take(), client.closed) == (b"", False)
    put_user(wire.service, "web")
    catch_up(wire)
    assert (client.take(), client.closed) == (b"", True)


@pytest.mark.parametrize(("headers", "events"), [([], 0), ([ROOT], 1)])
@pytest.mark.parametrize("had_auth", [False, True])
def test_watch_at_an_outdated_store_continues_until_auth_changes(wire, had_auth, headers, events):
    wire.service.applied_term = 2
    protect(wire.service, on=had_auth)
    put_role(wire.service, "guest", ("/*",))
    wire.request(b"GET", b"/v2/keys/", None, ROOT)
    wire.port.startup.has_caught_up = lambda: False
    client = watch(wire, STREAM, *headers)
    write(wire)
    assert client.take().count(b'"action":"set"') == 1
    protect(wire.service)
    drop_role(wire.service, "guest")
    write(wire)
    wire.loop.advance(0.1)
    assert (client.take(), client.closed) == (b"", False)
    wire.port.startup.has_caught_up = lambda: True
    wire.loop.advance(0.1)
    assert (client.take().count(b'"action":"set"'), client.closed) == (events, not events)


def test_client_that_leaves_is_forgotten(wire):
    watch(wire, POLL).hang_up()
    wire.loop.advance(0.1)
    assert not wire.port.startup._watches
    assert wire.service.store.hub.count == 0
