"""Valid and invalid responses of the keys API, and the output for them."""

import json
import re

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvraft.client.codec import KeysResponse, Node
from kvraft.lib.cli.errors import ApiError, BadResponse
from kvraft_cli.output import format_go_time, format_response, go_json_string
from kvraft_cli.session import parse_result

INVALID = (
    "client: response is invalid json. The endpoint is probably not valid etcd cluster endpoint."
)


def node(key="/k", value="", **fields):
    return {"key": key, "value": value, "createdIndex": 3, "modifiedIndex": 4, **fields}


def read(document, index="9"):
    return parse_result(200, index, json.dumps(document).encode())


def test_parse_result_reads_every_field():
    response = read(
        {
            "action": "set",
            "node": node(value="v", ttl=5, expiration="2026-01-02T03:04:05.5Z"),
            "prevNode": node(value="old"),
        }
    )
    assert response == KeysResponse(
        "set",
        Node("/k", "v", False, 3, 4, 5, "2026-01-02T03:04:05.5Z", None),
        Node("/k", "old", False, 3, 4, 0, None, None),
        9,
    )


def test_missing_response_fields_default_to_empty_values():
    response = read({"node": {"dir": True, "nodes": [{}], "unknown": 1}}, "")
    assert response.action == ""
    assert response.etcd_index == 0
    assert response.node.key == ""
    assert response.node.nodes == [Node("", "", False, 0, 0, 0, None, None)]


@pytest.mark.parametrize(
    "body",
    [
        b"<html>",
        b"[]",
        b"5",
        b'"x"',
        b"null",
        b"{}",
        b'{"node":null}',
        b'{"node":[]}',
        b'{"node":{"value":5}}',
        b'{"node":{"key":true}}',
        b'{"node":{"dir":"yes"}}',
        b'{"node":{"ttl":"5"}}',
        b'{"node":{"createdIndex":1.5}}',
        b'{"node":{"createdIndex":true}}',
        b'{"node":{"nodes":{}}}',
        b'{"node":{"nodes":[1]}}',
        b'{"node":{},"prevNode":1}',
        b'{"node":{}} junk',
        b'{"node":' + b'{"nodes":[' * 10_000,
    ],
)
def test_malformed_success_body_raises_bad_response(body):
    with pytest.raises(BadResponse) as caught:
        parse_result(200, "1", body)
    assert caught.value.text == INVALID
    with pytest.raises(BadResponse):
        parse_result(201, "many", b'{"node":{}}')


@pytest.mark.parametrize(
    ("body", "text"),
    [
        (
            b'{"errorCode":100,"message":"Key not found","cause":"/a","index":7}',
            "100: Key not found (/a) [7]",
        ),
        (b"{}", "0:  () [0]"),
        (b"null", "0:  () [0]"),
        (b'{"ErrorCode":5,"MESSAGE":"m","other":[]}', "5: m () [0]"),
    ],
)
def test_error_body_raises_api_error(body, text):
    for status in (400, 404, 202, 418):
        with pytest.raises(ApiError) as caught:
            parse_result(status, "1", body)
        assert caught.value.text == text


@pytest.mark.parametrize("body", [b"", b"404 page not found\n", b"[]", b'{"errorCode":"5"}', b"{"])
def test_malformed_error_body_raises_bad_response(body):
    with pytest.raises(BadResponse) as caught:
        parse_result(404, "1", body)
    assert caught.value.text == INVALID


def test_lone_surrogates_and_invalid_bytes_are_replaced():
    response = parse_result(
        200, "1", b'{"node":{"key":"/\\ud800","value":"\xff\\udc80\\ud83d\\ude00"}}'
    )
    assert response.node.key == "/\ufffd"
    assert response.node.value == "\ufffd\ufffd\U0001f600"


def shown(action, format_, prev=None, **fields):
    document = {"action": action, "node": node(value="v", **fields)}
    if prev is not None:
        document["prevNode"] = node(value=prev)
    return format_response(read(document), format_)


def test_simple_format_prints_the_value():
    assert shown("get", "simple") == "v\n"
    assert shown("delete", "simple", "old") == "PrevNode.Value: old\n"
    assert shown("delete", "simple") == "PrevNode.Value: \n"
    assert shown("compareAndDelete", "simple", "old") == "v\n"


def test_json_format_matches_etcdctl():
    inner = '"key":"/k","value":"v","nodes":null,"createdIndex":3,"modifiedIndex":4'
    assert shown("get", "json") == f'{{"action":"get","node":{{{inner}}},"prevNode":null}}\n'
    assert shown("set", "json", "v", ttl=7, expiration="2026-01-02T03:04:05.560Z") == (
        f'{{"action":"set","node":{{{inner},"expiration":"2026-01-02T03:04:05.56Z","ttl":7}},'
        f'"prevNode":{{{inner}}}}}\n'
    )
    assert shown("get", "json", dir=True, nodes=[]) == (
        '{"action":"get","node":{"key":"/k","dir":true,"value":"v","nodes":[],'
        '"createdIndex":3,"modifiedIndex":4},"prevNode":null}\n'
    )


@pytest.mark.parametrize(
    ("given_time", "text"),
    [
        ("2026-01-02T03:04:05.500000000Z", "2026-01-02T03:04:05.5Z"),
        ("2026-01-02T03:04:05.000Z", "2026-01-02T03:04:05Z"),
        ("2026-01-02T03:04:05Z", "2026-01-02T03:04:05Z"),
        ("2026-01-02T03:04:05.10+01:00", "2026-01-02T03:04:05.1+01:00"),
        ("2026-01-02T03:04:05+00:00", "2026-01-02T03:04:05Z"),
        ("2026-01-02T03:04:50.009Z", "2026-01-02T03:04:50.009Z"),
    ],
)
def test_times_are_formatted_as_in_go(given_time, text):
    assert format_go_time(given_time) == text


def test_json_strings_are_escaped_as_in_go():
    assert go_json_string('a"b\\c<d>&e\t\n\r\b\f\x00\x1f\x7f/') == (
        '"a\\"b\\\\c\\u003cd\\u003e\\u0026e\\t\\n\\r\\u0008\\u000c\\u0000\\u001f\x7f/"'
    )
    assert go_json_string("h\u00e9 \u2603 \U0001f600 \u2028\u2029 \ufffd") == (
        '"h\u00e9 \u2603 \U0001f600 \\u2028\\u2029 \ufffd"'
    )


@given(st.text())
def test_json_strings_round_trip(text):
    written = go_json_string(text)
    assert json.loads(written) == text
    assert not re.search("[\x00-\x1f<>&\u2028\u2029]", written)
