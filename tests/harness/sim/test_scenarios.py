"""Named situations on the simulated cluster, where random search would only meet them by chance."""

import pytest

from jepsen_like.base import SECOND_NS
from jepsen_like.sim.config import OBSERVER_FAULTS, SimConfig
from jepsen_like.sim.member import Member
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


def test_returning_member_does_not_disrupt_the_leader() -> None:
    run, leader = started()
    term = leader.replica.core.term
    absence(run, followers(run, leader)[0], 30)
    assert run.cluster.leader() is leader
    assert leader.replica.core.term == term
    end(run)


@pytest.mark.parametrize("queue", ["wal_queue", "snapshot_queue"])
def test_a_slow_disk_is_healed_only_after_its_current_job(queue) -> None:
    run, leader = started()
    leader.sync_delay_ns = 10 * SECOND_NS
    getattr(leader, queue).submit(lambda: None, lambda *_: None)
    advance(run, 0.1)
    assert run.cluster.heal(run.cluster.running()) > run.world.now_ns + 9 * SECOND_NS


def test_a_leader_without_a_majority_steps_down() -> None:
    run, leader = started()
    act(run, "partition", **isolation(run, leader))
    advance(run, 2 * QUIET.election_ns / SECOND_NS + 0.5)
    assert leader.replica.core.role is not Role.LEADER
    end(run)


def absence_until_compacted(run: Run, member: Member) -> None:
    """Clients wait for the absent member, so a fixed time may bring too few writes."""
    act(run, "partition", **isolation(run, member))
    log, others = member.replica.core.log, followers(run, member)
    assert run.world.run_until(
        run.world.now_ns + 60 * SECOND_NS,
        lambda: all(one.replica.core.log.compacted > log.last for one in others),
    )
    absence(run, member, 0)


def test_long_partitioned_member_gets_a_snapshot_and_keeps_its_watchers() -> None:
    run, leader = started(QUIET._replace(think_ms=10, snapshot_count=50, watch_share=0.3))
    follower = followers(run, leader)[0]
    watches = [watch for watch in run.history.watches if watch.member == follower.number]
    assert watches
    absence_until_compacted(run, follower)
    assert run.world.faults["snapshot sent"] >= 1
    assert follower.incarnation == 1
    # The liveness phase may kill this member, and so end its watches.
    assert any(watch.ended == "" and watch.events for watch in watches)
    end(run)


def test_ignored_snapshots_do_not_block_later_ones() -> None:
    run, leader = started(QUIET._replace(clients=6, think_ms=10, snapshot_count=50))
    follower = followers(run, leader)[0]
    core = follower.replica.core
    for beyond in (1000, 2000, 3000):  # from a leader of an earlier term: nothing to install
        meta = SnapshotMeta(core.log.last + beyond, core.term, core.membership)
        message = InstallSnapshot(follower.number, leader.number, core.term - 1, meta)
        follower.replica.receive_snapshot(message, Store())
    absence_until_compacted(run, follower)
    assert run.world.faults["snapshot sent"] >= 1
    assert follower.replica.applied_index > leader.replica.applied_index - 50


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


def test_full_disk_rejects_writes_and_recovers() -> None:
    run, leader = started(QUIET._replace(members=1))
    leader.disk.full = True
    advance(run, 1)
    assert leader.replica.disk_full
    leader.disk.full = False
    advance(run, 1)
    assert not leader.replica.disk_full
    end(run)


def test_local_reads_served_as_quorum_reads_are_detected(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(Replica, "read_barrier", lambda replica, done: done(None))
    failures = [Run(seed, QUIET._replace(faults=("slow link",))).execute() for seed in range(1, 4)]
    assert any("comes before it" in result.failure for result in failures)


CONFIG = SimConfig(
    observers=200, feeds_of_member=1, feeds_of_observer=14, digest_every=256, think_ms=2000,
    faults=("kill leader", "pause", "partition", *OBSERVER_FAULTS * 3), fault_every_ms=100,
    safety_ms=6000, snapshot_count=1000, snapshot_keep_entries=50,
)  # fmt: skip


@pytest.mark.slow
@pytest.mark.timeout(600)  # for a busy machine
def test_two_hundred_observers_form_a_tree_and_add_little_load(seed: int) -> None:
    print(f"seed {seed}")
    run = Run(seed, CONFIG)
    run.safety()
    run.executor.stopped = True
    members = [*run.cluster.members.values()]
    run.cluster.heal(members)
    run.world.run_until(run.world.now_ns + 5 * SECOND_NS)
    while sum(found := levels(run)) < CONFIG.observers:  # an endless run is a violation
        run.world.run_until(run.world.now_ns + SECOND_NS)
    print(f"observers at each level: {found}")
    assert found[0] <= 3, "each member feeds one"
    assert len(found) >= 3  # an observer that loses its source may move to a deeper level

    leader = run.cluster.leader()
    assert leader is not None
    before = [*work(run), leader.sent_frames, leader.sent_bytes]
    run.world.run_until(run.world.now_ns + 3 * SECOND_NS)
    after = [*work(run), leader.sent_frames, leader.sent_bytes]
    fed_frames, fed_bytes, sent_frames, sent_bytes = (
        new - old for new, old in zip(after, before, strict=True)
    )
    print(f"frames: {sent_frames} to two followers, {fed_frames} to observers")
    print(f"bytes: {sent_bytes} to two followers, {fed_bytes} to observers")
    assert 0 < fed_frames <= 3 * sent_frames / 2
    assert 0 < fed_bytes <= 3 * sent_bytes / 2

    run.liveness()
    run.verify()


def levels(run: Run) -> list[int]:
    """How many observers there are at each distance from the members."""
    found: list[int] = []
    above = set(run.cluster.members)
    while above:
        above = {
            observer.number
            for observer in run.cluster.observers.values()
            if observer.follows() in above
        }
        found += [len(above)] if above else []
    return found


def work(run: Run) -> tuple[int, int]:
    """Frames and bytes that the members have sent to observers."""
    members = run.cluster.members.values()
    return sum(member.fed_frames for member in members), sum(member.fed_bytes for member in members)
