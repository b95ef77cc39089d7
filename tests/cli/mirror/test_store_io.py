"""Streamed listings equal those parsed at once, and incomplete listings are detected."""

import asyncio
import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvraft.client.client import Client
from kvraft.client.responses import ApiResponse, result_of
from kvraft.core.store.errors import StoreError
from kvraft.core.store.request import Op, Request
from kvraft.core.store.store import Store
from kvraft_cli.json_stream import NotStreamable
from kvraft_cli.mirror import store_io
from kvraft_cli.mirror.export_file import records_of, sort_records
from kvraft_cli.mirror.store_io import Listing, RecordListing
from kvraft_cli.mirror.tree import Entry, flatten
from tests.support.scripted import Stub, http_response

NAMES = st.text(min_size=1, max_size=4).map(lambda name: name.replace("/", "|").replace(".", "|"))
KEYS = st.lists(NAMES, min_size=1, max_size=3).map(lambda names: "/" + "/".join(names))


def in_pieces(body, size):
    """Parse a response into a tree, as if one piece arrived each second."""
    listing = Listing()
    tree = {}
    for start in range(0, len(body), size):
        tree.update(listing.entries(body[start : start + size], 100.0 + start // size))
    listing.end()
    return tree


def without_indices(tree):
    """Drop the indexes: in a stream, a directory's index comes after its children."""
    return [(key, entry._replace(modified=0)) for key, entry in tree.items()]


@pytest.mark.ci
@given(
    st.dictionaries(KEYS, st.one_of(st.none(), st.text()), max_size=8),
    st.sets(st.integers(0, 7)),
    st.integers(1, 300),
)
def test_streamed_listing_equals_the_listing_parsed_at_once(content, timed, size):
    store = Store()
    for number, (key, value) in enumerate(content.items()):
        request = Request(
            Op.SET,
            key.encode("utf-8", "replace"),
            (value or "").encode("utf-8", "replace"),
            directory=value is None,
            ttl_seconds=60 if number in timed else None,
        )
        try:
            store.apply(request)
        except StoreError:
            pass  # a file in the way of a directory
    body = store.get_body(b"/", True, False, 0)
    whole = flatten(result_of(ApiResponse(200, {}, body)).node, 100.0)
    assert without_indices(in_pieces(body, size)) == without_indices(whole)
    listing = RecordListing()
    records = []
    for start in range(0, len(body), size):
        records += listing.records(body[start : start + size])
    listing.end()
    assert sort_records(records) == sort_records(
        records_of(result_of(ApiResponse(200, {}, body)).node)
    )


async def read_tree(client, key):
    tree = {}
    return tree, await store_io.read_tree(client, key, lambda: 0.0, tree, {})


LISTING = {"action": "get", "node": {"key": "/a", "value": "x"}}


@pytest.mark.parametrize(
    "text",
    [
        json.dumps(LISTING, separators=(",", ":"))[:-1],
        json.dumps(LISTING, separators=(",", ":")) + "x",
        '{"action":"get","node":{"key":"/a","dir":true,"nodes":[}}',
        "",
    ],
)
def test_incomplete_listing_raises_not_streamable(text):
    with pytest.raises(NotStreamable):
        in_pieces(text.encode(), 7)


@pytest.mark.asyncio
async def test_read_tree_accepts_a_reformatted_listing():
    body = json.dumps({"action": "get", "node": {"dir": True, "nodes": [LISTING["node"]]}})
    with Stub(lambda _: http_response(200, body, X_Etcd_Index="7")) as stub:
        async with Client(stub.url) as client:
            tree = await read_tree(client, "/")
    assert tree == ({"/a": Entry("x")}, 7)


class TruncatingClient(Client):
    """A client whose first response is truncated, and whose second is complete."""

    async def scan(self, key, receiver):
        begun = b'{"action":"get","node":{"dir":true,"nodes":['
        receiver()(begun + b'{"key":"/gone","value":"x"}')
        receiver()(begun + b'{"key":"/a","value":"x"},{"key":"/b","value":"y"}]}}')
        return 7


@pytest.mark.asyncio
async def test_read_tree_discards_a_truncated_response_and_reuses_known_entries():
    known, tree = {"/a": Entry("x", None, 3), "/b": Entry("x")}, {}
    async with TruncatingClient("http://127.0.0.1:1") as client:
        assert await store_io.read_tree(client, "/", lambda: 0.0, tree, known) == 7
    assert tree == {"/a": known["/a"], "/b": Entry("y")}
    assert tree["/a"] is known["/a"]


def test_read_tree_handles_a_single_key_and_a_missing_key(start_member):
    member = start_member()
    index = member.client.set("/a", "x").etcd_index

    async def read(key):
        async with Client(member.url) as client:
            return await read_tree(client, key)

    assert asyncio.run(read("/a")) == ({"/a": Entry("x", None, index)}, index)
    assert asyncio.run(read("/b")) == ({}, index)
