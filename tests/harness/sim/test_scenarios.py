"""Named situations on the simulated cluster, where random search would only meet them by chance."""

from __future__ import annotations

import pytest

from jepsen_like.base import SECOND_NS
from jepsen_like.sim.run import Run
from kvraft.core.raft.core import Role
from kvraft.core.raft.entry import SnapshotMeta
from kvraft.core.raft.message import InstallSnapshot
from kvraft.core.replica.replica import Replica
from kvraft.core.store.store import Store
from tests.harness.sim.support import (
    QUIET,
    absence,
    act,
    advance,
    end,
    followers,
    isolation,
    started,
)


def test_a_returning_member_leaves_the_leader_alone() -> None:
    run, leader = started()
    term = leader.replica.core.term
    absence(run, followers(run, leader)[0], 30)
    assert run.cluster.leader() is leader
    assert leader.replica.core.term == term
    end(run)


def test_without_pre_vote_and_stickiness_it_does_not() -> None:
    run, leader = started(QUIET._replace(pre_vote=False, check_quorum=False))
    term = leader.replica.core.term
    absence(run, followers(run, leader)[0], 30)
    new = run.cluster.leader()
    assert new is not None
    assert new.replica.core.term > term
    end(run)


def test_a_leader_without_a_majority_steps_down() -> None:
    run, leader = started()
    act(run, "partition", **isolation(run, leader))
    advance(run, 2 * QUIET.election_ns / SECOND_NS + 0.5)
    assert leader.replica.core.role is not Role.LEADER
    end(run)


def test_a_long_absent_member_gets_a_snapshot_and_its_watchers_go_on() -> None:
    run, leader = started(QUIET._replace(think_ms=10, snapshot_count=50, watch_share=0.3))
    away = followers(run, leader)[0]
    watches = [watch for watch in run.history.watches if watch.member == away.number]
    assert watches
    absence(run, away, 5)
    assert run.world.faults["snapshot sent"] >= 1
    assert away.incarnation == 1
    end(run)
    assert any(watch.ended == "" and watch.events for watch in watches)


def test_snapshots_that_consensus_ignored_do_not_keep_out_later_ones() -> None:
    run, leader = started(QUIET._replace(clients=6, think_ms=10, snapshot_count=50))
    away = followers(run, leader)[0]
    core = away.replica.core
    for beyond in (1000, 2000, 3000):  # from a leader of a term gone by: nothing to install
        meta = SnapshotMeta(core.log.last + beyond, core.term, core.membership)
        message = InstallSnapshot(away.number, leader.number, core.term - 1, meta)
        away.replica.receive_snapshot(message, Store())
    absence(run, away, 5)
    assert run.world.faults["snapshot sent"] >= 1
    assert away.replica.applied_index > leader.replica.applied_index - 50


@pytest.mark.parametrize("members", [1, 3, pytest.param(5, marks=pytest.mark.slow)])
def test_no_acknowledged_write_is_lost_by_a_power_cut_everywhere(members: int) -> None:
    run, _ = started(QUIET._replace(members=members, think_ms=10))
    for _ in range(5):
        for member in run.cluster.running():
            member.cut_power(2, "some", member.number)
            run.cluster.restart_later(member)
        advance(run, 2)
    assert run.world.faults["power cut"] >= 4 * members
    end(run)


def test_a_full_disk_refuses_writes_and_recovers() -> None:
    run, leader = started(QUIET._replace(members=1))
    leader.disk.full = True
    advance(run, 1)
    assert leader.replica.disk_full
    leader.disk.full = False
    advance(run, 1)
    assert not leader.replica.disk_full
    end(run)


def test_local_reads_in_the_place_of_quorum_reads_are_noticed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(Replica, "read_barrier", lambda replica, done: done(None))
    failures = [Run(seed, QUIET._replace(faults=("slow link",))).execute() for seed in range(1, 4)]
    assert any("comes before it" in result.failure for result in failures)
