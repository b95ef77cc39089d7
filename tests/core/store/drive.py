"""Helpers for the tests of the v2 store."""

import json
from random import Random
from typing import Any, Final

import pytest

from kvraft.core.store.errors import StoreError
from kvraft.core.store.event import Event
from kvraft.core.store.request import Op, Request
from kvraft.core.store.store import Store
from kvraft.core.store.view import DirectoryView
from kvraft.core.store.watch import Watcher

NS: Final = 1_000_000_000
NOW: Final = 1_790_000_000 * NS  # in 2026


def at(store: Store, time_ns: int) -> None:
    """Advance log time with a SYNC request."""
    assert store.apply(Request(Op.SYNC, b"", time_ns=time_ns)) is None


def started() -> Store:
    """Return an empty store with log time set."""
    store = Store()
    at(store, NOW)
    return store


def do(store: Store, op: Op, path: bytes, value: bytes = b"", **more: Any) -> Event:
    event = store.apply(Request(op, path, value, **more))
    assert event is not None
    return event


def put(store: Store, path: bytes, value: bytes = b"v", **more: Any) -> Event:
    return do(store, Op.SET, path, value, **more)


def remove(store: Store, path: bytes, **more: Any) -> Event:
    return do(store, Op.DELETE, path, **more)


def rejected(
    store: Store, op: Op, path: bytes, value: bytes = b"", **more: Any
) -> tuple[str, bytes]:
    """Return the kind and cause of the error, and check that the index did not change."""
    index = store.index
    with pytest.raises(StoreError) as caught:
        store.apply(Request(op, path, value, **more))
    assert caught.value.index == index == store.index
    return caught.value.kind.name, caught.value.cause


def get_error(store: Store, path: bytes) -> tuple[str, bytes]:
    with pytest.raises(StoreError) as caught:
        store.get_body(path, False, False, NOW)
    assert caught.value.index == store.index
    return caught.value.kind.name, caught.value.cause


def text(
    store: Store, path: bytes, *, recursive: bool = False, sorted_: bool = False, now_ns: int = NOW
) -> bytes:
    """Return the complete response body of a get."""
    body = store.get_body(path, recursive, sorted_, now_ns)
    return b"".join(body.json_chunks(100)) if isinstance(body, DirectoryView) else body


def shown(store: Store, path: bytes, **how: Any) -> dict[str, Any]:
    document = json.loads(text(store, path, **how))
    assert document["action"] == "get"
    node: dict[str, Any] = document["node"]
    return node


def keys_of(node: dict[str, Any]) -> list[str]:
    return [child["key"] for child in node.get("nodes", [])]


def taken(watcher: Watcher) -> list[tuple[str, str, int]]:
    """Remove and return the watcher's events as (action, key, index)."""
    events = [(e.action.decode(), e.path.decode(), e.index) for e in watcher.events]
    watcher.events.clear()
    return events


def chunks_of(store: Store, max_nodes: int = 7) -> list[bytes]:
    return list(store.snapshot().chunks(max_nodes))


def copy_of(store: Store) -> Store:
    """Copy the store through a snapshot."""
    return Store.restore(chunks_of(store))


def random_change(store: Store, rng: Random) -> None:
    """Apply a random operation to a small set of paths, ignoring errors."""
    above = b"".join(b"/" + rng.choice([b"a", b"b", b"c", b"_h"]) for _ in range(rng.randint(1, 3)))
    path = above if rng.random() < 0.1 else b"%b/%03d" % (above, rng.randrange(300))
    op = rng.choice([Op.SET, Op.SET, Op.SET, Op.CREATE, Op.UPDATE, Op.DELETE, Op.CREATE_IN_ORDER])
    request = Request(
        op,
        path,
        b"%d" % rng.randrange(1000) if op is not Op.UPDATE or rng.random() < 0.5 else b"",
        directory=rng.random() < 0.2,
        recursive=rng.random() < 0.3,
        ttl_seconds=rng.choice([None, None, 1, 5, 50]),
    )
    if rng.random() < 0.03:
        request = Request(Op.DELETE, above, recursive=True)
    try:
        store.apply(request)
    except StoreError:
        pass
    if rng.random() < 0.05:
        at(store, store.now_ns + rng.randrange(2 * NS))
    if rng.random() < 0.1:
        store.reclaim(rng.randrange(50))
