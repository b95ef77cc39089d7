"""Finds the intervals that contain a key, without comparing the key with all of them.

An interval of several keys is filed under the prefix that all its keys share:

    interval          prefix
    /a/ up to /a0     /a/
    /b/1 up to /b/5   /b/
    /a up to /c       /

The key /b/7 is looked up once for each length of a prefix, as `/b/` and as `/`. That gives the last
two intervals as candidates, and only the last one contains it.
"""

from kvraft.core.mvcc.index import prefix_end

type Interval = tuple[bytes, bytes | None]
"""The first key, and the exclusive end; None if there is no end."""


def is_single_key(interval: Interval) -> bool:
    """True if the interval contains only its first key."""
    start, end = interval
    return end == start + b"\0"


class IntervalSet:
    """A set of intervals, which may overlap."""

    def __init__(self) -> None:
        self._single_keys: set[bytes] = set()
        # By the length of the prefix, then by the prefix. Unlike a set, a dict has a stable order.
        self._ranges: dict[int, dict[bytes, dict[Interval, None]]] = {}

    def add(self, interval: Interval) -> None:
        """Add an interval that is not empty."""
        if is_single_key(interval):
            self._single_keys.add(interval[0])
        else:
            prefix = _shared_prefix(interval)
            self._ranges.setdefault(len(prefix), {}).setdefault(prefix, {})[interval] = None

    def remove(self, interval: Interval) -> None:
        """Remove an interval that is in the set."""
        if is_single_key(interval):
            self._single_keys.remove(interval[0])
            return
        prefix = _shared_prefix(interval)
        by_prefix = self._ranges[len(prefix)]
        del by_prefix[prefix][interval]
        if not by_prefix[prefix]:
            del by_prefix[prefix]
        if not by_prefix:
            del self._ranges[len(prefix)]

    def containing(self, key: bytes) -> tuple[list[Interval], int]:
        """Return the intervals that contain a key, and the cost of the search in microseconds."""
        found: list[Interval] = [(key, key + b"\0")] if key in self._single_keys else []
        comparisons = len(self._ranges)
        for length, by_prefix in self._ranges.items():
            for start, end in by_prefix.get(key[:length], ()):
                comparisons += 1
                if start <= key and (end is None or key < end):
                    found.append((start, end))
        return found, 1 + comparisons // 4


def _shared_prefix(interval: Interval) -> bytes:
    start, end = interval
    if end == prefix_end(start):
        return start
    if end is None:
        return b""
    # XOR finds the first byte that differs without a loop over keys, which may have a megabyte.
    length = min(len(start), len(end))
    difference = int.from_bytes(start[:length], "big") ^ int.from_bytes(end[:length], "big")
    return start[: length - (difference.bit_length() + 7) // 8]
