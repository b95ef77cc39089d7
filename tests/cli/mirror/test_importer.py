"""The keys that an import writes, and their TTLs and names."""

import time

import pytest

from kvraft.client.errors import DidNotHappen, OutcomeUnknown
from kvraft_cli.mirror.export_file import KeyRecord
from kvraft_cli.mirror.importer import Importer, MissingKey, entries_of, rebase_key, without_expired
from kvraft_cli.mirror.tree import Entry
from tests.cli.mirror.server import Server


def test_ttl_mode_keeps_restarts_or_drops_the_remaining_time():
    records = [
        KeyRecord("/a", "1", 100, "then"),
        KeyRecord("/b", None, 10, "then"),
        KeyRecord("/b/c", "1"),
        KeyRecord("/d", "1"),
    ]

    def left(ttl):
        tree = dict(entries_of(records, now=1000.0, age_s=60.0, ttl=ttl))
        kept = without_expired(tree, 1000.0)
        return {key: entry.expires_at for key, entry in kept.items()}, len(tree) - len(kept)

    assert left("left") == ({"/a": 1040.0, "/d": None}, 2)
    assert left("restart") == ({"/a": 1100.0, "/b": 1010.0, "/b/c": None, "/d": None}, 0)
    assert left("drop")[0] == dict.fromkeys(("/a", "/b", "/b/c", "/d"))


def test_rebase_key_moves_keys_to_the_new_root():
    assert rebase_key("/a/b", "/a", "/x") == "/x/b"
    assert rebase_key("/a", "/a", "/x") == "/x"
    assert rebase_key("/a/b", "/", "/x") == "/x/a/b"
    assert rebase_key("/_h/b", "/a", "/x") == "/x/_h/b"
    assert rebase_key("/a/b", "/a", "/") == "/b"
    assert rebase_key("/a/b", "/a", None) == "/a/b"


@pytest.mark.asyncio
async def test_writes_with_unknown_outcome_are_verified_and_counted_once(monkeypatch):
    monkeypatch.setattr("kvraft_cli.mirror.importer.FIRST_BACKOFF_S", 0.0)
    calls = 0

    def before(request):
        nonlocal calls
        calls += 1
        if calls % 5 == 1:
            raise DidNotHappen("not now")
        if calls % 5 == 2:
            raise OutcomeUnknown("lost on the way there")

    def after(request):
        if calls % 5 == 3:
            raise OutcomeUnknown("lost on the way back")

    wanted = {"/d": Entry(None), **{f"/d/{number}": Entry(str(number)) for number in range(40)}}
    missing = (MissingKey(key, entry, overwrite=False) for key, entry in wanted.items())
    async with Server() as server:
        server.before, server.after = before, after
        importer = Importer(server, None, time.monotonic)
        await importer.run(missing, 4, lambda done: None)
        assert len((await server.get("/d")).node.nodes) == 40
    assert importer.written == 41
    assert importer.existing == 0
    assert importer.retries > 0


@pytest.mark.asyncio
async def test_only_keys_that_the_import_has_deleted_are_counted(monkeypatch):
    monkeypatch.setattr("kvraft_cli.mirror.importer.FIRST_BACKOFF_S", 0.0)
    failures = [OutcomeUnknown("lost on the way back")]

    def after(request):
        if failures:
            raise failures.pop()

    async with Server() as server:
        for key in ("/unconfirmed", "/plain"):
            await server.set(key, "1")
        server.after = after
        importer = Importer(server, None, time.monotonic)
        keys = dict.fromkeys(("/unconfirmed", "/plain", "/missing"), Entry("1"))
        await importer.delete(keys, 1, lambda done: None)
        assert (await server.get("/")).node.nodes == ()
    assert (importer.deleted, importer.retries) == (2, 1)
