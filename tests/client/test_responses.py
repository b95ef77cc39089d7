"""Classifying responses, and parsing their bodies."""

import json
from contextlib import suppress
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvraft.client import errors, responses
from kvraft.client.model import KeyNode, WatchEvent
from kvraft.client.responses import ApiResponse, Disposition, InvalidResponse, classify
from kvraft.server.http.response import OVERLOADED

JSON = st.recursive(
    st.one_of(st.none(), st.booleans(), st.integers(), st.floats(), st.text()),
    lambda inner: st.one_of(
        st.lists(inner, max_size=3),
        st.dictionaries(
            st.sampled_from(
                "action node prevNode key value ttl nodes dir expiration errorCode message cause "
                "index createdIndex modifiedIndex members id".split()
            ),
            inner,
            max_size=4,
        ),
    ),
    max_leaves=12,
)
BODIES = st.one_of(st.binary(max_size=60), JSON.map(lambda value: json.dumps(value).encode()))


def error(code: int, cause: str = "", message: str = "m") -> bytes:
    return json.dumps({"errorCode": code, "message": message, "cause": cause, "index": 9}).encode()


@pytest.mark.parametrize(
    ("status", "body", "disposition"),
    [
        (200, b"{}", Disposition.FINAL),
        (201, b"", Disposition.FINAL),
        (404, error(100), Disposition.FINAL),
        (412, error(101), Disposition.FINAL),
        (400, error(401), Disposition.FINAL),
        (401, error(110), Disposition.FINAL),
        (409, b'{"message":"etcdserver: peerURL exists"}', Disposition.FINAL),
        (403, b"The host name x is not allowed", Disposition.FINAL),
        (404, b"404 page not found\n", Disposition.FINAL),
        (413, b"<html>", Disposition.FINAL),
        (500, error(300, "etcdserver: request timed out"), Disposition.UNKNOWN),
        (
            500,
            error(300, "etcdserver: request timed out, possibly due to connection lost"),
            Disposition.UNKNOWN,
        ),
        (500, error(300, "etcdserver: server stopped"), Disposition.UNKNOWN),
        (500, error(300, "etcdserver: request cancelled"), Disposition.UNKNOWN),
        (500, error(300, "etcdserver: no leader"), Disposition.UNKNOWN),
        (500, error(301, "During Leader Election"), Disposition.UNKNOWN),
        (500, error(300, "etcdserver: too many requests"), Disposition.NOT_APPLIED),
        (501, b"", Disposition.NOT_APPLIED),
        (
            500,
            error(300, "etcdserver: no space left on the device of the data directory"),
            Disposition.NOT_APPLIED,
        ),
        (
            503,
            error(300, "too many passwords are being checked or changed; try again"),
            Disposition.NOT_APPLIED,
        ),
        (503, OVERLOADED.partition(b"\r\n\r\n")[2], Disposition.NOT_APPLIED),
        (
            503,
            b'{"message":"proxy: zero endpoints currently available"}',
            Disposition.NOT_APPLIED,
        ),
        (429, b"", Disposition.NOT_APPLIED),
        (
            502,
            b'{"message":"proxy: unable to get response from 3 endpoint(s)"}',
            Disposition.UNKNOWN,
        ),
        (500, b'{"message":"Internal Server Error"}', Disposition.UNKNOWN),
        (502, b"<html>bad gateway</html>", Disposition.UNKNOWN),
        (503, b"", Disposition.UNKNOWN),
        (504, b"", Disposition.UNKNOWN),
        (408, b"", Disposition.UNKNOWN),
        (304, b"", Disposition.UNKNOWN),
        # The cause is trusted only in a Raft error; elsewhere it could be a user's value.
        (500, error(500, "etcdserver: too many requests"), Disposition.UNKNOWN),
    ],
)
def test_response_is_classified_as_final_not_applied_or_unknown(
    status: int, body: bytes, disposition: Disposition
) -> None:
    assert classify(status, body)[0] is disposition


def test_expected_error_status_is_classified_as_final() -> None:
    assert (
        classify(503, b'{"message":"During election"}', frozenset((503,)))[0] is Disposition.FINAL
    )


@given(st.integers(100, 599), BODIES)
def test_classify_accepts_any_status_and_body(status: int, body: bytes) -> None:
    disposition, text = classify(status, body)
    assert (disposition is Disposition.FINAL) or text


@given(st.integers(300, 599), BODIES, st.sampled_from(["", "auth", "members"]))
def test_any_error_response_becomes_an_error_with_a_message(
    status: int, body: bytes, route: str
) -> None:
    raised = responses.error_of(ApiResponse(status, {}, body), route)
    assert isinstance(raised, errors.EtcdError)
    assert str(raised)


@pytest.mark.ci
@settings(max_examples=60)
@given(BODIES)
def test_any_body_is_parsed_or_raises_invalid_response(body: bytes) -> None:
    response = ApiResponse(200, {"X-Etcd-Index": "x"}, body)
    with suppress(InvalidResponse):
        responses.result_of(response)
    with suppress(InvalidResponse):
        responses.event_of(body)
    with suppress(InvalidResponse):
        responses.members_of(responses.document_of(response))
    responses.is_healthy(response)


