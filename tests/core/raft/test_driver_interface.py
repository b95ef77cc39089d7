"""What a driver can rely on when it calls the methods of one core."""

import random

import pytest

from kvraft.core.raft import limits
from kvraft.core.raft.core import RaftCore, Role
from kvraft.core.raft.entry import (
    NO_STATE,
    ConfChange,
    ConfChangeKind,
    Entry,
    EntryKind,
    HardState,
    Membership,
    SnapshotMeta,
)
from kvraft.core.raft.errors import NotCaughtUp, NotLeader, Refused, UncommittedFull
from kvraft.core.raft.message import (
    Append,
    AppendReply,
    Heartbeat,
    HeartbeatReply,
    InstallSnapshot,
    ReadRequest,
    TimeoutNow,
    Vote,
)
from kvraft.core.raft.ready import Persist, Ready
from kvraft.core.raft.settings import RaftSettings
from tests.core.raft.drive import (
    THREE,
    acknowledge,
    append,
    compact,
    elected,
    flush,
    heartbeat_reply,
    leading,
    member,
    sent,
    sent_to,
    sized,
    tick,
)

WITH_LEARNER = Membership((1, 2, 3), (4,))
ADD_5 = ConfChange(ConfChangeKind.ADD_LEARNER, 5, b"")
PROMOTE_4 = ConfChange(ConfChangeKind.PROMOTE, 4, b"")


def remove(subject):
    return ConfChange(ConfChangeKind.REMOVE, subject, b"")


def started(snapshot, entries=(), state=NO_STATE, applied=0):
    return RaftCore(
        RaftSettings(1),
        random.Random(1),
        hard_state=state,
        snapshot=snapshot,
        entries=list(entries),
        applied=applied,
    )


# --- the start ---------------------------------------------------------------------------


def test_invalid_settings_are_rejected():
    with pytest.raises(ValueError, match="election_ticks"):
        member(settings=RaftSettings(1, election_ticks=1))


def test_first_ready_only_reports_the_role():
    core = member()
    assert flush(core) == [Ready([], None, [], [], [], leader_changed=True)]
    assert (core.term_start_index, core.disk_transfers) == (0, 0)


def test_each_change_of_role_term_or_leader_is_reported_once():
    core = member()
    flush(core)
    changes = []
    for event in [core.campaign] * 2 + [lambda: core.step(append(1))] * 2:
        event()
        changes += [ready.leader_changed for ready in flush(core)]
    assert changes == [True, False, True, False]


def test_snapshot_counts_as_committed():
    assert member(state=HardState(1, 0, 0)).commit == 1


@pytest.mark.parametrize(("applied", "role"), [(2, Role.FOLLOWER), (3, Role.PRE_CANDIDATE)])
def test_restarted_member_campaigns_only_if_its_committed_changes_are_applied(applied, role):
    changes = [Entry(1, index, EntryKind.CONFIG, b"") for index in (2, 3)]
    core = started(SnapshotMeta(1, 1, THREE), changes, HardState(1, 0, 3), applied)
    core.campaign()
    assert core.role is role


def test_restart_with_two_unapplied_changes_keeps_the_commit_index():
    changes = [Entry(1, index, EntryKind.CONFIG, b"") for index in (1, 2)]
    assert started(None, changes, HardState(1, 0, 2)).commit == 2


def test_log_is_extended_offline_and_replaced_by_a_snapshot():
    core, entries = started(None, state=HardState(1, 0, 0)), [Entry(1, 1, 0, b"a")]
    core.append_committed(entries)
    assert [ready.committed for ready in flush(core)] == [entries]
    meta = SnapshotMeta(1, 1, THREE)
    core.restart_log(meta)
    assert core.log.first == 2
    core.snapshot_taken(meta)
    core.snapshot_taken(meta._replace(index=0))  # an older one does not replace it
    core.compact(1)


# --- writing -----------------------------------------------------------------------------


def test_reply_needs_no_write_if_everything_is_durable():
    core = member()
    core.step(append(1))
    ready = core.ready()
    assert (ready.messages, ready.persist) == ([AppendReply(2, 1, 1, 1, True, 0, 0)], None)


def test_replies_wait_for_a_vote_in_a_durable_term():
    core = member()
    core.step(Vote(1, 2, 1, 1, 1, False, 1, 1))
    core.step(Heartbeat(1, 2, 1, 1, 0, 0))
    ready = core.ready()
    assert (ready.messages, len(ready.persist.after), ready.persist.sync) == ([], 2, True)


