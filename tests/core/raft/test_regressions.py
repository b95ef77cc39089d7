"""Regression tests for bugs that other implementations of Raft had."""

import pytest

from kvraft.core.raft.core import RaftCore, Role
from kvraft.core.raft.election import start_election
from kvraft.core.raft.entry import (
    ConfChange,
    ConfChangeKind,
    Entry,
    EntryKind,
    HardState,
    Membership,
    SnapshotMeta,
    encode_conf_change,
)
from kvraft.core.raft.errors import ConfChangePending, NoOwnTermCommit
from kvraft.core.raft.message import (
    Append,
    AppendReply,
    Heartbeat,
    HeartbeatReply,
    InstallSnapshot,
    PreVote,
    PreVoteReply,
    ReadReply,
    ReadRequest,
    VoteReply,
)
from kvraft.core.raft.settings import RaftSettings
from kvraft.errors import DataLost
from tests.core.raft.cluster import Cluster
from tests.core.raft.drive import flush, leading, member, sent


def change_entry(term: int, index: int, kind: ConfChangeKind, subject: int) -> Entry:
    return Entry(term, index, EntryKind.CONFIG, encode_conf_change(ConfChange(kind, subject, b"")))


def test_new_leader_rejects_conf_change_before_its_first_commit(leader: RaftCore) -> None:
    leader.step(Heartbeat(1, 2, 8, 1, 0, 9))  # lead again later, with nothing committed yet
    flush(leader)
    for _ in range(20):
        leader.tick()
    flush(leader)
    leader.step(PreVoteReply(1, 3, leader.term + 1, True, 0, 0))
    flush(leader)
    leader.step(VoteReply(1, 3, leader.term, True, 0, 0))
    flush(leader)
    assert leader.role is Role.LEADER
    with pytest.raises(NoOwnTermCommit):
        leader.propose_conf_change(ConfChange(ConfChangeKind.ADD_VOTER, 4, b""))


def test_conf_change_waits_until_the_previous_one_is_applied(leader: RaftCore) -> None:
    change = ConfChange(ConfChangeKind.ADD_VOTER, 4, b"")
    index = leader.propose_conf_change(change)
    persist = leader.ready().persist
    assert persist is not None
    leader.persisted(persist)
    leader.step(AppendReply(1, 2, leader.term, index, True, 0, 0))
    assert leader.commit == index  # committed, but not applied
    with pytest.raises(ConfChangePending):
        leader.propose_conf_change(ConfChange(ConfChangeKind.ADD_VOTER, 5, b""))
    leader.ready()
    leader.apply_conf_change(change)
    leader.applied_to(index)
    leader.propose_conf_change(ConfChange(ConfChangeKind.ADD_VOTER, 5, b""))


def test_member_two_conf_changes_behind_does_not_campaign() -> None:
    """With its outdated voter set, it could win with a quorum that overlaps no current one."""
    core = member(3, state=HardState(1, 0, 1))
    first = change_entry(1, 2, ConfChangeKind.ADD_VOTER, 4)
    second = change_entry(1, 3, ConfChangeKind.ADD_VOTER, 5)
    core.step(Append(3, 1, 1, 1, 1, 1, [first], 0))
    assert core.commit == 1
    core.step(Append(3, 1, 1, 2, 1, 1, [second], 0))
    assert core.commit == 2  # the second change proves the first
    for _ in range(30):
        core.tick()
    assert core.role.name == "FOLLOWER"  # not before the first is applied
    flush(core)
    core.apply_conf_change(ConfChange(ConfChangeKind.ADD_VOTER, 4, b""))
    core.tick()
    core.step(PreVoteReply(3, 2, 2, True, 0, 0))
    assert core.membership.voters == (1, 2, 3, 4)
    assert core.role is Role.PRE_CANDIDATE  # two of four are not enough


def test_restart_infers_commit_from_a_second_conf_change() -> None:
    cluster = Cluster((1, 2, 3))
    disk = cluster.hosts[3].disk
    disk.entries = [
        change_entry(1, 2, ConfChangeKind.ADD_VOTER, 4),
        change_entry(1, 3, ConfChangeKind.ADD_VOTER, 5),
    ]
    cluster.hosts[3].start()
    assert cluster.core(3).commit == 2


