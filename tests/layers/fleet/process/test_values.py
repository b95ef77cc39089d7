"""Values of directives."""

import pytest

from kvraft.layers.fleet.process.values import timespan


@pytest.mark.parametrize(
    ("text", "seconds"),
    [
        ("90", 90),
        ("0", 0),
        ("1min 30s", 90),
        ("1min30s", 90),
        ("2.5h", 9000),
        ("100ms", 0.1),
        ("1 week 1d", 691200),
        ("infinity", None),
        ("1month", 2629800),
        ("1M 1m", 2629860),
        ("2 years", 63115200),
    ],
)
def test_spans_of_time(text, seconds):
    assert timespan(text) == seconds


@pytest.mark.parametrize("text", ["", "soon", "5 apples", "-1", "5s x"])
def test_bad_spans_of_time(text):
    with pytest.raises(ValueError, match="no span of time"):
        timespan(text)