def test_repeated_snapshot_is_not_acknowledged_while_it_is_being_written():
    core, message = member(), InstallSnapshot(1, 2, 1, SnapshotMeta(5, 1, THREE))
    core.step(message)
    persist = core.ready().persist
    assert (persist.snapshot, persist.sync) == (message.meta, True)
    core.step(message)
    assert sent(core) == []
    core.persisted(persist)
    reply = AppendReply(2, 1, 1, 5, True, 0, 0)
    assert [ready.persist for ready in flush(core)] == [Persist(None, [], None, [reply], False)]


def test_reply_does_not_overtake_one_that_is_held():
    core = member()
    core.step(append(1, b"a"))
    persist = core.ready().persist
    core.step(append(2))
    core.persisted(persist)
    core.step(append(1))
    assert [reply.index for reply in sent(core)] == [2, 1]


def test_term_that_arrives_during_a_write_is_written_next():
    core = member()
    core.step(append(1, b"a"))
    persist = core.ready().persist
    core.step(AppendReply(1, 2, 7, 0, False, 0, 0))
    flush(core)
    core.persisted(persist)
    assert [ready.persist.hard_state for ready in flush(core)] == [HardState(7, 0, 1)]


def test_earlier_write_does_not_make_a_candidates_own_vote_durable():
    core = member(membership=Membership((1, 2), ()))
    core.apply_conf_change(remove(2))
    persist = core.ready().persist
    core.campaign()
    core.persisted(persist)
    assert core.role is Role.CANDIDATE


def test_commit_index_is_written_at_the_next_tick_without_a_sync():
    core = member(terms=(1,))
    core.step(Heartbeat(1, 2, 1, 2, 0, 0))
    assert [ready.persist for ready in flush(core)] == [None]
    core.tick()
    persist = core.ready().persist if core.has_ready() else None
    assert (persist.hard_state, persist.sync) == (HardState(1, 0, 2), False)
    assert not core.is_behind_in_writing()


@pytest.mark.parametrize(("change", "syncs"), [(remove(3), [True]), (ADD_5, [])])
def test_only_a_removal_syncs_the_commit_index(change, syncs):
    core = member()
    flush(core)
    core.apply_conf_change(change)
    writes = [ready.persist for ready in flush(core)]
    assert [(write.hard_state, write.sync) for write in writes] == [((1, 0, 1), s) for s in syncs]


@pytest.mark.parametrize(("excess", "replies"), [(0, limits.MAX_HELD_MESSAGES), (1, 1)])
def test_hung_disk_holds_a_limited_number_of_replies(excess, replies):
    core = member()
    for _ in range(limits.MAX_HELD_MESSAGES + excess):
        core.step(append(1, b"a"))
    core.tick()
    assert len(sent(core)) == replies


@pytest.mark.parametrize(
    ("message", "is_behind"),
    [
        (append(1, b"a", commit=2), False),
        (append(1, b"a", commit=3), True),
        (append(1, term=2), True),
        (Vote(1, 2, 2, 1, 1, False, 1, 1), False),
    ],
)
def test_follower_is_behind_in_writing_if_a_majority_has_stored_more(message, is_behind):
    core = member()
    core.step(message)
    assert not core.is_behind_in_writing()
    core.ready()
    assert core.is_behind_in_writing() is is_behind


@pytest.mark.parametrize("waits_for", ["a majority", "the disk"])
def test_entries_that_are_not_committed_or_not_written_are_limited(waits_for):
    core = leading(settings=RaftSettings(1, max_uncommitted_bytes=1000))
    core.propose([sized(900)])
    if waits_for == "a majority":
        flush(core)
    else:
        acknowledge(core, 2)
        acknowledge(core, 3)
    with pytest.raises(UncommittedFull):
        core.propose([bytes(101)])
    core.propose([bytes(100)])


# --- applying ----------------------------------------------------------------------------


def test_unapplied_entries_are_delivered_again_on_request():
    core = member(terms=(1, 1), state=HardState(1, 0, 3))
    entries = core.ready().committed
    core.applied_to(2)
    core.applied_to(1)  # outdated
    core.redeliver()
    assert core.ready().committed == entries[1:]


