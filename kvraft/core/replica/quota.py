"""The quotas: how v2 and v3 share one, which v2 writes grow it, and how the v2 history fits in.

A member decides before it proposes a write, never when it applies one, so members with another
quota keep the same state.

The keys may fill the quota except for a reserve, and the history gets what they leave. The history
never causes a rejection: it holds deleted values, so deletes could not end that state. Instead the
leader pushes old events out of it, with ordinary writes. A write that leads to a deletion, such as
the claim of a queue's worker, may ask to use the reserve.
"""

from typing import Final

from kvraft.core.store.errors import ErrorKind, StoreError
from kvraft.core.store.limits import DIRECTORY_BYTES, FILE_BYTES, HISTORY_EVENTS, MAX_PATH_DEPTH
from kvraft.core.store.node import File, Node
from kvraft.core.store.request import Op, Request, encode_request
from kvraft.core.store.store import Store

# One eighth of the quota is reserved for the history. With a quota of 256 MB, that is enough for
# 1,000 changes of 4 KB values.
RESERVE_DIVISOR: Final = 8
# If v2 and v3 share a quota, the history's reserve takes at most this much of it, so that the keys
# can use nearly all of a large quota. The rest of the reserve comes on top of the shared quota.
MAX_SHARED_RESERVE_BYTES: Final = 100_000_000
EXCEEDED: Final = "the v2 keys fill their quota; delete keys, or raise --quota-backend-bytes"
TOO_LARGE: Final = "the write would exceed the quota; delete keys, or raise --quota-backend-bytes"
# Eviction normally waits this long, to give watchers time to read the events.
EVICTION_AGE_NS: Final = 5 * 10**9
# If the history exceeds its part of the quota by more than this, events are evicted without waiting
# for EVICTION_AGE_NS.
HISTORY_SLACK_BYTES: Final = 16 << 20
# An overwrite adds this many times its size to the history: two values, each counted twice.
HISTORY_FACTOR: Final = 4
# A leader accepts writes while at most this much of its log is unapplied, however large the history
# is. So small writes never wait for an eviction.
MIN_UNAPPLIED_BYTES: Final = HISTORY_SLACK_BYTES // HISTORY_FACTOR
# A write of up to this size is exempt from the quota if its condition fails on this member. It may
# still succeed in a race, so the size is limited; locks have small values.
CONFLICT_VALUE_BYTES: Final = 64 << 10
# A write adds at most this much to the keys, beyond the size of its request.
MAX_OVERHEAD_BYTES: Final = (MAX_PATH_DEPTH + 1) * DIRECTORY_BYTES
# A write is not checked if the keys would stay in the first half of the quota, even if all pending
# writes added this many times their maximum. So unchecked writes add at most 1/16 of the quota,
# which the reserve covers if checked writes fill the rest meanwhile.
UNCHECKED_FACTOR: Final = 8

_CREATING_OPS: Final = frozenset((Op.SET, Op.CREATE, Op.CREATE_IN_ORDER))
_WRITING_OPS: Final = _CREATING_OPS | {Op.UPDATE, Op.COMPARE_AND_SWAP}
_FILLER_RECORD: Final = b"/history"


