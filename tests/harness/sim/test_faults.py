"""Each fault has its intended effect, and the run still passes."""

from inspect import signature

import pytest

from jepsen_like.base import MILLISECOND_NS, SECOND_NS
from jepsen_like.sim.config import (
    ELECTION,
    FAULTS,
    OBSERVER_FAULTS,
    SUSPEND_FAULTS,
    TRANSFER,
    WIPE_FAULTS,
    SimConfig,
)
from jepsen_like.sim.faults import ACTIONS, DRAWS
from jepsen_like.sim.faults.disks import may_lose_data
from jepsen_like.sim.member import Member
from jepsen_like.sim.nemesis import Action
from jepsen_like.sim.run import Run
from kvraft.core.raft.core import Role
from tests.harness.sim.support import QUIET, act, advance, end, followers, isolation, started

POWER = {"calls": 0, "mode": "nothing", "chance": 1, "ms": 100}


def test_every_fault_can_be_drawn_and_every_heal_has_its_fault() -> None:
    assert {*FAULTS, *OBSERVER_FAULTS, *SUSPEND_FAULTS, *WIPE_FAULTS, TRANSFER, ELECTION} == set(
        DRAWS
    )
    ends = {name.removeprefix("heal ") for name in ACTIONS if name.startswith("heal ")}
    assert ends <= set(ACTIONS)


@pytest.mark.slow
@pytest.mark.parametrize(
    "name", [*FAULTS, *OBSERVER_FAULTS, *SUSPEND_FAULTS, *WIPE_FAULTS, TRANSFER]
)
def test_simulation_passes_with_each_fault_alone(name: str) -> None:
    config = SimConfig(observers=2, faults=(name,), fault_every_ms=300, safety_ms=4000)
    run = Run(7, config)
    result = run.execute()
    assert not result.failure, result.failure
    assert run.actions


def test_actions_on_unknown_members_do_nothing() -> None:
    cut = {"side": [8], "others": [9], "into": True, "out": True}
    details = {
        "members": [8, 9], "member": 9, "ms": 1, "jitter_ms": 0, "calls": 1, "seconds": 1,
        "steps": 1, "ppm": 1, "chance": 1, "mode": "torn", "sender": 8, "foreign": True,
        "terms": 1, "link": [8, 9], "number": 1, "power": True, "full": False,
        "observer": 9, **cut,
    }  # fmt: skip
    run, _ = started()
    for name, handler in ACTIONS.items():
        accepted = {k: v for k, v in details.items() if k in signature(handler).parameters}
        if name == "crash in recovery":
            accepted["calls"] = [1]
        act(run, name, **accepted)
    end(run)


@pytest.mark.parametrize("steps", [1, 2, 3, 5, 8, 13])
def test_a_kill_happens_at_the_given_step(steps: int) -> None:
    run, leader = started()
    act(run, "kill in Ready loop", member=leader.number, steps=steps)
    advance(run, 2)
    assert run.world.faults["process killed in Ready loop"] == 1
    end(run)


@pytest.mark.parametrize("power", [True, False])
def test_member_survives_repeated_crashes_during_recovery(power: bool) -> None:
    run, leader = started()
    incarnation = leader.incarnation
    act(run, "crash in recovery", member=leader.number, calls=[1, 5, 9, 14], power=power, ms=1)
    advance(run, 10)
    what = "power cut" if power else "process killed"
    assert run.world.faults[f"{what} during recovery"] >= 3
    assert leader.incarnation >= incarnation + 5
    assert leader.up
    end(run)


def test_a_kill_at_a_disk_call_loses_nothing_that_was_written() -> None:
    run, leader = started()
    act(run, "kill during I/O", member=leader.number, calls=7, power=False)
    advance(run, 2)
    assert run.world.faults["process killed at a disk call"] == 1
    assert not run.world.faults["power cut"]
    end(run)


