"""Responses that repeat roles are streamed, however much larger they are than the records."""

import json

import pytest

from kvraft.core.auth import listing, model
from tests.server.api.protected import drop_role, put_record, put_role, put_user
from tests.server.api.wire import Wire, parse_response, request

PATTERN = "/" + "p" * 50_000
ROLE = {"role": "r", "permissions": {"kv": {"read": [PATTERN], "write": []}}}


@pytest.fixture
def wire():
    wire = Wire()
    put_role(wire.service, "r", (PATTERN,))
    return wire


def read_in_steps(wire, path):
    """Return a document, and the most bytes that one callback of the loop has written."""
    client = wire.client()
    parts = [client.round_trip(request(b"GET", b"/v2/auth" + path))]
    while wire.loop.run(1):
        parts.append(client.take())
    assert wire.port.response_buffers.used_bytes == 0
    return json.loads(parse_response(b"".join(parts)).body), max(map(len, parts))


def test_a_role_that_users_share_is_encoded_once_and_sent_in_slices(wire, monkeypatch):
    names = [f"u{number:02}" for number in range(40)]
    for name in names:
        put_user(wire.service, name, "r")
    encoded, encode = [], model.role_json
    monkeypatch.setattr(model, "role_json", lambda role: encoded.append(role.name) or encode(role))
    document, largest = read_in_steps(wire, b"/users")
    assert document == {"users": [{"user": name, "roles": [ROLE]} for name in names]}
    assert largest < 2 * len(PATTERN)
    assert encoded == ["r"]


def test_one_user_that_repeats_a_role_is_sent_in_slices(wire):
    put_user(wire.service, "u", *["r"] * 40)
    document, largest = read_in_steps(wire, b"/users/u")
    assert document == {"user": "u", "roles": [ROLE] * 40}
    assert largest < 2 * len(PATTERN)


def test_the_roles_are_sent_in_slices(wire):
    for number in range(40):
        put_role(wire.service, f"s{number}", (PATTERN,))
    document, largest = read_in_steps(wire, b"/roles")
    assert len(document["roles"]) == 42
    assert largest < 2 * len(PATTERN)


def test_large_records_end_a_slice_even_if_little_of_them_is_shown():
    record = model.user_record_json(model.User("u", "h" * listing.SLICE_BYTES))
    records = {model.user_record(name): record for name in "abc"}
    assert len(list(listing.Listing(records).users())) > 3


def test_unreadable_records_are_left_out_and_foreign_ones_are_encoded_again(wire):
    put_record(wire.service, model.user_record("a"), b"[1]")
    put_record(wire.service, model.role_record("bad"), b"[1]")
    put_record(wire.service, model.role_record("foreign"), b'{ "Role": "x" }')
    put_user(wire.service, "b", "bad", "foreign")
    foreign = {"role": "foreign", "permissions": {"kv": {"read": None, "write": None}}}
    assert read_in_steps(wire, b"/users")[0] == {"users": [{"user": "b", "roles": [foreign]}]}


def test_a_list_shows_the_records_at_its_start(wire):
    for name in "ab":
        put_user(wire.service, name, "r")
    client = wire.client()
    client.send(request(b"GET", b"/v2/auth/users"))
    drop_role(wire.service, "r")
    put_user(wire.service, "b")
    wire.loop.run()
    assert [user["roles"] for user in json.loads(client.response().body)["users"]] == [[ROLE]] * 2


def test_an_unread_list_counts_its_records_until_the_client_leaves(wire):
    client = wire.client()
    client.send(request(b"GET", b"/v2/auth/roles"))
    assert wire.port.response_buffers.used_bytes > len(PATTERN)
    client.hang_up()
    assert wire.port.response_buffers.used_bytes == 0