def test_removed_member_with_longer_log_does_not_block_election() -> None:
    """The removed member never grants its vote, but reports that its removal is committed."""
    cluster = Cluster((1, 2))
    cluster.elect(1)
    core = cluster.core(1)
    cluster.dropped_kinds |= {"TimeoutNow", "Heartbeat"}
    core.propose_conf_change(ConfChange(ConfChangeKind.REMOVE, 1, b""))
    core.propose([b"a"])
    while core.role is Role.LEADER:
        cluster.work(cluster.hosts[1])
        while cluster.queue:
            message = cluster.queue.popleft()
            # 2 takes the removal only, and is never notified that it is committed
            if isinstance(message, Append) and message.entries:
                message = message._replace(entries=message.entries[:1], commit=0)
                cluster.deliver(message)
            elif isinstance(message, AppendReply):
                cluster.deliver(message)
        cluster.work(cluster.hosts[2])
    assert core.log.last > cluster.core(2).log.last
    while cluster.work(cluster.hosts[1]):
        cluster.queue.clear()  # the leader's final messages are lost too
    assert cluster.core(2).membership == Membership((1, 2), ())
    cluster.heal()
    cluster.tick(45)
    assert cluster.core(2).role is Role.LEADER
    assert cluster.core(2).membership == Membership((2,), ())


def test_old_term_entries_are_not_counted_as_committed() -> None:
    core = member(terms=(1,))
    start_election(core, forced=False)
    flush(core)
    core.step(VoteReply(1, 2, 2, True, 0, 0))
    flush(core)
    core.step(AppendReply(1, 2, 2, 2, True, 0, 0))
    core.step(AppendReply(1, 3, 2, 2, True, 0, 0))
    assert core.commit == 1


def test_deposed_leader_serves_no_read() -> None:
    cluster = Cluster((1, 2, 3), settings=RaftSettings(1, check_quorum=False))
    cluster.elect(1)
    cluster.isolate(1)
    cluster.tick(25, 2, 3)
    cluster.propose(cluster.leader().member_id, b"new")
    cluster.core(1).read_index(1)
    cluster.tick(5, 1)
    assert 1 not in cluster.hosts[1].reads
    cluster.heal()
    cluster.tick(2)
    assert cluster.hosts[1].reads == {1: None}


def test_read_reply_from_before_a_restart_is_ignored(cluster: Cluster) -> None:
    cluster.dropped_kinds.add("ReadReply")
    cluster.core(3).read_index(1)
    [request] = [m for m in sent(cluster.core(3)) if isinstance(m, ReadRequest)]
    old = ReadReply(3, 1, 2, request.ctx, 2)
    cluster.restart(3)
    cluster.tick(1)
    cluster.core(3).read_index(1)
    cluster.settle()
    cluster.core(3).step(old)
    cluster.settle()
    assert 1 not in cluster.hosts[3].reads


def test_single_member_serves_no_read_before_its_first_commit() -> None:
    cluster = Cluster((1,))
    cluster.elect(1)
    cluster.propose(1, b"new")  # committed, but no later write has persisted the commit index
    cluster.restart(1)
    host = cluster.hosts[1]
    host.slow = True
    while host.core.role is not Role.LEADER:
        host.core.tick()
        cluster.settle()
        if host.core.role is Role.CANDIDATE:
            cluster.sync(host)
    host.core.read_index(1)
    cluster.settle()
    assert 1 not in host.reads
    host.slow = False
    cluster.sync(host)
    cluster.tick(1)
    assert host.reads == {1: host.core.log.last}


def test_single_member_commits_only_durable_entries() -> None:
    cluster = Cluster((1,))
    cluster.elect(1)
    cluster.hosts[1].slow = True
    cluster.propose(1, b"a")
    assert cluster.core(1).commit == 2
    cluster.crash(1)
    cluster.restart(1)
    assert cluster.hosts[1].payloads() == []


def test_pre_vote_from_a_lower_term_gets_a_rejection() -> None:
    core = member(state=HardState(5, 0, 1))
    core.step(PreVote(1, 2, 3, 9, 2, 1, 1))
    assert sent(core) == [PreVoteReply(2, 1, 5, False, 1, 1)]


@pytest.mark.parametrize(
    "message",
    [Append(1, 2, 3, 1, 1, 1, [], 0), Heartbeat(1, 2, 3, 1, 0, 9)],
    ids=["append", "heartbeat"],
)
def test_lower_term_append_gets_a_reply_that_deposes_its_sender(
    message: Append | Heartbeat,
) -> None:
    core = member(state=HardState(5, 0, 1))
    core.step(message)
    assert sent(core) == [AppendReply(2, 1, 5, 0, False, 0, 0)]
    leader = leading()
    leader.step(AppendReply(1, 2, 5, 0, False, 0, 0))
    assert (leader.role, leader.term) == (Role.FOLLOWER, 5)


