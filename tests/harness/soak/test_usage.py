"""The verdicts on the resources of a server."""

import pytest

from jepsen_like.base import Violation
from jepsen_like.soak.usage import MB, Gauges, check_memory, leftovers


def check(rounds_mb: list[int], peak_mb: int = 230) -> None:
    check_memory("m1", [size * MB for size in rounds_mb], peak_mb * MB, data_bytes=65 * MB)


@pytest.mark.parametrize("rounds_mb", [[50], [50, 100, 150, 160, 160], [50, 50, 50, 50, 150]])
def test_a_warm_up_or_one_high_round_is_not_growth(rounds_mb: list[int]) -> None:
    check(rounds_mb)


def test_small_steps_add_up_to_growth() -> None:
    with pytest.raises(Violation, match="m1 grows"):
        check(list(range(50, 110, 2)))


def test_the_sizing_rule_applies_to_the_peak() -> None:
    with pytest.raises(Violation, match="allows 230 MB"):
        check([50], peak_mb=231)


def test_higher_gauges_and_busy_servers_are_leftovers() -> None:
    start = Gauges({("m1", "descriptors"): 20, ("m2", "descriptors"): 20})
    now = Gauges({("m1", "descriptors"): 21, ("m2", "descriptors"): 19, ("m2", "open calls"): 1})
    assert leftovers(start, now, {"m1": 0.03, "m2": 0.5}) == [
        "m1: descriptors is 21, and was 20",
        "m2: open calls is 1, and was 0",
        "m2 uses 50% CPU",
    ]
