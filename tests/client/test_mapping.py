"""Shared dictionaries: what one machine writes is what the others read."""

import asyncio
import time
from collections import ChainMap
from collections.abc import Callable
from contextlib import closing
from typing import Any

import pytest

from kvraft.client.client import Client
from kvraft.client.errors import (
    DidNotHappen,
    InvalidValue,
    MappingTimeout,
    ReadFailed,
    Unauthorized,
)
from kvraft.client.loopthread import Portal
from kvraft.client.mapping import SharedMapping
from kvraft.client.sync import SyncClient
from kvraft.client.sync_recipes import SyncMapping
from kvraft.client.value_codec import Codec
from kvraft.testing import Cluster
from kvraft.testing.fakekeys import FakeKeys, FakeWatch
from tests.client.conftest import raised_in_fork

VIRTUAL = pytest.mark.asyncio(loop_factories=["virtual"])


def wait_equal(first: SyncMapping, second: SyncMapping) -> None:
    while first != second:
        time.sleep(0.01)


def test_two_clients_share_one_dictionary(url: str, root: str) -> None:
    with SyncClient(url) as one, SyncClient(url) as other:
        ours, theirs = one.mapping(root), other.mapping(f"{root}/")
        ours["colour"] = {"r": 1}
        ours["size"] = 7
        assert ours["colour"] == {"r": 1}
        assert dict(ours) == {"colour": {"r": 1}, "size": 7}
        assert sorted(ours) == ["colour", "size"]
        assert sorted(map(str, ours.values())) == ["7", "{'r': 1}"]
        wait_equal(ours, theirs)
        del theirs["colour"]
        assert theirs.pop("colour", "gone") == "gone"
        with pytest.raises(KeyError, match="colour"):
            del theirs["colour"]
        wait_equal(ours, theirs)
        assert (len(ours), "colour" in ours) == (1, False)
        assert one.get(f"{root}/size").value == "7"
        assert [each.setdefault("first", each is ours) for each in (ours, theirs)] == [True, True]
        theirs.clear()
        wait_equal(ours, theirs)
        assert not ours


@pytest.mark.asyncio
async def test_async_mapping_sets_and_deletes_entries(url: str, root: str) -> None:
    async with Client(url) as client, client.mapping(root) as settings:
        await settings.set("colour", None)
        assert settings.get("colour", 1) is None
        await settings.delete("colour")
        assert not settings
        with pytest.raises(KeyError, match="colour"):
            await settings.delete("colour")


@VIRTUAL
async def test_concurrent_setdefault_has_one_winner() -> None:
    """The local copy does not yet contain what the other client has just written."""
    keys = FakeKeys()
    async with SharedMapping(keys, "/s") as ours, SharedMapping(keys, "/s") as theirs:
        given = await asyncio.gather(ours.setdefault("a", 1), theirs.setdefault("a", 2))
        assert given == [1, 1]
        assert (ours["a"], theirs["a"]) == (1, 1)


def test_copies_converge_after_a_leader_failure(kvraft_cluster: Callable[..., Cluster]) -> None:
    cluster = kvraft_cluster(3)
    ours, theirs = (cluster.client().mapping("/settings") for _ in range(2))
    ours["before"] = 1
    cluster.kill_leader()
    cluster.wait_leader()
    theirs["after"] = 2
    assert theirs["after"] == 2
    wait_equal(ours, theirs)
    assert dict(ours) == {"before": 1, "after": 2}


@pytest.mark.ci
def test_copies_converge_after_the_history_is_cleared(
    kvraft_cluster: Callable[..., Cluster],
) -> None:
    cluster = kvraft_cluster(3)
    with SyncClient(cluster.url("m1")) as cut_off:
        theirs = cut_off.mapping("/settings")
        theirs["number"] = theirs["old"] = -1
        cluster.kill("m1")
        cluster.wait_leader()
        client = cluster.client()
        client.delete("/settings/old")
        for number in range(1001):
            client.set("/settings/number", str(number))
        assert theirs["number"] == -1  # the stale local value
        cluster.restart("m1")
        wait_equal(client.mapping("/settings"), theirs)
        assert dict(theirs) == {"number": 1000}


