"""The catch-up phase passes, and reaches each path of log retention; mutants test its checker."""

import pytest

from jepsen_like.sim import catch_up
from jepsen_like.sim.config import SimConfig, with_catch_up
from jepsen_like.sim.run import run_seed
from jepsen_like.sim.transfer import _Transfer

CONFIG = with_catch_up(
    SimConfig(safety_ms=500, snapshot_log_bytes=2000, memory_log_bytes=0, small_log_limits=True)
)


@pytest.mark.parametrize(("kind", "observers"), [("member", 0), ("observer", 1)])
def test_receiver_catches_up_after_its_backlog_was_dropped(monkeypatch, kind, observers):
    monkeypatch.setattr(catch_up, "OVERLOAD_SHARE", 1)
    monkeypatch.setattr(catch_up, "DOWN_S", (2,))
    result = run_seed(1, CONFIG._replace(observers=observers))
    assert not result.failure, result.failure
    assert result.faults.keys() >= {
        "log entries evicted from memory",
        f"log read back from the WAL for {'an' if observers else 'a'} {kind}",
        f"{kind} backlog dropped at the retention limit",
        f"throttled {kind} caught up from a snapshot",
    }


def test_lag_that_does_not_shrink_is_a_violation(monkeypatch):
    monkeypatch.setattr(catch_up, "TIME_MARGIN", 0)
    monkeypatch.setattr(catch_up, "RECONNECT_NS", 0)
    assert "still lags by" in run_seed(1, with_catch_up(SimConfig(safety_ms=500))).failure


def test_a_transfer_on_a_congested_link_ends_with_its_receiver(monkeypatch):
    connect, congested = _Transfer.connect, []

    def connect_behind_a_queue(transfer):
        if transfer._network.bytes_per_s(transfer._link[1]) == catch_up.OVERLOAD_BYTES_PER_S:
            congested.append(transfer._network.transmit_ns(transfer._link, 1 << 30))
        connect(transfer)

    monkeypatch.setattr(_Transfer, "connect", connect_behind_a_queue)
    monkeypatch.setattr(catch_up, "OVERLOAD_SHARE", 1)
    monkeypatch.setattr(catch_up, "DOWN_S", (2,))
    result = run_seed(1, CONFIG)
    assert congested
    assert not result.failure, result.failure
