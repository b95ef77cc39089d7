"""What one leader sends to a member, and how one follower replies, message by message."""

import pytest

from kvraft.core.raft import limits
from kvraft.core.raft.core import Role
from kvraft.core.raft.entry import ConfChange, ConfChangeKind, SnapshotMeta
from kvraft.core.raft.errors import TransferInProgress
from kvraft.core.raft.message import (
    Append,
    AppendReply,
    Heartbeat,
    HeartbeatReply,
    InstallSnapshot,
    ReadRequest,
    SnapshotReport,
    TimeoutNow,
)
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


def replicated(core, to=3):
    """Each append to a member as (previous index, number of entries); a snapshot as its index."""
    return [
        (each.prev_index, len(each.entries)) if type(each) is Append else each.meta.index
        for each in sent(core)
        if each.to == to and type(each) in (Append, InstallSnapshot)
    ]


def commit(core, *payloads):
    """Commit entries with member 2, and return what is sent to member 3."""
    core.propose(payloads)
    messages = replicated(core)
    acknowledge(core, 2)
    return messages + replicated(core)


def pipelining(**settings):
    """A leader whose followers both have its log, which ends at index 2."""
    core = leading(settings=RaftSettings(1, **settings))
    acknowledge(core, 3)
    flush(core)
    return core


def reject(core, index, hint):
    core.step(AppendReply(1, 3, core.term, index, False, hint, core.term))


# --- appends -----------------------------------------------------------------------------


def test_commit_index_is_sent_once_to_each_member():
    core = leading()
    assert core.member_backlogs() == {}
    acknowledge(core, 3)
    assert sent(core) == [Append(3, 1, 2, 2, 2, 2, [], 0)]
    core.propose([b"a", b"b"])
    flush(core)
    acknowledge(core, 2, 3)
    acknowledge(core, 2, 4)
    assert [message.commit for message in sent_to(core, 2, Append)] == [4]


def test_acknowledgement_opens_the_window():
    core = pipelining(max_append_bytes=1, max_inflight_appends=1)
    assert commit(core, b"a", b"b") == [(2, 1)]
    acknowledge(core, 3, 3)
    assert replicated(core) == [(3, 1)]


def test_acknowledgement_counts_as_contact():
    core = leading()
    tick(core, 9)
    acknowledge(core, 2)
    tick(core, 9)
    assert core.role is Role.LEADER


@pytest.mark.parametrize(
    "message",
    [
        AppendReply(1, 3, 2, 9, True, 0, 0),  # beyond the log
        AppendReply(1, 3, 2, 2, False, 1, 1),  # older than an acknowledgement
        HeartbeatReply(1, 3, 2, 0),  # of a member that lacks nothing
        HeartbeatReply(1, 9, 2, 0),
        SnapshotReport(1, 3, 2, False),  # without a transfer
        SnapshotReport(1, 9, 2, False),
    ],
)
def test_leader_ignores_a_message_without_news(message):
    core = pipelining()
    core.step(message)
    assert sent(core) == []
    assert commit(core, b"a") == [(2, 1), (3, 0)]


@pytest.mark.parametrize(("hint", "probe"), [(3, (3, 2)), (9, (3, 2)), (2, (2, 3))])
def test_rejection_causes_one_probe_after_the_hint_and_before_the_rejected_entry(hint, probe):
    core = pipelining()
    commit(core, b"a", b"b", b"c")
    reject(core, 4, hint)
    reject(core, 5, hint)  # of a later append
    assert replicated(core) == [probe]


def test_repeated_probe_carries_only_its_first_entry():
    core = pipelining()
    commit(core, b"a", b"b", b"c")
    reject(core, 4, 2)
    assert replicated(core) == [(2, 3)]
    heartbeat_reply(core, 3)
    assert replicated(core) == [(2, 1)]


def test_heartbeat_replies_cause_one_retry_per_tick():
    core = pipelining()
    core.propose([b"a"])
    heartbeat_reply(core, 3)
    heartbeat_reply(core, 3)
    assert replicated(core) == [(2, 1)]
    tick(core, 1, 3, 3)
    assert replicated(core) == [(3, 0)]


