"""The expirations of keys, in order.

Keys with the same expiration share a bucket, and a heap orders the expirations. Requests of one
batch see the same log time, so buckets are few and heap entries are plain numbers. A key that is
replaced or deleted leaves its bucket at once. Keys below a removed directory leave when it is
reclaimed, so an entry may be stale, and its reader must check.

Callers pass in the time and remove the nodes. Invariant: every node of the tree with an expiration
is in exactly the bucket of that expiration (etcd-2.3.8.md, section 8).
"""

from collections.abc import Iterator
from heapq import heapify, heappop, heappush

from kvraft.core.store.node import Node


class Expirations:
    """The nodes that have an expiration, earliest first."""

    __slots__ = ("_buckets", "_heap")

    def __init__(self) -> None:
        # A bucket begins as a pair of path and node: a dict of one key is as large as the node.
        self._buckets: dict[int, dict[bytes, Node] | tuple[bytes, Node]] = {}
        self._heap: list[int] = []

    def __bool__(self) -> bool:
        return bool(self._buckets)

    def add(self, path: bytes, node: Node) -> None:
        """Add a node that has an expiration."""
        expiration_ns = node.expiration_ns
        bucket = self._buckets.get(expiration_ns)
        if isinstance(bucket, dict):
            bucket[path] = node
            return
        if bucket is not None:
            self._buckets[expiration_ns] = {bucket[0]: bucket[1], path: node}
            return
        self._buckets[expiration_ns] = (path, node)
        heappush(self._heap, expiration_ns)
        # Each renewal of a key leaves a stale heap entry, which remains until it is due.
        if len(self._heap) > 2 * len(self._buckets) + 1024:
            self._heap = list(self._buckets)
            heapify(self._heap)

    def cancel(self, path: bytes, node: Node) -> None:
        """Forget a node that is leaving the tree, or is about to get another expiration."""
        bucket = self._buckets.get(node.expiration_ns)
        if isinstance(bucket, dict):
            if bucket.get(path) is node:
                del bucket[path]
                if not bucket:
                    del self._buckets[node.expiration_ns]
        elif bucket is not None and bucket[1] is node and bucket[0] == path:
            del self._buckets[node.expiration_ns]

    def release(self, budget: int) -> int:
        """Free up to `budget` entries of a replaced store; return the rest of the budget."""
        heap, buckets = self._heap, self._buckets
        while heap and budget > 0:
            budget -= 1
            bucket = buckets.get(heap[-1])
            if isinstance(bucket, dict) and bucket:
                bucket.popitem()
            else:
                buckets.pop(heap.pop(), None)
        return budget

    def earliest_ns(self) -> int | None:
        """Return the earliest expiration; None if there is none."""
        heap = self._heap
        while heap and heap[0] not in self._buckets:
            heappop(heap)
        return heap[0] if heap else None

    def due(self, now_ns: int) -> Iterator[tuple[bytes, Node]]:
        """Take out the due keys one by one, ordered by expiration, then by path."""
        while (first_ns := self.earliest_ns()) is not None and first_ns <= now_ns:
            bucket = self._buckets[first_ns]
            nodes = bucket if isinstance(bucket, dict) else {bucket[0]: bucket[1]}
            for path in sorted(nodes):
                # Removing an earlier one of the same bucket may have cancelled this one.
                if (node := nodes.get(path)) is not None:
                    self.cancel(path, node)
                    yield path, node
