"""Listings with large nodes: the work of the parser, its limit, and the commands that use it."""

import json

import pytest

from kvraft.client.client import Client
from kvraft.lib.http.message import ConnectionLost
from kvraft_cli import json_stream
from kvraft_cli.commands import export
from kvraft_cli.json_stream import Reader, unescape
from kvraft_cli.mirror import store_io
from tests.cli.conftest import Ran, kvraftctl
from tests.support.scripted import Stub, http_response

VALUE = 'a"}\\' * 100_000


def response(value=VALUE):
    node = {"key": "/a", "value": value}
    return json.dumps({"action": "get", "node": node}, separators=(",", ":"))


def read(text, size):
    reader, data = Reader(), text.encode()
    chunks = [data[start : start + size] for start in range(0, len(data), size)]
    parts = [part for chunk in (*chunks, b"") for part in reader.feed(chunk)]
    reader.end()
    return parts


@pytest.mark.parametrize(
    "text",
    [
        response(),
        response("x").replace('"value"', " " * 400_000 + '"value"'),
        response("x").replace('"value"', f'"more":{[0] * 100_000},"value"'),
    ],
    ids=["value", "spaces", "unknown field"],
)
def test_large_node_is_scanned_a_few_times(text, monkeypatch):
    scanned, parse_fields = [], json_stream._parse_fields

    def counting(text, offset, stop):
        scanned.append(len(text) - offset)
        return parse_fields(text, offset, stop)

    monkeypatch.setattr(json_stream, "_parse_fields", counting)
    assert [part[0] for part in read(text, 4096)] == ["/a"]
    assert sum(scanned) < 8 * len(text)


@pytest.mark.parametrize("size", range(1, 8))
def test_chunk_may_end_within_an_escape(size):
    value = '\\\\"\\u0022"\n\\'
    assert [unescape(part[1]) for part in read(response(value), size)] == [value]


def test_limit_applies_to_a_node_and_not_to_the_listing(monkeypatch):
    monkeypatch.setattr(json_stream, "MAX_RESPONSE_BYTES", 10_000)
    nodes = [{"key": "/d/a", "value": "x" * 2000}] * 50
    assert len(read(json.dumps({"node": {"key": "/d", "nodes": nodes}}), 100)) == 52
    with pytest.raises(ConnectionLost, match="too large"):
        read(response(), 100)


@pytest.fixture
def url():
    with Stub(lambda seen: http_response(200, response())) as stub:
        yield stub.url


@pytest.mark.ci
def test_ls_lists_a_large_last_node(url):
    assert kvraftctl("--no-sync", "--endpoints", url, "ls", "/a") == Ran(0, "/a\n", "")


@pytest.mark.ci
@pytest.mark.asyncio
async def test_large_last_node_needs_no_second_read(url, monkeypatch):
    monkeypatch.setattr(Client, "get", None)
    tree = {}
    async with Client(url) as client:
        await store_io.read_tree(client, "/a", lambda: 0.0, tree, {})
        records, _ = await export._read_records(client, "/a", lambda *progress: None)
    assert tree["/a"].value == records[0].value == VALUE