@pytest.mark.parametrize(("size", "retry"), [(100, (4, 1)), (500, (4, 0))])
def test_retry_adds_entries_to_a_full_window_only_if_it_is_small(size, retry):
    core = pipelining(max_append_bytes=1, max_inflight_appends=2, max_inflight_bytes=1000)
    assert commit(core, *[sized(size)] * 3) == [(2, 1), (3, 1)]
    heartbeat_reply(core, 3)
    (message,) = sent_to(core, 3, Append)
    assert (message.prev_index, len(message.entries), message.prev_term) == (*retry, 2)


def test_full_window_before_compacted_entries_ends_in_a_snapshot():
    core = pipelining(max_append_bytes=1, max_inflight_bytes=1000)
    assert commit(core, b"a", sized(1000), b"c") == [(2, 1), (3, 1)]
    compact(core)
    heartbeat_reply(core, 3)
    assert replicated(core) == [(0, 0)]
    acknowledge(core, 3, 3)
    assert replicated(core) == [5]


# --- snapshots ---------------------------------------------------------------------------


@pytest.mark.parametrize(("silent_ticks", "snapshots"), [(9, [3]), (10, [])])
def test_unresponsive_member_gets_no_snapshot(silent_ticks, snapshots):
    core = pipelining()
    commit(core, b"a")
    compact(core)
    tick(core, silent_ticks, 2)
    core.report_unreachable(3)
    assert commit(core, b"b") == snapshots
    assert len(core.member_backlogs()) == len(snapshots)


def sending_a_snapshot(**settings):
    """A leader with entries 4 to 7, which has sent its snapshot at index 4 to member 3."""
    core = leading(settings=RaftSettings(1, **settings))
    commit(core, *[b"a"] * 5)
    core.snapshot_taken(SnapshotMeta(4, 2, THREE))
    core.compact(3)
    heartbeat_reply(core, 3)
    tick(core, 1, 3)
    assert replicated(core) == [4]
    return core


@pytest.mark.parametrize(
    ("index", "compacts", "messages"),
    [(2, False, []), (3, False, [(3, 4)]), (3, True, []), (4, True, [7])],
)
def test_acknowledgement_ends_a_transfer_if_it_reaches_log_or_snapshot(index, compacts, messages):
    core = sending_a_snapshot()
    if compacts:
        compact(core)
    acknowledge(core, 3, index)
    assert replicated(core) == messages


@pytest.mark.parametrize(("ok", "retry"), [(True, (4, 4)), (False, 4)])
def test_reported_transfer_is_followed_up_at_the_next_heartbeat_reply(ok, retry):
    core = sending_a_snapshot()
    reject(core, 2, 1)  # outdated
    core.step(SnapshotReport(1, 3, 2, ok))
    assert (commit(core, b"b"), 3 in core.member_backlogs()) == ([], ok)
    tick(core, 1, 3)
    assert replicated(core) == [retry]


def test_retry_uses_the_open_window_of_a_member_that_catches_up():
    core = sending_a_snapshot()
    acknowledge(core, 3, 4)
    flush(core)
    core.propose([b"b"])
    tick(core, 1, 3)
    assert replicated(core) == [(7, 1)]


def test_backlog_follows_its_member_up_to_the_commit_index():
    core = sending_a_snapshot(max_append_bytes=1, max_inflight_appends=1)
    acknowledge(core, 3, 5)
    assert (replicated(core), core.member_backlogs()[3].position) == ([(5, 1)], 5)
    tick(core, 1, 3)
    assert replicated(core) == [(6, 0)]  # a retry adds nothing to its full window
    acknowledge(core, 3, 7)
    assert core.member_backlogs() == {}


# --- heartbeats and reads ----------------------------------------------------------------


def test_heartbeats_keep_their_interval():
    core = pipelining(heartbeat_ticks=2)
    tick(core, 5)
    assert len(sent_to(core, 2, Heartbeat)) == 2


def test_heartbeat_starts_the_next_read_round_if_the_previous_one_is_late():
    core = leading()
    for ctx in (7, 8):
        core.read_index(ctx)
        flush(core)
    core.tick()
    core.step(HeartbeatReply(1, 2, 2, 2))
    assert core.ready().reads == [(7, 2), (8, 2)]


