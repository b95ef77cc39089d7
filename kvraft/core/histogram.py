"""A histogram as plain numbers, cheap to update on a hot path.

It has no names, labels or output format. Invariant: the counts of the buckets add up to the
number of observations.
"""

from bisect import bisect_left


def exponential_buckets(first: float, count: int) -> tuple[float, ...]:
    """Return `count` bucket bounds from `first` on, each twice the one before."""
    return tuple(first * 2**power for power in range(count))


class Histogram:
    """Observations counted by size; the hot paths may count into `counts` themselves."""

    __slots__ = ("bounds", "counts", "total")

    def __init__(self, bounds: tuple[float, ...]) -> None:
        self.bounds = bounds
        # `counts` has one bucket per upper bound, and a last bucket for values above all bounds.
        self.counts = [0] * (len(bounds) + 1)
        self.total = 0.0

    def observe(self, value: float) -> None:
        self.counts[bisect_left(self.bounds, value)] += 1
        self.total += value

    @property
    def count(self) -> int:
        """The number of observations."""
        return sum(self.counts)