@pytest.mark.parametrize("name", ["", "a/b", "_hidden", ".", "..", 7])
@VIRTUAL
async def test_invalid_names_are_rejected(name: Any) -> None:
    keys = FakeKeys()
    async with SharedMapping(keys, "/s") as settings:
        with pytest.raises(ValueError, match="use a string without `/`"):
            await settings.set(name, 1)
        with pytest.raises(ValueError, match="use a string without `/`"):
            await settings.delete(name)
        assert name not in settings
    assert keys.keys() == []


@VIRTUAL
async def test_value_that_readers_would_reject_is_not_written() -> None:
    keys = FakeKeys()
    async with keys.mapping("/s") as settings, keys.mapping("/s", codec=Codec(int, str)) as numbers:
        with pytest.raises(TypeError, match="set is not JSON"):
            await settings.set("a", {1})
        with pytest.raises(ValueError, match="JSON"):
            await settings.set("a", float("nan"))
        with pytest.raises(ValueError, match="invalid literal"):
            await numbers.set("a", "one")
        assert keys.keys() == []


@VIRTUAL
async def test_invalid_value_is_logged_once_and_keeps_the_last_valid_one(caplog) -> None:
    keys = FakeKeys()
    await keys.set("/s/never", "True")
    await keys.set("/s/below/it", "1")
    async with keys.mapping("/s") as settings:
        await settings.set("a", 1)
        for _ in range(2):
            await keys.set("/s/a", "green")
            await settings.refresh()
        assert dict(settings.items()) == {"a": 1}
        assert list(settings.invalid) == ["never", "a"]
        assert "JSONDecodeError" in settings.invalid["a"]
        assert caplog.text.count("cannot decode") == 2
        assert await settings.setdefault("a", 2) == 1
        with pytest.raises(InvalidValue, match="/s/never: json"):
            await settings.setdefault("never", 2)
        assert (await keys.get("/s/never")).value == "True"
        await settings.set("a", 3)
        await settings.delete("never")
        assert (dict(settings), settings.invalid) == ({"a": 3}, {})


@pytest.mark.parametrize(
    "read",
    [
        lambda settings: settings["limit"],
        lambda settings: settings.get("limit", 1),
        lambda settings: ChainMap(settings, {"limit": 1})["limit"],
        lambda settings: ChainMap(settings).get("limit", 1),
    ],
)
@VIRTUAL
async def test_name_without_a_valid_value_never_yields_a_default(read) -> None:
    keys = FakeKeys()
    await keys.set("/s/limit", "ten")
    await keys.set("/s/other", "2")
    async with keys.mapping("/s", codec=Codec(int, str)) as settings:
        with pytest.raises(InvalidValue, match=r"/s/limit: ValueError.*'ten'"):
            read(settings)
        assert (dict(settings), list(settings.values()), len(settings)) == ({"other": 2}, [2], 1)
        assert settings.get("missing", 3) == 3
        await settings.set("limit", 10)
        assert read(settings) == 10


class InterruptedKeys(FakeKeys):
    """A store whose watches raise `error` instead of their next item, while it is set."""

    error: Exception | None = None
    watches = 0

    def watch(self, key: str, **options: Any) -> FakeWatch:
        self.watches += 1
        return InterruptedWatch(self, key, True, None, True)


class InterruptedWatch(FakeWatch):
    async def __anext__(self) -> Any:
        item = await super().__anext__()
        if self._keys.error:
            raise self._keys.error
        return item


