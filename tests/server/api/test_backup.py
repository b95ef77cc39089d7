"""Backups over HTTP: flow control, the limit on their number, and releasing their views."""

import pytest

from kvraft.core.replica.outcomes import Unavailable
from kvraft.core.replica.staleness import HISTORY_MISMATCH, UNCONFIRMED
from kvraft.core.store.request import Op, Request
from kvraft.server.api.backup import MAX_BACKUPS
from tests.server.api.wire import FakeFuture
from tests.support.raw_http import get

PATH = b"/v2/admin/backup"
WHOLE = b"head" + b"x" * 100_000 + b"end"


def run(wire, client, data):
    client.send(data)
    wire.loop.run()
    return client.take()


@pytest.mark.parametrize("query", [b"", b"?quorum=true", b"?quorum=false"])
def test_a_backup_is_streamed(wire, client, query):
    found = wire.request(b"GET", PATH + query, client=client)
    assert (found.status, found.body) == (200, WHOLE)
    assert found.headers[b"Content-Type"] == b"application/octet-stream"
    assert found.headers[b"Content-Disposition"] == b'attachment; filename="x.backup"'
    assert found.headers[b"X-Etcd-Cluster-Id"] == b"7e27652122e8b2ae"
    assert found.headers[b"X-Etcd-Index"] == b"%d" % wire.service.store.index
    assert (found.headers[b"X-Raft-Index"], found.headers[b"X-Raft-Term"]) == (b"17", b"3")
    assert [backup.closed for backup in wire.service.backups] == [1]
    assert wire.request(b"GET", b"/version", client=client).status == 200


@pytest.mark.parametrize("reason", [HISTORY_MISMATCH, UNCONFIRMED], ids=["history", "leader"])
def test_member_that_cannot_start_names_the_cause_and_the_offline_backup(wire, reason):
    wire.service.ready, wire.service.write_rejection_reason = False, reason
    wire.port.set_rejection_reason(reason)
    found = wire.request(b"GET", PATH)
    assert (found.status, reason.encode() in found.body) == (503, True)
    assert b"kvraft backup --data-dir" in found.body


def test_a_backup_that_outwaits_a_start_gets_the_same_advice(wire, client):
    wire.service.ready = False
    client.send(get(PATH))
    wire.loop.advance(60)
    found = client.response()
    assert (found.status, b"kvraft backup --data-dir" in found.body) == (503, True)


def test_http10_backup_is_unchunked_and_closes_the_connection(wire, client):
    data = run(wire, client, get(PATH).replace(b"HTTP/1.1", b"HTTP/1.0"))
    assert data.partition(b"\r\n\r\n")[2] == WHOLE
    assert client.closed


def test_a_backup_pauses_while_the_client_does_not_read(wire, client):
    client.send(get(PATH))
    wire.loop.run(2)
    (backup,) = wire.service.backups
    client.connection.pause_writing()
    wire.loop.run()
    assert backup.taken == 1
    client.connection.resume_writing()
    wire.loop.run()
    assert client.response().body == WHOLE


def test_client_disconnect_closes_the_backup(wire, client):
    client.send(get(PATH))
    wire.loop.run(2)
    client.hang_up()
    wire.loop.run()
    (backup,) = wire.service.backups
    assert (backup.closed, backup.taken) == (1, 1)


def test_evicted_backup_is_released_and_left_incomplete(wire, client):
    client.send(get(PATH))
    wire.loop.run(2)
    (backup,) = wire.service.backups
    backup.evict()
    wire.loop.run()
    assert (backup.closed, client.closed) == (1, True)
    assert not client.take().endswith(b"0\r\n\r\n")


def test_a_backup_that_cannot_be_encoded_is_released(wire, client, monkeypatch):
    monkeypatch.setattr(FakeFuture, "result", lambda _: 1 // 0)
    with pytest.raises(ZeroDivisionError):
        run(wire, client, get(PATH))
    assert (wire.service.backups[0].closed, client.closed) == (1, True)


def test_concurrent_backups_are_limited(wire):
    clients = [wire.client() for _ in range(MAX_BACKUPS + 1)]
    for client in clients:
        client.send(get(PATH))
        client.connection.pause_writing()
    rejected = clients[-1].response()
    assert rejected.status == 503
    assert b"2 backups are already in progress" in rejected.body
    assert rejected.headers[b"Retry-After"] == b"5"
    clients[0].hang_up()
    assert wire.request(b"GET", PATH).body == WHOLE


def test_head_is_supported_and_put_is_rejected(wire):
    head = wire.request(b"HEAD", PATH)
    assert head.headers[b"X-Raft-Index"] == b"17"
    assert [backup.closed for backup in wire.service.backups] == [1]
    rejected = wire.request(b"PUT", PATH)
    assert (rejected.status, rejected.headers[b"Allow"]) == (405, b"GET,HEAD")


def test_a_quorum_backup_waits_for_the_cluster(wire, client):
    wire.service.held_barriers = []
    assert run(wire, client, get(PATH + b"?quorum=true")) == b""
    assert wire.service.backups == []
    wire.service.held_barriers[0](None)
    wire.loop.run()
    assert client.response().body == WHOLE
    wire.service.held_barriers = None
    wire.service.unavailable = Unavailable("etcdserver: request timed out")
    rejected = wire.request(b"GET", PATH + b"?quorum=true", client=client)
    assert (rejected.status, rejected.body) == (503, b'{"message":"etcdserver: request timed out"}')


def test_backup_waits_until_the_member_has_caught_up(wire, client):
    wire.service.ready = False
    assert run(wire, client, get(PATH)) == b""
    wire.service.ready = True
    wire.loop.advance(0.2)
    assert client.response().body == WHOLE


def test_backup_requires_credentials_when_auth_is_enabled(wire, client):
    wire.service.store.apply(Request(Op.PUT_RECORD, b"/2/enabled", b"true"))
    assert wire.request(b"GET", PATH, client=client).status == 401
    assert wire.service.backups == []


def test_invalid_quorum_parameter_is_rejected(wire, client):
    assert wire.request(b"GET", PATH + b"?quorum=x", client=client).status == 400