def v2_bytes(store: Store, quota_bytes: int, min_bytes: int) -> int:
    """Return the quota of v2 now. The arguments are those of `ReplicaSettings`."""
    if not min_bytes:
        return quota_bytes
    left_bytes = max(min_bytes, quota_bytes - (0 if store.v3 is None else store.v3.size_bytes))
    keys_bytes = left_bytes - MAX_SHARED_RESERVE_BYTES
    return max(left_bytes, keys_bytes + keys_bytes // (RESERVE_DIVISOR - 1))


def v3_bytes(store: Store, quota_bytes: int, min_bytes: int, max_bytes: int) -> int:
    """Return the quota of v3 now; `max_bytes` is its own. The v2 history makes way for it."""
    if not min_bytes:
        return max_bytes
    return min(max_bytes, max(min_bytes, quota_bytes - store.keys_bytes))


def keys_limit_bytes(quota_bytes: int) -> int:
    """Return the part of a quota that the keys may use."""
    return quota_bytes - quota_bytes // RESERVE_DIVISOR


def is_exceeded(store: Store, quota_bytes: int, pending_bytes: int = 0) -> bool:
    """True if the keys may not grow, given the growth that is in flight. A quota of 0 is none."""
    return quota_bytes > 0 and store.keys_bytes + pending_bytes >= keys_limit_bytes(quota_bytes)


def rejection(
    store: Store, quota_bytes: int, pending_bytes: int, growth: int, uses_reserve: bool
) -> StoreError | None:
    """Return the error for a write that adds `growth` bytes to the keys; None if it may."""
    if not uses_reserve and is_exceeded(store, quota_bytes, pending_bytes):
        cause = EXCEEDED
    elif store.keys_bytes + pending_bytes + growth > quota_bytes:
        cause = TOO_LARGE
    else:
        return None
    return StoreError(ErrorKind.QUOTA_EXCEEDED, cause.encode(), store.index)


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
    if type(node) is not File or (size <= CONFLICT_VALUE_BYTES and _conflicts(node, request)):
        return 0
    return max(0, size - FILE_BYTES - len(node.value))


def _conflicts(node: File, request: Request) -> bool:
    """True if the write's condition fails here. This member may lag, so the log still decides."""
    return request.op == Op.CREATE or (
        request.op == Op.COMPARE_AND_SWAP
        and (
            request.prev_value not in (b"", node.value)
            or request.prev_index not in (0, node.modified)
        )
    )


def _history_room_bytes(store: Store, quota_bytes: int) -> int:
    return quota_bytes - min(store.keys_bytes, keys_limit_bytes(quota_bytes))


def may_overfill_history(store: Store, quota_bytes: int, unapplied_bytes: int) -> bool:
    """True if these entries can take the history beyond its slack. A quota of 0 is none."""
    size_bytes = store.history.size_bytes + HISTORY_FACTOR * unapplied_bytes
    limit_bytes = _history_room_bytes(store, quota_bytes) + HISTORY_SLACK_BYTES
    return quota_bytes > 0 and size_bytes > limit_bytes


class HistoryEvictor:
    """Decides when the leader shrinks the history. A round costs up to 1000 entries."""

    def __init__(self) -> None:
        # These are the store's index and the time when the history was found too large. The wait of
        # EVICTION_AGE_NS starts then. The index is 0 while no wait is running.
        self._excess_index = 0
        self._excess_ns = 0

    def fillers(self, store: Store, quota_bytes: int, now_ns: int, unapplied: int) -> list[bytes]:
        """Return the entries that evict events now, given the number of entries before them.

        A change of a record takes a slot of the history, but holds nothing, and wakes no watcher.
        """
        history = store.history
        room_bytes = _history_room_bytes(store, quota_bytes)
        if history.size_bytes <= room_bytes:
            self._excess_index = 0
            return []
        if not self._excess_index:
            self._excess_index, self._excess_ns = store.index, now_ns
        if history.size_bytes > room_bytes + HISTORY_SLACK_BYTES:
            count = history.appends_to_shrink((room_bytes + HISTORY_SLACK_BYTES) // 2)
        elif now_ns - self._excess_ns >= EVICTION_AGE_NS:
            younger = store.index - self._excess_index + unapplied
            count = min(history.appends_to_shrink(room_bytes // 2), HISTORY_EVENTS - younger)
        else:
            return []
        self._excess_index = 0
        if count <= 0:
            return []
        put = encode_request(0, Request.put_record(_FILLER_RECORD, b""))
        delete = encode_request(0, Request.delete_record(_FILLER_RECORD))
        return [put] * max(1, count - 1) + [delete]