@pytest.mark.parametrize("error", [Unauthorized(110, "denied"), ReadFailed("denied")])
@VIRTUAL
async def test_mapping_recovers_from_an_error_of_its_watch(error, caplog) -> None:
    keys = InterruptedKeys()
    async with keys.mapping("/s") as settings:
        await settings.set("a", 1)
        waiting = asyncio.create_task(anext(settings.changes()))
        keys.error = error
        await keys.set("/s/a", "2")
        await asyncio.sleep(100)
        assert (settings["a"], settings.stale) == (1, str(error))
        assert keys.watches < 30
        assert caplog.text.count("denied") == 1
        keys.error = None
        assert await waiting == {"a"}
        assert (settings["a"], settings.stale) == (2, "")
    assert len(asyncio.all_tasks()) == 1


@VIRTUAL
async def test_changes_misses_no_name_and_ends_with_the_mapping() -> None:
    keys = FakeKeys()
    await keys.set("/s/same", "1")
    async with keys.mapping("/s") as settings:
        changes = settings.changes()
        for name, text in (("a", "1"), ("b", "1"), ("same", "1"), ("same", "bad"), ("brief", "1")):
            await keys.set(f"/s/{name}", text)
        await settings.delete("brief")
        assert await anext(changes) == {"a", "b"}
        waiting = asyncio.create_task(anext(changes))
        await settings.refresh()
        await asyncio.sleep(100)
        assert not waiting.done()
        await keys.delete("/s/a")
        assert await waiting == {"a"}
        waiting = asyncio.create_task(anext(changes, "ended"))
    assert await waiting == "ended"


def test_blocking_mapping_waits_for_a_change(url: str, root: str) -> None:
    with SyncClient(url) as client, client.mapping(root, codec=Codec(int, str)) as numbers:
        changes = numbers.changes()
        with pytest.raises(TimeoutError):
            changes.next(timeout_s=0.01)
        client.set(f"{root}/bad", "x")
        client.set(f"{root}/good", "7")
        assert next(changes) == {"good"}
        assert (dict(numbers), list(numbers.invalid)) == ({"good": 7}, ["bad"])
        numbers.clear()
        assert not client.get(root, quorum=True).node.nodes


@VIRTUAL
async def test_failed_write_leaves_the_local_copy_unchanged() -> None:
    keys = FakeKeys()
    async with SharedMapping(keys, "/s") as settings:
        await settings.set("a", 1)
        keys.down = True
        with pytest.raises(DidNotHappen):
            await settings.set("a", 2)
        assert settings["a"] == 1


@VIRTUAL
async def test_mapping_cannot_be_read_outside_its_block() -> None:
    settings = SharedMapping(FakeKeys(), "/s")
    with pytest.raises(RuntimeError, match="cannot use the mapping /s: "):
        len(settings)
    async with settings:
        assert len(settings) == 0
    with pytest.raises(RuntimeError, match="cannot use the mapping /s: "):
        len(settings)
    assert len(asyncio.all_tasks()) == 1


@pytest.mark.ci
def test_mapping_cannot_be_read_after_its_client_closes(url: str, root: str) -> None:
    with SyncClient(url) as client:
        settings = client.mapping(root)
        assert len(settings) == 0
    with pytest.raises(RuntimeError, match="cannot use the mapping"):
        len(settings)


@pytest.mark.ci
def test_mapping_cannot_be_read_in_a_forked_child(url: str, root: str) -> None:
    with SyncClient(url) as client, client.mapping(root) as settings:
        settings["a"] = 1
        raised = raised_in_fork(lambda: settings["a"])
        assert "cannot use the mapping" in raised
        assert "is a fork of" in raised
        assert settings["a"] == 1


class StuckWatch(FakeWatch):
    """A watch whose member freezes after it has sent the initial state."""

    async def __anext__(self) -> Any:
        return await (super().__anext__() if self._initial else asyncio.Event().wait())


class StuckKeys(FakeKeys):
    def watch(self, key: str, **options: Any) -> FakeWatch:
        return StuckWatch(self, key, True, None, True)


@VIRTUAL
async def test_own_writes_are_visible_although_the_watch_is_stuck() -> None:
    async with StuckKeys().mapping("/s") as settings:
        await asyncio.gather(settings.set("a", 1), settings.set("b", 2))
        assert dict(settings) == {"a": 1, "b": 2}
        await settings.delete("a")
        assert await settings.setdefault("c", 3) == 3
        assert dict(settings) == {"b": 2, "c": 3}
    assert len(asyncio.all_tasks()) == 1


