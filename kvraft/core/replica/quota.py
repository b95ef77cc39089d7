"""The quota of the v2 key space: which writes grow it, and how its history is kept within it.

A member decides before it proposes a write, never when it applies one, so members with another
quota, or of a release without any, keep the same state.

The keys may fill the quota except for a reserve, and the history gets what they leave. The history
never causes a rejection: it holds deleted values, so deletes could not end that state. Instead the
leader pushes old events out of it, with writes that every release applies alike.
"""

from __future__ import annotations

from typing import Final

from kvraft.core.store.errors import ErrorKind, StoreError
from kvraft.core.store.limits import DIRECTORY_BYTES, FILE_BYTES
from kvraft.core.store.node import File, Node
from kvraft.core.store.request import Op, Request, encode_request
from kvraft.core.store.store import Store

RESERVE_DIVISOR: Final = 8  # of 256 MB, the history keeps enough for 1000 changes of 4 KB values
EXCEEDED: Final = "the v2 keys fill their quota; delete keys, or raise --quota-backend-bytes"

_CREATING_OPS: Final = frozenset((Op.SET, Op.CREATE, Op.CREATE_IN_ORDER))
_WRITING_OPS: Final = _CREATING_OPS | {Op.UPDATE, Op.COMPARE_AND_SWAP}
_FILLER_RECORD: Final = b"/history"


def keys_limit_bytes(quota_bytes: int) -> int:
    """Return the part of a quota that the keys may use."""
    return quota_bytes - quota_bytes // RESERVE_DIVISOR


def is_exceeded(store: Store, quota_bytes: int, pending_bytes: int = 0) -> bool:
    """True if the keys may not grow, given the growth that is in flight. A quota of 0 is none."""
    return quota_bytes > 0 and store.keys_bytes + pending_bytes >= keys_limit_bytes(quota_bytes)


def rejection(store: Store) -> StoreError:
    return StoreError(ErrorKind.QUOTA_EXCEEDED, EXCEEDED.encode(), store.index)


def growth_bytes(store: Store, request: Request) -> int:
    """Estimate what a request with a clean path adds to the keys; 0 if it adds nothing."""
    op, path = request.op, request.path
    if op not in _WRITING_OPS or (request.refresh and op != Op.CREATE):
        return 0
    names = path[1:].split(b"/")
    missing = len(names) + (op == Op.CREATE_IN_ORDER)
    node: Node = store.root
    for name in names:
        child = node.children.get(name)
        if child is None:
            break
        node = child
        missing -= 1
    size = DIRECTORY_BYTES if request.directory else FILE_BYTES + len(request.value)
    if missing:
        return size + (missing - 1) * DIRECTORY_BYTES + len(path) if op in _CREATING_OPS else 0
    return max(0, size - FILE_BYTES - len(node.value)) if type(node) is File else 0


def history_fillers(store: Store, quota_bytes: int) -> list[bytes]:
    """Return the entries that shrink the history to half of its room, if it exceeds that room.

    A change of a record takes a slot of the history, but holds nothing, and wakes no watcher.
    """
    room_bytes = quota_bytes - min(store.keys_bytes, keys_limit_bytes(quota_bytes))
    if store.history.size_bytes <= room_bytes:
        return []
    count = store.history.appends_to_shrink(room_bytes // 2)
    put = encode_request(0, Request.put_record(_FILLER_RECORD, b""))
    return [put] * max(1, count - 1) + [encode_request(0, Request.delete_record(_FILLER_RECORD))]
