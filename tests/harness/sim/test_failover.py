"""Fast failover in virtual time, after real and spurious connection refusals."""

import pytest

from jepsen_like.base import MILLISECOND_NS
from kvraft.core.store.event import Event
from kvraft.core.store.request import Op, Request
from tests.harness.sim.support import QUIET, act, advance, end, followers, started

CONFIG = QUIET._replace(tick_ms=100, refusals=True)


@pytest.mark.parametrize("members", [3, 5])
def test_pending_requests_complete_within_50_ms_of_a_leader_kill(members: int) -> None:
    run, leader = started(CONFIG._replace(members=members), seconds=3)
    run.workload.stopped = True
    advance(run, 1)
    reads: list[object] = []
    writes: list[object] = []
    for member in followers(run, leader):
        member.replica.read_barrier(reads.append)
        member.replica.propose(Request(Op.SET, b"/failover", b"x"), writes.append)
        member.enter(member.work)
    act(run, "kill", member=leader.number, ms=2000)
    run.world.run_until(run.world.now_ns + 50 * MILLISECOND_NS)
    assert reads == [None] * (members - 1)
    assert [type(outcome) for outcome in writes] == [Event] * (members - 1)


def test_power_cut_does_not_trigger_fast_failover() -> None:
    run, leader = started(CONFIG, seconds=3)
    act(run, "cut power", member=leader.number, calls=0, mode="nothing", chance=1, ms=2000)
    advance(run, 0.5)
    assert run.cluster.leader() is None
    end(run)


@pytest.mark.parametrize("members", [3, 5])
def test_false_alarm_at_a_minority_causes_no_election(members: int) -> None:
    run, leader = started(CONFIG._replace(members=members), seconds=3)
    term = leader.replica.core.term
    minority = followers(run, leader)[: members // 2]
    for _ in range(50):
        act(run, "spurious connection refusal", members=[member.number for member in minority])
        advance(run, 0.03)
        assert {member.replica.core.term for member in run.cluster.running()} == {term}
        assert {member.replica.core.leader for member in minority} == {leader.number}
    assert run.world.faults["running leader suspected"] > 10
    end(run)
