"""The load with very many watchers: which watchers follow what, and how far they were behind."""

import re
from itertools import pairwise

import pytest

from jepsen_like.__main__ import main
from jepsen_like.check.coverage import ReceivedEvent, Session
from jepsen_like.faults import observers
from jepsen_like.workloads.fanout.load import REACHED, behind_s, paths, spread


def test_watchers_are_spread_over_nested_directories() -> None:
    directories = spread(20_000)
    reached = [sum(count for _, count in directories[: depth + 1]) for depth in range(len(REACHED))]
    assert reached == [500, 1000, 2500, 5000, 10_000, 20_000]
    assert all(inner.startswith(outer + b"/") for outer, inner in pairwise(paths()))


def test_lag_is_measured_from_the_first_delivery_of_an_event() -> None:
    near, far = Session(0, 1), Session(1, 1)
    near.events = [
        ReceivedEvent(5, b"", {}, 1_000_000_000),
        ReceivedEvent(6, b"", {}, 2_000_000_000),
    ]
    far.events = [
        ReceivedEvent(5, b"", {}, 4_500_000_000),
        ReceivedEvent(6, b"", {}, 4_600_000_000),
    ]
    assert behind_s([near, far]) == 3.5
    assert behind_s([near]) == 0.0


@pytest.mark.slow
@pytest.mark.timeout(240)
def test_all_watchers_receive_all_events(capsys: pytest.CaptureFixture[str], seed: int) -> None:
    if reason := observers.FAULTS[0].missing():
        pytest.skip(reason)
    words = ["--minutes=0.2", "--watchers=400", "--observers=4", f"--seed={seed}"]
    status = main(["fanout", *words])
    text = capsys.readouterr().out
    assert status == 0, text
    assert "400 watchers at 4 observers" in text
    assert re.search(r"\| verdict +\| passed +\|", text), text
