"""Long work as generators that yield after each slice, so that the caller can do other work.

    def total(records: list[KeyValue], meter: Meter) -> Steps[int]:
        size = 0
        for record in records:
            size += len(record.value)
            if meter.spend(1):
                yield
        return size

Other steps call this with `yield from`. The server runs it with `Backend.run`, between other work
on the event loop; a tool runs it with `finish`.
"""

from collections.abc import Callable, Generator, Sequence
from heapq import merge
from itertools import islice
from typing import Any, Final

from kvraft.core.mvcc.messages import KeysOnly, KeyValue

# A slice ends after this much estimated work. It is short because a member may run 8 slices in a
# row (`MAX_READY_PER_ITERATION`). Some loops use it as a number of items, at about 1 us per item.
SLICE_US: int = 600
# Many loops handle this many items, or a multiple, between two chances to yield. The number is
# small enough that even deleting this many keys takes only about one slice.
BATCH: int = 128
# A Txn with more protobuf fields than this is not decoded in one step, because this many take 4 ms.
# A typical Txn of 128 compares and 256 puts has fewer than 2,500.
LONG_TXN_FIELDS: Final = 4000

type Steps[T] = Generator[None, None, T]
"""Work in slices that returns a T. A caller that abandons it must close it."""


class Meter:
    """Counts the estimated microseconds of the current slice; the core has no clock."""

    def __init__(self) -> None:
        self._spent_us = 0

    def spend(self, cost_us: int) -> bool:
        """Count work; True if the slice is used up, and the caller must yield."""
        self._spent_us += cost_us
        if self._spent_us < SLICE_US:
            return False
        self._spent_us = 0
        return True


def collect[T](steps: Steps[T], results: list[T]) -> Steps[None]:
    """Append the result to a list: compiled code is slow to catch a StopIteration."""
    results.append((yield from steps))


def advance(steps: Steps[None]) -> bool:
    """Run one slice; True if it was the last."""
    for _ in steps:
        return False
    return True


def finish[T](steps: Steps[T]) -> T:
    """Run all slices at once."""
    results: list[T] = []
    for _ in collect(steps, results):
        pass
    return results[0]


def sort[T](items: list[T], key: Callable[[T], Any], reverse: bool, count: int) -> Steps[list[T]]:
    """Return the first `count` items in stable order. May empty `items`."""
    if len(items) <= SLICE_US:
        return sorted(items, key=key, reverse=reverse)[:count]
    runs = []
    for start in range(0, len(items), SLICE_US):
        runs.append(sorted(items[start : start + SLICE_US], key=key, reverse=reverse)[:count])
        yield
    merged = islice(merge(*runs, key=key, reverse=reverse), count)
    result: list[T] = []
    while batch := list(islice(merged, BATCH)):
        result += batch
        yield
    while runs:
        runs.pop()
        yield
    yield from release((items,))
    return result


def release(message: Sequence[object]) -> Steps[None]:
    """Empty the long lists within a message: freeing a million items at once takes 50 ms."""
    for field in message:
        if isinstance(field, list) and len(field) > SLICE_US:
            while field:
                del field[-8 * SLICE_US :]
                yield
        elif isinstance(field, (list, tuple)) and type(field) is not KeyValue:
            yield from release(field)
        elif type(field) is KeysOnly:
            yield from release((field.records,))