@VIRTUAL
async def test_refresh_shows_the_writes_of_other_clients() -> None:
    keys = StuckKeys()
    async with keys.mapping("/s", timeout_s=3) as settings:
        await keys.set("/s/a", "1")
        await settings.refresh()
        assert settings["a"] == 1
        keys.down = True
        with pytest.raises(MappingTimeout):
            await settings.refresh()
        assert settings["a"] == 1


class QueuedKeys(FakeKeys):
    """A client whose reads wait a minute for their turn."""

    _timeout_s = 5

    def watch(self, key: str, **options: Any) -> FakeWatch:
        self.down = True
        asyncio.get_running_loop().call_later(60, setattr, self, "down", False)
        self.last_watch = super().watch(key, **options)
        self.last_watch.problem = ""
        return self.last_watch


@VIRTUAL
async def test_default_timeout_excludes_the_wait_behind_other_calls() -> None:
    async with QueuedKeys().mapping("/s") as settings:
        assert dict(settings) == {}
    with pytest.raises(MappingTimeout):
        await QueuedKeys().mapping("/s", timeout_s=5).__aenter__()
    keys = QueuedKeys()
    asyncio.get_running_loop().call_later(20, lambda: setattr(keys.last_watch, "problem", "down"))
    with pytest.raises(MappingTimeout, match="down"):
        await keys.mapping("/s").__aenter__()


@pytest.mark.parametrize(("of_client", "of_mapping"), [(0.05, None), (60, 0.05)])
def test_opening_a_mapping_times_out_if_the_server_is_unreachable(
    refusing_url: str, of_client: float, of_mapping: float | None
) -> None:
    expected = pytest.raises(MappingTimeout, match=f"mapping /s within 0.05 s: .*{refusing_url}")
    with SyncClient(refusing_url, timeout_s=of_client) as client, expected:
        client.mapping("/s", timeout_s=of_mapping)


@pytest.mark.ci
def test_pop_returns_what_it_deletes_although_the_copy_is_stale(monkeypatch) -> None:
    monkeypatch.setattr("kvraft.client.mapping.WRITE_VISIBLE_TIMEOUT_S", 0)
    keys = StuckKeys()
    with closing(Portal()) as portal, SyncMapping(portal, keys.mapping("/s")) as settings:
        settings.update(a=1, b=1)
        portal.call(keys.set, "/s/a", "2")
        assert settings.pop("a") == 2
        portal.call(keys.delete, "/s/b")
        assert settings.pop("b", None) is None
        with pytest.raises(KeyError, match="b"):
            settings.pop("b")
        portal.call(keys.set, "/s/c", "3")
        assert settings.popitem() == ("c", 3)
        with pytest.raises(KeyError):
            settings.popitem()

        portal.call(keys.set, "/s/by-hand", "green")
        settings.refresh()
        keys.down = True
        assert settings.pop("missing", 0) == settings.pop(key="in/valid", default=0) == 0
        with pytest.raises(InvalidValue):
            settings.pop("by-hand", 0)


@VIRTUAL
async def test_setdefault_writes_if_the_value_is_deleted_meanwhile() -> None:
    keys = FakeKeys()
    async with keys.mapping("/s") as settings:
        await settings.set("a", 1)
        call = asyncio.create_task(settings.setdefault("a", 2))
        await asyncio.sleep(0.001)
        await keys.delete("/s/a")
        assert await call == settings["a"] == 2


@VIRTUAL
async def test_values_are_a_live_view_that_skips_deleted_items() -> None:
    async with FakeKeys().mapping("/s") as settings:
        view = settings.values()
        for name in "abc":
            await settings.set(name, name)
        values = iter(view)
        assert next(values) == "a"
        await settings.delete("b")
        await settings.set("c", "new")
        assert list(values) == ["new"]
        assert (len(view), "new" in view, "b" in view) == (2, True, False)
