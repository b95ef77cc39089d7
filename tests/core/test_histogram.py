"""Histograms as plain numbers."""

from kvraft.core.histogram import Histogram, exponential_buckets


def test_exponential_bucket_bounds_double() -> None:
    assert exponential_buckets(0.5, 4) == (0.5, 1.0, 2.0, 4.0)


def test_bucket_includes_values_equal_to_its_upper_bound() -> None:
    histogram = Histogram((1.0, 2.0))
    for value in (0.0, 1.0, 1.5, 2.0, 2.1, 100.0):
        histogram.observe(value)
    assert histogram.counts == [2, 2, 2]
    assert histogram.count == 6
    assert histogram.total == 106.6
