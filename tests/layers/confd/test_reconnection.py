"""After a lost connection, `-watch` reads its keys once, and runs only if they have changed."""

import asyncio
import threading
from contextlib import contextmanager
from functools import partial

import pytest

from kvraft import Client, Node
from kvraft.layers.confd.backends.listing import Change, Closed
from kvraft.layers.confd.backends.store import Store
from kvraft.layers.confd.update import read_group
from kvraft.layers.confd.watcher import GroupWatcher
from tests.layers.confd.fakes import FakeStore, resource, updater_for
from tests.support.loops import until
from tests.support.relay import Relay

HARMLESS = {
    "other key": lambda node: node.set("/app/other", "1"),
    "hidden key": lambda node: node.set("/app/a/_hidden", "1"),
    "refresh": lambda node: node.refresh("/app/a/leased", 600),
}
CHANGES = {
    "same value": lambda node: node.update("/app/a/x", "1"),
    "same value with a TTL": lambda node: node.set("/app/a/leased", "1", ttl=600),
    "new value with a TTL": lambda node: node.update("/app/a/leased", "2", ttl=600),
    "new key": lambda node: node.set("/app/a/y", "1"),
    "deleted key": lambda node: node.delete("/app/a/x"),
    "deleted parent": lambda node: node.delete("/app", recursive=True),
}


@pytest.mark.ci
@pytest.mark.asyncio
@pytest.mark.parametrize(
    "settings",
    [{}, {"reload_group": "web"}, {"each": "/app/a/missing/*"}, {"keys": ("/app/a", "/app/b")}],
    ids=["plain", "group", "each", "shared watch"],
)
@pytest.mark.parametrize("event", [*HARMLESS, *CHANGES])
async def test_one_read_shows_whether_the_keys_have_changed(tmp_path, monkeypatch, settings, event):
    monkeypatch.setattr("kvraft.layers.confd.backends.store.MAX_KEY_WATCHES", 1)
    watched = resource(tmp_path, **{"keys": ("/app/a",), **settings})
    async with Node(client_url="http://127.0.0.1:0") as node, Relay(node.client_url) as relay:
        for key, ttl in ("/app/a/x", None), ("/app/a/leased", 600), ("/app/b", None):
            await node.set(key, "1", ttl=ttl)
        store = Store([relay.url], partial(Client, relay.url), plain=True)
        try:
            await asyncio.to_thread(store.plan_watches, [watched.store_keys])
            (listing,), index = await asyncio.to_thread(read_group, store, (watched,))
            with store.follow(watched.store_keys, index) as next_change:
                await until(lambda: relay.watches)
                relay.cut()
                relay.requests.clear()
                await (HARMLESS | CHANGES)[event](node)
                await relay.listen()
                change = await asyncio.to_thread(next_change, 60)
        finally:
            await asyncio.to_thread(store.close)
    assert change.confirms(listing.digests) == (event in HARMLESS)
    assert relay.count("recursive=true&quorum=true") == 1


class ScriptedStore(FakeStore):
    """Its watch yields the changes of a generator, which resumes after each resulting run."""

    reads = 0

    def read(self, wanted):
        self.reads += 1
        return super().read(wanted)._replace(digests=self.resync().digests)

    def resync(self):
        return Change(self.index, True, {"/a": hash(self.values["/a"])})

    @contextmanager
    def follow(self, wanted, index):
        def next_change(timeout_s):
            self.timeout_s = timeout_s
            for change in self.changes:
                return change
            raise Closed

        yield next_change

    def run(self, watched, changes):
        self.changes = iter(changes)
        GroupWatcher(self, updater_for(self), (watched,), threading.Event(), lambda: 0).run()


@pytest.mark.parametrize(
    ("settings", "retry_s"),
    [
        ({}, None),
        pytest.param({"reload_cmd": "false"}, 10, marks=pytest.mark.ci),
        pytest.param({"reload_cmd": "false", "reload_retry_s": 60}, 60, marks=pytest.mark.ci),
    ],
)
def test_resync_without_a_change_neither_starts_nor_cancels_a_run(tmp_path, settings, retry_s):
    store = ScriptedStore({"/a": "1"})
    store.run(resource(tmp_path, **settings), [store.resync()])
    assert (store.reads, store.timeout_s) == (1, retry_s)


def test_change_is_rendered_after_a_restore_of_the_same_keys(tmp_path):
    store = ScriptedStore({"/a": "1"})
    store.index = 100

    def changes():
        store.index = 1
        yield store.resync()
        store.set("/a", "2")
        yield Change(store.index)

    store.run(resource(tmp_path), changes())
    assert (tmp_path / "out").read_text() == "2"


def test_resync_is_compared_with_the_keys_that_were_read_under_the_lock(tmp_path):
    store = ScriptedStore({"/a": "in the backup"})

    def lock_after_a_change(key, ttl):
        if not store.held:
            store.set("/a", "lost")
        return FakeStore.lock(store, key, ttl)

    def changes():
        store.set("/a", "in the backup")
        yield store.resync()

    store.lock = lock_after_a_change
    store.run(resource(tmp_path, reload_lock="/locks/a"), changes())
    assert (tmp_path / "out").read_text() == "in the backup"
