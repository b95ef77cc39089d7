"""Replaces the values of a store by copies, so that its free memory becomes contiguous.

After many deletes, the remaining values lie scattered over the heap. The gaps between them fit no
larger value, and may be too small to be returned to the system. `malloc` puts each copy into the
smallest gap that fits, so the copies fill a few gaps, and the others merge:

    before    a . . b . . c . . d . .        after    . . . . . . . a b c d .

Invariant: a copy equals its original, so no reader and no other member can tell the difference.
"""

from collections.abc import Iterator
from typing import Final

from kvraft.core.store.node import Directory, Node
from kvraft.core.store.view import FrozenTree
lazy from kvraft.core.mvcc.keyspace import KeySpace
lazy from kvraft.core.store.store import Store

# Smaller values are in Python's own memory pools, where copying them gains little.
MIN_VALUE_BYTES: Final = 480
# Larger values are not copied, because the gaps that they leave fit most values.
MAX_VALUE_BYTES: Final = 128 << 10
STEP_RECORDS: Final = 32  # at most 4 MiB of values
# The originals are freed in batches of this size, which hold up to about 4,400 values.
BATCH_BYTES: Final = 2 << 20


class _Copier:
    """Keeps the originals for a while: `malloc` would reuse one for the next copy of its size."""

    def __init__(self) -> None:
        self._originals: list[bytes] = []
        self._size_bytes = 0

    def copy(self, value: bytes) -> bytes:
        if self._size_bytes >= BATCH_BYTES:
            self._originals, self._size_bytes = [], 0
        self._originals.append(value)
        self._size_bytes += len(value)
        return bytes(memoryview(value))


def repack_values(store: Store) -> Iterator[None]:
    """Yield after each step. The store may change between steps, but must not be replaced."""
    view, copier = FrozenTree(store.views, b"/"), _Copier()
    view.open()
    try:
        stack: list[Iterator[Node]] = [view.entries(store.root)]
        while stack:
            node = next(stack[-1], None)
            if node is None:
                stack.pop()
            elif isinstance(node, Directory):
                stack.append(view.entries(node))
            elif _is_movable(node.value):
                node.value = copier.copy(node.value)
            yield None
    finally:
        view.close()
    if store.v3 is not None:
        yield from _repack_records(store.v3.keyspace, copier)


def _repack_records(keyspace: KeySpace, copier: _Copier) -> Iterator[None]:
    """Skip the records that the history also refers to, since it would keep the originals."""
    for page, low, high in keyspace.index.spans(b"", None, STEP_RECORDS):
        for at in range(low, high):
            record = page.versions[at]
            if isinstance(record, list) or record.mod_revision >= keyspace.oldest:
                continue
            if _is_movable(record.value):
                page.versions[at] = record._replace(value=copier.copy(record.value))
        yield None


def _is_movable(value: bytes) -> bool:
    return MIN_VALUE_BYTES <= len(value) <= MAX_VALUE_BYTES