@pytest.mark.parametrize("members", [1, 3, 5])
def test_cluster_survives_a_power_cut_at_a_majority(members: int) -> None:
    run, _ = started(QUIET._replace(members=members))
    for number in range(1, members // 2 + 2):
        act(run, "cut power", member=number, **POWER)
    advance(run, 3)
    assert run.world.faults["power cut"] == members // 2 + 1
    end(run)


def test_kills_mostly_happen_during_writes(monkeypatch: pytest.MonkeyPatch) -> None:
    busy: list[bool] = []
    original = Member.kill

    def kill(member: Member) -> None:
        busy.append(member.wal_queue.busy)
        original(member)

    monkeypatch.setattr(Member, "kill", kill)
    config = QUIET._replace(tick_ms=20, election_ticks=5, faults=("kill",), fault_every_ms=1000)
    for seed in range(1, 7):
        Run(seed, config._replace(safety_ms=10_000)).safety()
    assert len(busy) > 24
    assert sum(busy) > 3 * (len(busy) - sum(busy))  # ten times as likely, but a write may end first


def test_a_leader_paused_for_long_comes_back_as_a_follower() -> None:
    run, leader = started(QUIET._replace(think_ms=150))
    act(run, "pause", member=leader.number)
    advance(run, 8)
    assert leader.replica.core.role is Role.LEADER  # it has not noticed
    assert run.cluster.members[leader.number].paused
    act(run, "heal pause", member=leader.number)
    advance(run, 1)
    assert leader.replica.core.role is not Role.LEADER
    end(run)


def test_slow_syncs_cause_no_election() -> None:
    run, leader = started()
    term = leader.replica.core.term
    victim = followers(run, leader)[0]
    for member in (leader, victim):
        act(run, "slow disk", member=member.number, ms=10000)
    advance(run, 8)
    assert leader.replica.core.term == term
    assert leader.replica.core.role is Role.LEADER
    end(run)


def test_wiped_member_is_rejected_and_can_be_replaced() -> None:
    run, leader = started()
    victim, helper = followers(run, leader)
    act(run, "wipe disk", member=victim.number, ms=1)
    advance(run, 1)
    assert run.world.faults["empty data directory rejected"] == 1
    assert victim.lost
    assert not victim.up
    run.operator.starts_added_members = True
    act(run, "remove member", ask=helper.number, member=victim.number)
    advance(run, 1)
    act(run, "add member", ask=helper.number, urls=["http://again:2380"])
    advance(run, 6)
    assert run.world.faults["membership changed: add"] == 1
    end(run)


def test_another_member_may_lose_its_data_only_after_the_refill() -> None:
    run, leader = started(QUIET._replace(clients=1), seconds=3)
    victim, other = followers(run, leader)
    act(run, "partition", **isolation(run, victim))
    act(run, "wipe disk", member=victim.number, ms=1)
    advance(run, 0.5)
    assert victim.up
    assert not may_lose_data(other)
    # Only a new leader refills it, because this one remembers what it had acknowledged.
    leader.kill()
    leader.start()
    run.cluster.network.heal()
    assert run.world.wait(5 * SECOND_NS, lambda: may_lose_data(other))
    assert victim.replica.applied_index == len(run.cluster.agreed.entries)


def test_leader_hands_over_on_request() -> None:
    run, leader = started()
    successor = followers(run, leader)[0]
    act(run, TRANSFER, member=successor.number)
    advance(run, 0.2)
    assert run.cluster.leader() is successor


@pytest.mark.parametrize("fault", ["bit flip while running", "read error"])
def test_member_with_a_damaged_log_runs_until_its_next_start(fault: str) -> None:
    run, leader = started(QUIET._replace(snapshot_count=1000))
    act(run, fault, member=leader.number, chance=1)
    advance(run, 0.5)
    assert run.cluster.leader() is leader
    end(run)
    assert run.world.faults["corruption detected at start"] == 1


@pytest.mark.ci
def test_leader_replaces_a_snapshot_that_it_cannot_read() -> None:
    run, leader = started(QUIET._replace(snapshot_count=1000))
    absent = followers(run, leader)[0]
    absent.kill()
    advance(run, 2)
    act(run, "snapshot", members=[leader.number])
    advance(run, 0.5)
    leader.disk.is_damaged = True
    for path, inode in leader.disk.names.items():
        if path.endswith(".snap"):
            inode.unreadable = 0
    absent.start()
    advance(run, 2)
    assert run.world.faults["snapshot unreadable"]
    assert absent.received_snapshots


def test_member_with_a_rolled_back_disk_exits() -> None:
    run, leader = started()
    victim = followers(run, leader)[0]
    act(run, "copy disk", member=victim.number)
    advance(run, 2)
    act(run, "roll back disk", member=victim.number, ms=1)
    advance(run, 2)
    assert run.world.faults["member exited on a rolled-back disk"] == 1
    assert not victim.up
    end(run)


@pytest.mark.parametrize("into", [True, False])
def test_one_way_cuts_are_survived(into: bool) -> None:
    run, leader = started()
    others = [member.number for member in followers(run, leader)]
    details = {"side": [leader.number], "others": others, "into": into, "out": not into}
    act(run, "one-way partition", **details)
    advance(run, 5)
    new = run.cluster.leader()
    assert new is not None
    assert new is not leader
    act(run, "heal one-way partition", **details)
    assert not run.cluster.network.cut
    end(run)


def test_clients_are_cut_off_while_members_are_not() -> None:
    run, leader = started()
    members = sorted(run.cluster.members)
    act(run, "partition clients", members=members)
    advance(run, 2)
    written = run.workload.written
    advance(run, 5)
    assert run.workload.written == written
    assert run.cluster.leader() is leader
    act(run, "heal partition clients", members=members)
    advance(run, 1)
    assert run.workload.written > written
    end(run)


def test_delay_fault_adds_the_given_latency_until_healed() -> None:
    run, leader = started()
    act(run, "delay", members=[leader.number], ms=5000, jitter_ms=500)
    lags = [run.cluster.network.lag_ns((1, leader.number)) for _ in range(100)]
    assert 4500 * MILLISECOND_NS <= min(lags) < max(lags) <= 5500 * MILLISECOND_NS
    advance(run, 10)
    act(run, "heal delay", members=[leader.number])
    assert run.cluster.network.lag_ns((1, leader.number)) == 0
    end(run)


def test_partitioned_follower_catches_up_after_two_quick_snapshots() -> None:
    run, leader = started(QUIET._replace(snapshot_count=1000, think_ms=20))
    isolated = followers(run, leader)[0]
    cut = isolation(run, isolated)
    act(run, "long partition", **cut)
    advance(run, 3)
    for _ in range(2):
        applied = leader.replica.applied_index
        act(run, "snapshot", members=cut["others"])
        while leader.replica.applied_index < applied + 5:
            advance(run, 0.05)
    act(run, "heal long partition", **cut)
    advance(run, 3)
    assert run.world.faults["snapshot taken"] == 4
    assert isolated.replica.retention.snapshot_index
    end(run)


def test_a_member_unaware_of_its_removal_causes_no_election() -> None:
    run, leader = started(QUIET._replace(check_quorum=False))
    gone = followers(run, leader)[0]
    cut = isolation(run, gone)
    act(run, "long partition", **cut)
    act(run, "remove member", ask=leader.number, member=gone.number)
    advance(run, 5)
    term = leader.replica.core.term
    act(run, "heal long partition", **cut)
    advance(run, 5)
    assert leader.replica.core.term == term
    assert run.world.faults["removed member exited"] == 1
    end(run)


def test_removed_and_foreign_peers_are_rejected() -> None:
    run, leader = started()
    gone, other = followers(run, leader)
    act(run, "remove member", ask=leader.number, member=gone.number)
    advance(run, 3)
    term = leader.replica.core.term
    for member in (leader, other):
        for sender, foreign in ((gone.number, False), (other.number, True)):
            act(
                run,
                "foreign peer",
                member=member.number,
                sender=sender,
                foreign=foreign,
                terms=1000,
            )
    advance(run, 1)
    assert run.world.faults["foreign peer rejected: removed member"] == 2
    assert run.world.faults["foreign peer rejected: request cluster ID mismatch"] == 2
    assert leader.replica.core.term == term
    end(run)


def test_clocks_drift_and_jump_differently() -> None:
    run, _ = started()
    clocks = [member.clock for member in run.cluster.running()]
    before = [clock.monotonic_ns() for clock in clocks]
    for number, ppm in ((1, 5000), (2, -5000)):
        act(run, "clock drift", member=number, ppm=ppm)
        act(run, "clock jump", member=number, seconds=ppm // 2)
    assert [clock.monotonic_ns() for clock in clocks] == before  # no jump
    advance(run, 10)
    passed = [clock.monotonic_ns() - at for clock, at in zip(clocks, before, strict=True)]
    assert passed == [10_050_000_000, 9_950_000_000, 10_000_000_000]
    end(run)


def test_each_member_gets_its_own_raft_settings_from_the_config() -> None:
    run, _ = started(QUIET._replace(mixed_check_quorum=(False, True)))
    found = [member.replica.core.settings.check_quorum for member in run.cluster.running()]
    assert found == [False, True, False]
    end(run)


def test_unhealed_scripted_faults_are_healed_at_the_end() -> None:
    cut = {"side": [1], "others": [2, 3], "into": True, "out": True}
    script = [Action(SECOND_NS, "partition", cut), Action(2 * SECOND_NS, "pause", {"member": 2})]
    run = Run(1, QUIET, script)
    assert not run.execute().failure
    assert run.actions == script


def test_late_initial_member_joins_with_an_empty_log() -> None:
    run, _ = started(QUIET._replace(late_start_ms=2500))
    late = run.cluster.members[3]
    assert run.world.wait(SECOND_NS, lambda: late.up)
    assert late.replica.core.log.last == 0
    end(run)


def test_late_initial_member_bootstraps_if_it_reaches_no_peer() -> None:
    run, _ = started(QUIET._replace(late_start_ms=2500))
    late = run.cluster.members[3]
    act(run, "partition", **isolation(run, late))
    advance(run, 1)
    assert late.replica.core.log.last == 3
    end(run)