NODES = st.recursive(
    st.builds(KeyNode, st.text(), st.text(), st.just(False), st.integers(0), st.integers(0)),
    lambda children: st.builds(
        KeyNode,
        st.text(),
        st.none(),
        st.just(True),
        st.integers(0),
        st.integers(0),
        st.one_of(st.none(), st.integers()),
        st.none(),
        st.lists(children, max_size=3).map(tuple),
    ),
    max_leaves=8,
)


def document(node: KeyNode) -> dict[str, Any]:
    fields: dict[str, Any] = {"key": node.key, "value": node.value, "dir": node.dir}
    fields |= {"ttl": node.ttl, "modifiedIndex": node.modified_index}
    fields |= {"createdIndex": node.created_index}
    fields["nodes"] = [document(child) for child in node.nodes]
    return {name: value for name, value in fields.items() if value is not None and value != []}


@pytest.mark.ci
@settings(max_examples=40)
@given(NODES, st.one_of(st.none(), NODES), st.text(min_size=1))
def test_node_trees_round_trip(node: KeyNode, previous: KeyNode | None, action: str) -> None:
    body: dict[str, Any] = {"action": action, "node": document(node)}
    if previous is not None:
        body["prevNode"] = document(previous)
    headers = {"X-Etcd-Index": "12", "X-Raft-Index": "34", "X-Raft-Term": "5"}
    result = responses.result_of(ApiResponse(201, headers, json.dumps(body).encode()))
    assert (result.action, result.node, result.prev_node) == (action, node, previous)
    assert (result.etcd_index, result.raft_index, result.raft_term) == (12, 34, 5)
    assert result.created
    event = responses.event_of(json.dumps(body).encode())
    assert event == WatchEvent(action, node, previous, node.modified_index)


def test_node_without_a_key_is_the_root() -> None:
    empty = responses.result_of(ApiResponse(200, {}, b'{"action":"get","node":{"dir":true}}\n'))
    assert empty.node == KeyNode("/", dir=True)


def test_tree_of_the_maximum_key_depth_is_parsed() -> None:
    text = b'{"key":"/x","dir":true}'
    for _ in range(128):
        text = b'{"key":"/x","dir":true,"nodes":[%b]}' % text
    result = responses.result_of(ApiResponse(200, {}, b'{"action":"get","node":%b}' % text))
    assert len(list(result.node.walk())) == 129


def test_excessively_nested_json_is_rejected() -> None:
    with pytest.raises(InvalidResponse):
        responses.result_of(ApiResponse(200, {}, b"[" * 100_000))


def test_error_codes_map_to_exception_classes() -> None:
    names = {
        100: errors.KeyNotFound,
        105: errors.KeyExists,
        110: errors.Unauthorized,
        201: errors.ValueRequired,
        202: errors.InvalidRequest,
        212: errors.InvalidRequest,
        401: errors.EventIndexCleared,
        999: errors.EtcdError,
    }
    for code, kind in names.items():
        raised = responses.error_of(ApiResponse(400, {}, error(code, "why", "what")))
        assert type(raised) is kind
        assert (raised.code, raised.message, raised.cause, raised.index) == (
            code,
            "what",
            "why",
            9,
        )
        assert str(raised) == f"{code}: what (why) [9]"


def test_auth_and_member_routes_have_their_own_error_classes() -> None:
    body = b'{"message":"auth: User bob does not exist."}'
    assert type(responses.error_of(ApiResponse(404, {}, body), "auth")) is errors.AuthError
    assert type(responses.error_of(ApiResponse(409, {}, body), "members")) is errors.MembershipError
    insufficient = responses.error_of(
        ApiResponse(401, {}, b'{"message":"Insufficient credentials"}')
    )
    assert type(insufficient) is errors.Unauthorized


def test_plain_404_suggests_enable_v2() -> None:
    raised = responses.error_of(ApiResponse(404, {}, b"404 page not found\n"))
    assert "--enable-v2" in str(raised)


def test_error_text_omits_html_and_keeps_only_the_first_line() -> None:
    assert classify(502, b"<html>long page</html>") == (Disposition.UNKNOWN, "status 502")
    assert classify(502, b"bad luck\nmore") == (Disposition.UNKNOWN, "status 502: bad luck")


def test_health_accepts_true_as_string_or_boolean() -> None:
    for body in (b'{"health": "true"}', b'{"health": true}'):
        assert responses.is_healthy(ApiResponse(200, {}, body))
    for status, body in ((503, b'{"health": "true"}'), (200, b'{"health": "false"}'), (200, b"")):
        assert not responses.is_healthy(ApiResponse(status, {}, body))


def test_member_list_is_parsed() -> None:
    text = (
        b'{"members":[{"id":"7924593a81a969fd","name":"n1","peerURLs":["http://127.0.0.1:1"],'
        b'"clientURLs":null}]}\n'
    )
    (member,) = responses.members_of(responses.document_of(ApiResponse(200, {}, text)))
    assert member == ("7924593a81a969fd", "n1", ("http://127.0.0.1:1",), ())