@pytest.mark.parametrize(
    ("size", "count"), [(100, limits.MAX_APPLY_ENTRIES), (limits.MAX_APPLY_BYTES // 2, 2)]
)
def test_committed_entries_are_delivered_in_limited_batches(size, count):
    core = member()
    core.step(append(1, *[sized(size)] * (count + 1), commit=count + 2))
    assert [len(ready.committed) for ready in flush(core)] == [0, count, 1]


@pytest.mark.parametrize("is_deposed", [False, True])
def test_follower_acknowledges_no_faster_than_it_applies(is_deposed):
    core = member()
    core.step(append(1, *[sized(limits.MAX_UNAPPLIED_BYTES // 2)] * 4, commit=5))
    if is_deposed:
        core.step(AppendReply(1, 3, 2, 0, False, 0, 0))
    core.persisted(core.ready().persist)
    replies = [len(ready.messages) for ready in flush(core)]
    assert replies == [0, 0, 0 if is_deposed else 1, 0]


# --- membership --------------------------------------------------------------------------


@pytest.mark.parametrize(
    "payloads", [[b""] * limits.PROMOTE_LAG_ENTRIES, [sized(limits.PROMOTE_LAG_BYTES)]]
)
def test_learner_is_promoted_only_if_it_lags_little(payloads):
    close, far = leading(membership=WITH_LEARNER), leading(membership=WITH_LEARNER)
    for core in (close, far):
        acknowledge(core, 4)
        core.propose(payloads)
    close.propose_conf_change(PROMOTE_4)
    far.propose([b""])
    with pytest.raises(NotCaughtUp, match="behind"):
        far.propose_conf_change(PROMOTE_4)


def test_learner_is_promoted_only_if_it_is_active_and_its_next_entry_is_in_memory():
    core = leading(membership=WITH_LEARNER)
    acknowledge(core, 4)
    core.propose([b"a"])
    acknowledge(core, 2)
    flush(core)
    core.evict(3)
    with pytest.raises(NotCaughtUp, match="needs a snapshot"):
        core.propose_conf_change(PROMOTE_4)
    acknowledge(core, 4)
    tick(core, 10, 2)
    with pytest.raises(NotCaughtUp, match="unreachable"):
        core.propose_conf_change(PROMOTE_4)
    heartbeat_reply(core, 4)
    core.propose_conf_change(PROMOTE_4)


def test_learner_without_any_entry_is_not_promoted():
    core = started(SnapshotMeta(0, 0, Membership((1,), (4,))))
    core.campaign()
    flush(core)
    heartbeat_reply(core, 4)
    with pytest.raises(NotCaughtUp):
        core.propose_conf_change(PROMOTE_4)


def test_member_is_active_for_an_election_timeout_after_its_reply():
    core = leading()
    assert [core.is_active(each) for each in (1, 2, 3, 9)] == [True, True, False, False]
    tick(core, 1, 2)
    tick(core, 9, 3)
    assert (core.is_active(2), core.silent_ticks(2)) == (True, 9)
    tick(core, 1, 3)
    assert (core.is_active(2), core.is_active(3)) == (False, True)


def test_new_member_is_probed_at_once_and_the_others_are_unaffected():
    core = leading(membership=WITH_LEARNER)
    acknowledge(core, 4)
    flush(core)
    core.apply_conf_change(ADD_5)
    assert [probe.prev_index for probe in sent_to(core, 5, Append)] == [core.log.last]
    assert [core.is_active(each) for each in (2, 4)] == [True, True]


def test_removal_completes_what_waited_for_the_removed_voter():
    core = leading(membership=Membership((1, 2), ()))
    index = core.propose([b"a"])
    core.read_index(7)
    flush(core)
    core.apply_conf_change(remove(2))
    assert (core.commit, core.ready().reads) == (index, [(7, index - 1)])


def test_removed_leader_sends_its_commit_index():
    core = leading()
    core.propose([b"a"])
    flush(core)
    acknowledge(core, 2)
    core.apply_conf_change(remove(1))
    assert [message.commit for message in sent_to(core, 2, Append)] == [3]


@pytest.mark.parametrize(("removed", "role"), [(1, Role.FOLLOWER), (3, Role.PRE_CANDIDATE)])
def test_only_its_own_removal_ends_a_candidacy(removed, role):
    core = member()
    core.campaign()
    core.apply_conf_change(remove(removed))
    assert core.role is role


def test_removed_follower_keeps_its_leader():
    core = member()
    core.step(append(1))
    core.apply_conf_change(remove(1))
    assert core.leader == 2


def test_follower_names_its_leader_when_it_rejects_a_proposal():
    core = member()
    with pytest.raises(NotLeader, match="no leader"):
        core.propose([b"a"])
    core.step(append(1))
    with pytest.raises(NotLeader, match="the leader is 2") as rejection:
        core.propose([b"a"])
    assert rejection.value.leader == 2


def test_transfer_outlasts_a_membership_change():
    core = leading()
    core.transfer_leadership(3)
    core.apply_conf_change(ADD_5)
    acknowledge(core, 3)
    assert len(sent_to(core, 3, TimeoutNow)) == 1


@pytest.mark.parametrize(
    ("to", "reason"), [(1, "to itself"), (4, "not a voter"), (0, "no other voter")]
)
def test_transfer_needs_another_voter(to, reason):
    core = elected(membership=Membership((1,), (4,)))
    with pytest.raises(Refused, match=reason):
        core.transfer_leadership(to)


# --- members that lag --------------------------------------------------------------------


def test_unreachable_member_is_probed_after_its_last_acknowledged_entry():
    core = elected(terms=(1, 1))
    acknowledge(core, 2, 2)
    flush(core)
    core.report_unreachable(9)
    core.report_unreachable(2)
    heartbeat_reply(core, 2)
    assert [probe.prev_index for probe in sent_to(core, 2, Append)] == [2]


def test_snapshot_is_sent_once_and_its_receiver_does_not_count_as_silent():
    core = leading()
    meta = compact(core)
    heartbeat_reply(core, 3)
    core.report_unreachable(3)
    tick(core, 1, 3)
    core.tick()
    assert [message.meta for message in sent_to(core, 3, InstallSnapshot)] == [meta]
    assert (core.silent_ticks(3), list(core.member_backlogs())) == (0, [3])
    core.drop_backlog(3)
    assert core.member_backlogs() == {}


@pytest.mark.parametrize("unfinished_index", [None, 1, 2])
def test_stale_snapshot_is_not_sent_until_the_attempt_to_replace_it_ends(unfinished_index):
    core = leading()
    meta = compact(core)
    core.set_snapshot_stale(True)
    unfinished = unfinished_index and SnapshotMeta(unfinished_index, 2, WITH_LEARNER)
    core.set_snapshot_unfinished(unfinished)
    heartbeat_reply(core, 3)
    is_usable = unfinished_index == meta.index
    assert core.snapshot_requested is not is_usable
    core.snapshot_attempt_ended()
    tick(core, 1, 3)
    (message,) = sent_to(core, 3, InstallSnapshot)
    assert (message.meta, core.snapshot_requested) == (unfinished if is_usable else meta, False)


@pytest.mark.parametrize("is_newest", [False, True])
def test_unreadable_snapshot_is_not_sent_again(is_newest):
    core = leading()
    meta = compact(core)
    core.report_snapshot_unreadable(meta if is_newest else SnapshotMeta(1, 1, THREE))
    heartbeat_reply(core, 3)
    assert core.snapshot_requested is is_newest
    assert len(sent_to(core, 3, InstallSnapshot)) == (0 if is_newest else 1)


def waiting_for_an_evicted_entry():
    """A leader, and the backlog of member 3, which needs entry 2."""
    core = leading()
    core.evict(2)
    heartbeat_reply(core, 3)
    assert sent_to(core, 3, Append) == []
    return core, core.member_backlogs()[3]


def test_entries_are_sent_once_they_are_read_back():
    (core, backlog), entries = waiting_for_an_evicted_entry(), [Entry(2, 2, 0, b"")]
    assert core.fill_backlog(backlog, entries)
    assert [message.entries for message in sent_to(core, 3, Append)] == [entries]


def test_failed_read_is_an_error_unless_its_entries_are_compacted():
    core, backlog = waiting_for_an_evicted_entry()
    assert not core.fill_backlog(backlog, None)
    compact(core)
    assert core.fill_backlog(backlog, None)


# --- reads and the context ---------------------------------------------------------------


def test_forwarded_read_is_repeated_once_per_heartbeat_interval():
    core = member(settings=RaftSettings(1, heartbeat_ticks=2))
    core.step(append(1))
    core.read_index(7)
    counts = []
    for _ in range(3):
        counts.append(len(sent_to(core, 2, ReadRequest)))
        core.tick()
    assert counts == [1, 0, 1]


def test_read_round_waits_for_the_previous_one():
    core = leading()
    for ctx in (7, 8):
        core.read_index(ctx)
        heartbeats = [each for each in core.ready().messages if type(each) is Heartbeat]
    assert heartbeats == []


def test_heartbeat_reply_carries_the_context():
    core = member()
    core.set_context(77)
    core.step(Heartbeat(1, 2, 1, 1, 0, 0))
    assert sent(core) == [HeartbeatReply(2, 1, 1, 0, 77)]