def test_appends_carry_a_read_round_until_it_is_confirmed():
    core = leading()
    core.read_index(7)
    flush(core)
    for expected in (1, 0):
        core.propose([b"a"])
        assert [message.read_round for message in sent_to(core, 2, Append)] == [expected]
        acknowledge(core, 2)
        core.step(HeartbeatReply(1, 2, 2, 1))
        core.step(HeartbeatReply(1, 2, 2, 0))  # delayed


def test_follower_ignores_a_read_request():
    core = member()
    core.step(ReadRequest(1, 2, 1, 7))
    assert sent(core) == []


# --- leadership transfer -----------------------------------------------------------------


def test_lost_request_to_campaign_is_repeated():
    core = leading()
    core.transfer_leadership(2)
    core.tick()
    assert len(sent_to(core, 2, TimeoutNow)) == 2


@pytest.mark.parametrize(("silent_ticks", "requests"), [(9, 1), (10, 0)])
def test_unresponsive_member_is_not_chosen_as_successor(silent_ticks, requests):
    core = leading()
    tick(core, silent_ticks, 3)
    core.transfer_leadership()
    assert len(sent_to(core, 2, TimeoutNow)) == requests


def hung_leader(*added):
    """Its disk hangs, while members 2 and 3 write in two ticks. Runs until it begins to resign."""
    core = elected()
    for each in added:
        core.apply_conf_change(ConfChange(ConfChangeKind.ADD_VOTER, each, b""))
    core.propose([b"a"])
    for count in range(100):
        tick(core, 1, 2, 3, *added)
        for each in (2, 3) if count == 1 else ():
            acknowledge(core, each)
        if core.disk_transfers:
            break
    return core


def test_hung_leader_stays_unless_a_majority_is_ahead_of_it():
    assert hung_leader(4).disk_transfers == 0


@pytest.mark.parametrize(
    ("has_full_window", "evicted", "transfers"), [(False, 3, 1), (False, 1, 0), (True, 3, 0)]
)
def test_member_that_waits_for_the_hung_disk_counts_as_ahead(has_full_window, evicted, transfers):
    core = leading(settings=RaftSettings(1, max_inflight_bytes=1))
    if has_full_window:
        acknowledge(core, 3, 1)
    for _ in range(2):
        flush(core)
        core.propose([b"a"])
        acknowledge(core, 2)
    core.evict(evicted)
    tick(core, 30, 2, 3)
    assert core.disk_transfers == transfers


def test_resigning_leader_accepts_no_writes_while_its_successor_syncs():
    core = hung_leader()
    tick(core, core.settings.election_ticks, 2, 3)
    with pytest.raises(TransferInProgress):
        core.propose([b"b"])
    assert core.disk_transfers == 1


# --- the follower ------------------------------------------------------------------------


@pytest.mark.parametrize(("excess", "last"), [(0, 3), (1, 2)])
def test_follower_with_a_hung_disk_drops_entries_but_not_the_commit_index(excess, last):
    core = member(settings=RaftSettings(1, max_inflight_bytes=100))
    core.step(append(1, sized(limits.MAX_UNWRITTEN_WINDOWS * 100 + excess)))
    core.step(append(2, b"a"))
    core.step(append(2, commit=2))
    assert (core.log.last, core.commit) == (last, 2)


@pytest.mark.parametrize(
    ("previous", "leaders_commit", "replies"), [(2, 2, 0), (2, 1, 1), (1, 2, 1)]
)
def test_empty_append_gets_a_reply_unless_it_commits_entries(previous, leaders_commit, replies):
    core = member(terms=(1,))
    core.step(append(previous, commit=leaders_commit))
    assert len(sent(core)) == replies


def test_follower_that_is_behind_in_applying_delays_no_commit():
    core = member()
    core.step(append(1, sized(limits.MAX_UNAPPLIED_BYTES + 1), b"a", commit=2))
    assert core.ready().persist.after == [AppendReply(2, 1, 1, 3, True, 0, 0)]


def test_snapshot_of_entries_in_the_log_only_commits_them():
    core = member(terms=(1, 1))
    core.step(InstallSnapshot(1, 2, 1, SnapshotMeta(2, 1, THREE)))
    assert (core.leader, core.commit, core.log.last) == (2, 2, 3)
