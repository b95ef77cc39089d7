"""The exceptions to the guarantee of availability excuse only what the manual names."""

import pytest

from jepsen_like.base import SECOND_NS, Violation
from jepsen_like.sim import availability
from jepsen_like.sim.availability import SLOW_THINK_MS, expect_writes
from jepsen_like.sim.excuses import Excuse
from kvraft.core.replica.staleness import OUT_OF_SPACE, TOO_STALE
from tests.harness.sim.support import QUIET, followers, started


def expect_write_despite_rejection(reason, leader_delay_s):
    run, leader = started(QUIET._replace(clients=0, tick_ms=100, max_behind_s=1), seconds=3)
    follower = followers(run, leader)[0]
    follower.staleness.rejection_reason = lambda: reason
    run.cluster.network.slow[leader.number] = (int(leader_delay_s * SECOND_NS), 0)
    expect_writes(run.cluster, [follower], "in a test")
    return follower


def test_slow_leader_excuses_a_stale_member():
    follower = expect_write_despite_rejection(TOO_STALE, 0.3)
    assert not follower.accepting()
    assert follower.world.excuses == {Excuse.SLOW_LEADER}


@pytest.mark.parametrize(("reason", "leader_delay_s"), [(OUT_OF_SPACE, 0.3), (TOO_STALE, 0.2)])
def test_other_rejections_are_violations(reason, leader_delay_s):
    with pytest.raises(Violation, match="acknowledge no write"):
        expect_write_despite_rejection(reason, leader_delay_s)


def test_long_catch_up_slows_only_the_clients_and_only_meanwhile(monkeypatch):
    config = QUIET._replace(clients=0, disk_bytes_per_s=100_000)
    run, leader = started(config)
    follower, began_ns = followers(run, leader)[0], run.world.now_ns
    monkeypatch.setattr(availability, "_is_catching_up", lambda *_: True)
    follower.accepting = lambda: run.cluster.config == config._replace(think_ms=SLOW_THINK_MS)
    expect_writes(run.cluster, [follower], "in a test")
    assert run.world.now_ns - began_ns > availability.MAX_CATCH_UP_NS // 2
    assert run.cluster.config == config
    assert run.world.excuses == {Excuse.CATCHING_UP, Excuse.CLIENTS_SLOWED}


def test_writes_of_the_checker_do_not_outrun_a_catch_up(monkeypatch):
    run, leader = started(QUIET._replace(clients=0))
    follower, began_ns = followers(run, leader)[0], run.world.now_ns
    monkeypatch.setattr(availability, "_is_catching_up", lambda *_: True)
    writes = []
    follower.accepting = lambda: writes.append(run.world.now_ns) or True
    follower.disk_hung = True
    with pytest.raises(Violation, match="acknowledge no write"):
        expect_writes(run.cluster, [follower], "in a test")
    assert len(writes) <= 1 + (run.world.now_ns - began_ns) / SECOND_NS
