"""The clock phase passes with each fault and event; mutants test its checks."""

import pytest

from jepsen_like.base import SECOND_NS
from jepsen_like.sim.config import CLOCK_EVENTS, CLOCK_FAULTS, SimConfig
from jepsen_like.sim.run import prepared_run, run_seed
from tests.harness.sim.support import act, advance, run_that_reaches, started

CONFIG = SimConfig(safety_ms=500, clients=2, observers=1, check_core=False, encoded=False)


@pytest.mark.ci
@pytest.mark.parametrize("event", CLOCK_EVENTS)
@pytest.mark.parametrize("fault", CLOCK_FAULTS)
def test_ttl_outlasts_wrong_clocks(fault, event):
    result = run_seed(1, CONFIG._replace(clock_fault=fault, clock_event=event))
    assert not result.failure, result.failure
    assert result.faults[f"TTL with {fault} before {event}"] == 1


@pytest.mark.ci
@pytest.mark.parametrize("v3", [False, True])
def test_drawn_run_checks_the_clocks_of_an_observer(v3):
    """Few seeds draw both a clock phase and an observer, so the fixed seeds may miss them."""
    configs = (prepared_run(seed, v3=v3).config for seed in range(1, 500))
    config = next(one for one in configs if one.clock_fault and one.observers)
    run_that_reaches(
        lambda _, result: "`expiration` checked at an observer" in result.faults, config
    )


def test_suspend_stops_only_the_monotonic_clock():
    run, leader = started()
    monotonic_ns, wall_ns = leader.clock.monotonic_ns(), leader.clock.wall_ns()
    act(run, "suspend", member=leader.number)
    advance(run, 1)
    act(run, "heal suspend", member=leader.number)
    assert leader.clock.monotonic_ns() == monotonic_ns
    assert leader.clock.wall_ns() == wall_ns + SECOND_NS
    advance(run, 1)
    assert leader.clock.monotonic_ns() > monotonic_ns


def test_only_an_outage_excuses_a_wrong_clock():
    run, leader = started()
    cluster, began_ns = run.cluster, run.world.now_ns
    advance(run, 1)
    for member in cluster.running():
        act(run, "clock jump", member=member.number, seconds=100)
    act(run, "kill", member=leader.number, ms=100)
    advance(run, 5)
    assert cluster.clocks.excused_ns(began_ns, run.world.now_ns) == 0
    for member in cluster.running():
        act(run, "kill", member=member.number, ms=100)
    advance(run, 5)
    excused_s = cluster.clocks.excused_ns(began_ns, run.world.now_ns) / SECOND_NS
    assert excused_s == pytest.approx(100, abs=0.4), "a start corrects no clock"
