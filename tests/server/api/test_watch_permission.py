"""An open watch ends when its client loses the permission, and only then."""

import pytest

from kvraft.core.auth import model
from kvraft.core.store.limits import SNAPSHOT_CHUNK_NODES
from kvraft.core.store.request import Op, Request
from kvraft.core.store.store import Store
from tests.server.api.protected import basic, drop_role, protect, put_record, put_role, put_user
from tests.support.raw_http import request

STREAM = b"/v2/keys/app?wait=true&recursive=true&stream=true"
LONG_POLL = b"/v2/keys/app/secret?wait=true"
WEB = basic("web:p")
NEW_PASSWORD = model.user_record_json(model.User("web", "another hash", ("app",)))

WITHDRAWALS = {
    "role removed": lambda service: drop_role(service, "app"),
    "role narrowed": lambda service: put_role(service, "app", ("/app",)),
    "role revoked": lambda service: put_user(service, "web"),
    "new password": lambda service: put_record(service, model.user_record("web"), NEW_PASSWORD),
    "user removed": lambda service: service.store.apply(
        Request(Op.DELETE_RECORD, model.user_record("web"))
    ),
}


def grant(service):
    protect(service)
    put_role(service, "app", ("/app*",))
    put_user(service, "web", "app")


def watch(wire, target, *headers):
    client = wire.client()
    client.send(request(b"GET", target, None, *headers))
    wire.loop.run()
    assert client.take().startswith(b"HTTP/1.1 200")
    return client


def gets_the_next_secret(wire, client):
    wire.service.commit(Request(Op.SET, b"/app/secret", b"hunter2"), lambda _: None)
    wire.loop.run()
    return b"hunter2" in client.take()


@pytest.mark.parametrize("target", [STREAM, LONG_POLL])
@pytest.mark.parametrize("withdrawal", WITHDRAWALS)
def test_watch_gets_nothing_after_a_withdrawal(wire, target, withdrawal):
    grant(wire.service)
    client = watch(wire, target, WEB)
    WITHDRAWALS[withdrawal](wire.service)
    assert not gets_the_next_secret(wire, client)
    assert client.closed


@pytest.mark.parametrize("headers", [(), (basic("web:wrong"),)])
def test_quiet_watch_from_before_auth_ends(wire, headers):
    client = watch(wire, STREAM, *headers)
    grant(wire.service)
    client.connection.check_deadline(wire.loop.now)
    wire.loop.run()
    assert client.closed
    assert wire.service.store.hub.count == 0


def test_watch_gets_nothing_from_a_snapshot_that_withdraws_its_permission(wire):
    grant(wire.service)
    client, old = watch(wire, STREAM, WEB), wire.service.store
    wire.service.store = new = Store.restore(old.snapshot().chunks(SNAPSHOT_CHUNK_NODES))
    drop_role(wire.service, "app")
    new.apply(Request(Op.SET, b"/app/secret", b"hunter2"))
    new.take_over(old)
    wire.service.wake()
    assert (b"hunter2" in client.take(), client.closed) == (False, True)


@pytest.mark.parametrize("headers", [(), (WEB,)])
def test_permitted_watch_outlasts_other_changes(wire, headers):
    grant(wire.service)
    put_role(wire.service, "guest", ("/app*",))
    client = watch(wire, STREAM, *headers)
    put_user(wire.service, "web", "app", "other")
    put_role(wire.service, "guest", ("/app", "/app/*"))
    protect(wire.service, on=False)
    protect(wire.service)
    client.connection.check_deadline(wire.loop.now)
    assert gets_the_next_secret(wire, client)
    assert not client.closed
