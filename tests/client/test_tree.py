"""kvraft/client/tree.py: a local copy of a subtree, updated from watch events."""

import asyncio
import random

import pytest

from kvraft.client.errors import KeyNotFound
from kvraft.client.model import KeyNode, Resync, WatchEvent
from kvraft.client.tree import Tree, is_within, parent_of
from kvraft.embedded.node import Node


def file(key: str, value: str = "1", index: int = 1) -> KeyNode:
    return KeyNode(key, value, created_index=index, modified_index=index)


def written(key: str, value: str, index: int) -> WatchEvent:
    return WatchEvent("set", file(key, value, index), None, index)


def removed(key: str, index: int, action: str = "delete") -> WatchEvent:
    return WatchEvent(action, KeyNode(key, modified_index=index), None, index)


def test_resync_returns_the_changed_keys() -> None:
    tree = Tree("/a/")
    first = KeyNode("/a", dir=True, nodes=(file("/a/x"), file("/a/y"), file("/a/z")))
    assert tree.take(Resync(first, 7, "initial")) == ["/a/x", "/a/y", "/a/z"]
    again = KeyNode("/a", dir=True, nodes=(file("/a/x"), file("/a/y", "2", 8)))
    assert tree.take(Resync(again, 9, "history")) == ["/a/y", "/a/z"]
    assert ({key: node.value for key, node in tree.files.items()}, tree.index) == (
        {"/a/x": "1", "/a/y": "2"},
        9,
    )
    assert tree.take(Resync(None, 10, "history")) == ["/a/x", "/a/y"]
    assert not tree.files


@pytest.mark.parametrize("action", ["delete", "expire", "compareAndDelete"])
def test_removing_a_directory_removes_its_descendants(action: str) -> None:
    tree = Tree("/a")
    for number, key in enumerate(("/a/b/1", "/a/b/c/2", "/a/bc", "/a/d"), 1):
        assert tree.take(written(key, "x", number)) == [key]
    assert tree.take(removed("/a/b", 9, action)) == ["/a/b/1", "/a/b/c/2"]
    assert tree.take(removed("/a/none", 10, action)) == []
    assert tree.take(removed("/", 11, action)) == ["/a/bc", "/a/d"]


def test_directory_ttl_update_keeps_its_children() -> None:
    tree = Tree("/a")
    tree.take(written("/a/b/1", "x", 1))
    renewed = KeyNode("/a/b", dir=True, ttl=9, modified_index=2)
    assert tree.take(WatchEvent("update", renewed, renewed, 2)) == []
    assert list(tree.files) == ["/a/b/1"]


def test_parent_of_and_is_within_respect_path_components() -> None:
    assert [parent_of(key) for key in ("/a", "/a/b", "/a/b/c")] == ["/", "/a", "/a/b"]
    assert is_within("/a/b", "/a")
    assert is_within("/a", "/a")
    assert is_within("/a", "/")
    assert not is_within("/ab", "/a")


@pytest.mark.asyncio
async def test_tree_matches_the_store_under_random_changes(seed: int) -> None:
    """After each change, the copy equals a recursive read."""
    rng = random.Random(seed)
    keys = [f"/t/{a}{b}" for a in ("", "d/", "d/e/") for b in "xyz"]
    async with Node() as node:
        await node.set("/t/first", "1")
        tree = Tree("/t")
        async with node.watch("/t", recursive=True, initial=True) as changes:
            tree.take(await anext(changes))
            for number in range(60):
                if rng.random() < 0.2:
                    directory = rng.choice(("/t/d", "/t/d/e"))
                    try:
                        result = await node.delete(directory, recursive=True)
                    except KeyNotFound:
                        continue
                else:
                    result = await node.set(rng.choice(keys), str(number))
                async with asyncio.timeout(20):
                    while tree.index < result.etcd_index:
                        tree.take(await anext(changes))
                found = await node.get("/t", recursive=True)
                there = {one.key: one.value for one in found.node.walk() if not one.dir}
                assert {key: one.value for key, one in tree.files.items()} == there


def test_removal_of_a_directory_visits_only_its_keys(monkeypatch):
    def change(action, key, value=None):
        return tree.take(WatchEvent(action, KeyNode(key, value), None, tree.index + 1))

    tree, visited = Tree("/"), []
    for number in range(100):
        change("set", f"/units/{number}/state/a", "1")
    change("delete", "/units/0")
    monkeypatch.setattr("kvraft.client.tree.parent_of", lambda k: visited.append(k) or parent_of(k))
    monkeypatch.setattr("kvraft.client.tree.is_within", lambda k, _: visited.append(k))
    assert change("delete", "/units/1") == ["/units/1/state/a"]
    assert all(key.startswith("/units/1") for key in visited)
    assert len(change("delete", "/units")) == 98
    assert tree._children == {}