@pytest.mark.parametrize("check_quorum", [False, True])
def test_longer_log_wins_against_a_higher_term(check_quorum: bool) -> None:
    settings = RaftSettings(1, check_quorum=check_quorum)
    cluster = Cluster((1, 2), settings=settings, logs={1: [2, 2, 2], 2: []})
    cluster.hosts[2].disk.hard_state = HardState(9, 2, 1)
    cluster.hosts[2].start()
    cluster.tick(80)
    assert cluster.leader().member_id == 1


def test_commit_beyond_the_log_is_reported_as_data_loss() -> None:
    core = member(terms=(1, 1))
    with pytest.raises(DataLost, match="up to 9, but its log ends at"):
        core.step(Heartbeat(1, 2, 1, 9, 0, 9))
    with pytest.raises(AssertionError, match="beyond the end of the log"):
        member(state=HardState(1, 0, 9))


def test_snapshot_and_hard_state_are_saved_together(cluster: Cluster) -> None:
    """The snapshot and the commit it implies are one write."""
    cluster.isolate(3)
    cluster.propose(1, b"a")
    cluster.snapshot(1)
    cluster.heal()
    cluster.hosts[3].slow = True
    cluster.tick(2)
    cluster.sync(cluster.hosts[3])  # a write from before the snapshot
    cluster.settle()
    persist = cluster.hosts[3].writing
    assert persist is not None
    assert persist.snapshot is not None
    assert persist.hard_state is not None
    assert persist.hard_state.commit == persist.snapshot.index
    cluster.crash(3)
    cluster.hosts[3].slow = False
    cluster.restart(3)
    cluster.tick(2)
    assert cluster.hosts[3].payloads() == [b"a"]


def test_second_snapshot_is_installed_after_the_first() -> None:
    cluster = Cluster((1, 2, 3))
    cluster.elect(1)
    cluster.isolate(3)
    cluster.propose(1, b"a")
    first = cluster.snapshot(1)
    cluster.heal()
    cluster.hosts[3].slow = True
    cluster.tick(2)
    cluster.sync(cluster.hosts[3])  # a write from before the snapshot
    cluster.settle()
    cluster.propose(1, b"b")
    second = cluster.snapshot(1)
    core = cluster.core(3)
    core.step(InstallSnapshot(3, 1, core.term, second))
    assert core.installing == second
    cluster.sync(cluster.hosts[3])
    assert core.applied == first.index
    assert core.installing == second  # nothing is applied in between
    cluster.hosts[3].slow = False
    cluster.settle()
    assert core.installing is None
    assert core.applied == second.index


def test_member_does_not_campaign_while_installing_a_snapshot() -> None:
    core = member(1)
    meta = SnapshotMeta(9, 1, Membership((1, 2, 3), ()))
    core.step(InstallSnapshot(1, 2, 1, meta))
    persist = core.ready().persist
    assert persist is not None
    for _ in range(30):
        core.tick()
    assert core.role.name == "FOLLOWER"
    core.snapshot_restored(meta)
    core.persisted(persist)
    core.tick()
    assert core.role is Role.PRE_CANDIDATE


def test_committed_entries_are_replayed_without_a_leader() -> None:
    """Entries known to be committed are handed out before there is a leader."""
    core = member(terms=(1, 1, 1), state=HardState(1, 0, 3))
    assert [entry.index for entry in core.ready().committed] == [2, 3]


def test_heartbeat_reply_waits_until_its_term_is_durable(core: RaftCore) -> None:
    core.step(Heartbeat(1, 2, 7, 1, 4, 9))
    ready = core.ready()
    assert ready.messages == []
    assert ready.persist is not None
    assert ready.persist.after == [HeartbeatReply(2, 1, 7, 4)]


def test_reply_is_not_attached_to_a_write_in_progress(core: RaftCore) -> None:
    core.step(Append(1, 2, 1, 1, 1, 1, [Entry(1, 2, 0, b"a")], 0))
    flush(core)
    core.step(Append(1, 2, 1, 2, 1, 2, [], 0))
    flush(core)
    core.tick()  # writes the commit index, and nothing else
    persist = core.ready().persist
    assert persist is not None
    core.step(Append(1, 2, 1, 2, 1, 2, [Entry(1, 3, 0, b"b")], 0))
    assert persist.after == []
