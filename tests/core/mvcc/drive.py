"""Helpers that apply commands to a v3 store and inspect it."""

from typing import Any

from kvraft.core.mvcc.errors import RpcError
from kvraft.core.mvcc.messages import Command, RangeRequest
from kvraft.core.mvcc.slices import finish
from kvraft.core.mvcc.store import MvccStore
from kvraft.core.store.snapshot import StoreState
from kvraft.core.store.store import Store
from kvraft.lib import protobuf

QUOTA_BYTES = 1 << 30


def encode(quota_bytes: int = QUOTA_BYTES, **request: Any) -> bytes:
    return protobuf.encode(Command(quota_bytes, 7, **request))


def plain(outcome: Any) -> Any:
    """Return a response unchanged, or the message of an error."""
    return outcome.message if isinstance(outcome, RpcError) else outcome


def apply(store: MvccStore, payload: bytes, *, responds: bool = True) -> Any:
    while (outcome := store.apply(payload, responds=responds)) is None:
        pass
    return plain(outcome)


def command(store: MvccStore, **request: Any) -> Any:
    return apply(store, encode(**request))


def keys_of(store: MvccStore) -> list[bytes]:
    return [kv.key for kv in finish(store.range(RangeRequest(b"\0", b"\0"))).kvs]


def with_empty_tree(store: MvccStore) -> Store:
    state = StoreState()
    state.v3 = store
    return Store(state)
