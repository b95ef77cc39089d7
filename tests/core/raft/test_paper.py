"""One test per rule of the Raft paper and thesis that the core relies on."""

import random

import pytest

from kvraft.core.raft.core import RaftCore, Role
from kvraft.core.raft.election import start_election
from kvraft.core.raft.entry import Entry, HardState
from kvraft.core.raft.errors import NotLeader, UncommittedFull
from kvraft.core.raft.message import (
    Append,
    AppendReply,
    Heartbeat,
    HeartbeatReply,
    PreVote,
    PreVoteReply,
    TimeoutNow,
    Vote,
    VoteReply,
)
from kvraft.core.raft.settings import RaftSettings
from tests.core.raft.drive import elected, flush, leading, member, sent

# --- elections (Paper 5.2) --------------------------------------------------------------


def test_a_member_starts_as_follower_without_leader(core: RaftCore) -> None:
    assert core.role is Role.FOLLOWER
    assert core.leader == 0


def test_the_election_timeout_is_drawn_between_base_and_twice_base() -> None:
    drawn = set()
    for seed in range(200):
        core = RaftCore(
            RaftSettings(1),
            random.Random(seed),
            hard_state=HardState(0, 0, 0),
            snapshot=None,
            entries=[],
            applied=0,
        )
        drawn.add(core.election.timeout)
    assert drawn == set(range(10, 20))


def test_a_follower_campaigns_after_the_timeout_and_not_before(core: RaftCore) -> None:
    for _ in range(core.election.timeout - 1):
        core.tick()
    assert core.role is Role.FOLLOWER
    core.tick()
    assert core.role is not Role.FOLLOWER


def test_a_heartbeat_restarts_the_timeout(core: RaftCore) -> None:
    for _ in range(100):
        core.tick()
        core.step(Heartbeat(1, 2, 1, 1, 0, 9))
    assert core.role is Role.FOLLOWER
    assert core.leader == 2


def test_a_member_votes_once_per_term(core: RaftCore) -> None:
    core.step(Vote(1, 2, 2, 1, 1, False, 1, 1))
    core.step(Vote(1, 3, 2, 9, 1, False, 1, 1))
    core.step(Vote(1, 2, 2, 1, 1, False, 1, 1))
    votes = [(m.to, m.granted) for m in sent(core) if isinstance(m, VoteReply)]
    assert sorted(votes) == [(2, True), (2, True), (3, False)]


def test_a_vote_survives_a_restart() -> None:
    core = member(state=HardState(2, 2, 1))
    core.step(Vote(1, 3, 2, 9, 1, False, 1, 1))
    assert not any(isinstance(m, VoteReply) and m.granted for m in sent(core))


def test_a_vote_is_sent_only_when_it_is_durable(core: RaftCore) -> None:
    core.step(Vote(1, 2, 2, 1, 1, False, 1, 1))
    ready = core.ready()
    assert ready.messages == []
    assert ready.persist is not None
    assert ready.persist.sync
    assert ready.persist.hard_state == HardState(2, 2, 1)
    assert [type(m) for m in ready.persist.after] == [VoteReply]


def test_a_candidate_counts_its_own_vote_only_when_it_is_durable() -> None:
    core = member()
    start_election(core, forced=False)
    persist = core.ready().persist
    assert persist is not None
    core.step(VoteReply(1, 2, 2, True, 0, 0))
    assert core.role.name == "CANDIDATE"
    core.persisted(persist)
    assert core.role is Role.LEADER


def test_a_candidate_follows_a_leader_of_its_term() -> None:
    core = member()
    start_election(core, forced=False)
    flush(core)
    core.step(Heartbeat(1, 3, 2, 1, 0, 9))
    assert core.role is Role.FOLLOWER
    assert core.leader == 3


def test_a_majority_of_rejections_ends_a_candidacy() -> None:
    core = member()
    start_election(core, forced=False)
    flush(core)
    core.step(VoteReply(1, 2, 2, False, 0, 0))
    assert core.role.name == "CANDIDATE"
    core.step(VoteReply(1, 3, 2, False, 0, 0))
    assert core.role is Role.FOLLOWER


@pytest.mark.parametrize(
    ("last_index", "last_term", "granted"),
    [(4, 2, True), (5, 2, True), (3, 2, False), (2, 3, True), (9, 1, False)],
)
def test_votes_go_to_logs_at_least_as_up_to_date(
    last_index: int, last_term: int, granted: bool
) -> None:
    """Paper 5.4.1."""
    core = member(terms=(1, 1, 2))
    core.step(Vote(1, 2, 5, last_index, last_term, False, 1, 1))
    assert [m.granted for m in sent(core) if isinstance(m, VoteReply)] == [granted]


def test_a_non_voter_never_campaigns() -> None:
    core = member(4)
    for _ in range(100):
        core.tick()
    core.campaign()
    core.step(Heartbeat(4, 1, 1, 1, 0, 9))
    core.step(TimeoutNow(4, 1, 1))
    assert core.role is Role.FOLLOWER
    assert core.term == 1


def test_a_leader_steps_down_on_seeing_a_newer_term(leader: RaftCore) -> None:
    leader.step(Append(1, 3, 9, 1, 1, 1, [], 0))
    assert leader.role is Role.FOLLOWER
    assert (leader.term, leader.leader) == (9, 3)


# --- replication (Paper 5.3, 5.4.2) -----------------------------------------------------


def test_a_new_leader_begins_with_an_empty_entry_of_its_term(leader: RaftCore) -> None:
    first = leader.log.entries[-1]
    assert (first.term, first.index, first.data) == (leader.term, 2, b"")


def test_an_entry_is_committed_by_a_majority(leader: RaftCore) -> None:
    index = leader.propose([b"a"])
    flush(leader)
    assert leader.commit == index - 1
    leader.step(AppendReply(1, 3, leader.term, index, True, 0, 0))
    assert leader.commit == index


def test_entries_of_older_terms_are_not_committed_by_counting() -> None:
    """Paper 5.4.2, figure 8."""
    core = elected(terms=(1, 1), state=HardState(1, 0, 1))
    core.step(AppendReply(1, 2, 2, 3, True, 0, 0))
    assert core.commit == 1
    core.step(AppendReply(1, 2, 2, 4, True, 0, 0))
    assert core.commit == 4


def test_a_follower_rejects_an_append_that_does_not_match_its_log() -> None:
    core = member(terms=(1, 1))
    core.step(Append(1, 2, 2, 5, 2, 1, [], 0))
    replies = [m for m in sent(core) if isinstance(m, AppendReply)]
    assert replies == [AppendReply(2, 1, 2, 5, False, 3, 1)]


@pytest.mark.parametrize(
    ("prev", "entries", "result"),
    [
        (3, [2], [1, 1, 2]),
        (2, [2], [1, 2]),
        (1, [1], [1, 1]),  # matching entries stay, and so do later ones
        (1, [1, 1, 1], [1, 1, 1]),
        (1, [2, 2], [2, 2]),
        (1, [], [1, 1]),
    ],
)
def test_a_follower_replaces_only_conflicting_entries(
    prev: int, entries: list[int], result: list[int]
) -> None:
    core = member(terms=(1, 1))
    new = [Entry(term, index, 0, b"x") for index, term in enumerate(entries, prev + 1)]
    core.step(Append(1, 2, 2, prev, 1, 1, new, 0))
    assert [entry.term for entry in core.log.entries] == result
    flush(core)
    assert core.log.durable == core.log.last


def test_follower_commits_only_up_to_the_last_index_of_the_append() -> None:
    core = member(terms=(1, 1, 1))
    core.step(Append(1, 2, 2, 2, 1, 9, [], 0))
    assert core.commit == 2


def test_follower_acknowledges_only_up_to_the_last_index_of_the_append() -> None:
    core = member(terms=(1, 1, 1))
    core.step(Append(1, 2, 2, 2, 1, 0, [], 0))
    ready = core.ready()
    assert ready.persist is not None
    assert [m.index for m in ready.persist.after if isinstance(m, AppendReply)] == [2]


def test_an_append_is_acknowledged_only_when_the_entries_are_durable(core: RaftCore) -> None:
    core.step(Append(1, 2, 1, 1, 1, 1, [Entry(1, 2, 0, b"a")], 0))
    ready = core.ready()
    assert ready.messages == []
    assert ready.persist is not None
    assert [type(m) for m in ready.persist.after] == [AppendReply]


def test_leader_sends_entries_before_its_own_disk_write_completes(leader: RaftCore) -> None:
    """Thesis 10.2.1."""
    leader.propose([b"a"])
    ready = leader.ready()
    assert {m.to for m in ready.messages if isinstance(m, Append)} == {2}  # 3 is being probed
    assert ready.persist is not None


def test_only_one_disk_write_is_outstanding_at_a_time(leader: RaftCore) -> None:
    leader.propose([b"a"])
    first = leader.ready().persist
    leader.propose([b"b"])
    assert leader.ready().persist is None
    assert first is not None
    leader.persisted(first)
    second = leader.ready().persist
    assert second is not None
    assert [entry.data for entry in second.entries] == [b"b"]


def test_disk_write_of_a_truncated_entry_does_not_make_its_replacement_durable(
    core: RaftCore,
) -> None:
    core.step(Append(1, 2, 1, 1, 1, 1, [Entry(1, 2, 0, b"a"), Entry(1, 3, 0, b"b")], 0))
    persist = core.ready().persist
    assert persist is not None
    core.step(Append(1, 3, 2, 2, 1, 3, [Entry(2, 3, 0, b"c")], 0))
    core.persisted(persist)
    assert core.log.durable == 2
    assert [entry.index for entry in core.ready().committed] == [2]


# --- thesis -------------------------------------------------------------------------------


def test_pre_vote_changes_no_term(core: RaftCore) -> None:
    """Thesis 9.6."""
    core.campaign()
    assert core.term == 1
    core.step(PreVote(1, 2, 7, 1, 1, 1, 1))
    assert core.term == 1
    replies = [m for m in sent(core) if isinstance(m, PreVoteReply)]
    assert [(m.term, m.granted) for m in replies] == [(7, True)]


def test_a_granted_pre_vote_of_another_term_does_not_count(core: RaftCore) -> None:
    core.campaign()
    core.step(PreVoteReply(1, 2, 9, True, 0, 0))
    assert core.role is Role.PRE_CANDIDATE


def test_candidates_are_ignored_while_the_leader_is_active(core: RaftCore) -> None:
    """Thesis 4.2.3."""
    core.step(Heartbeat(1, 2, 1, 1, 0, 9))
    core.step(Vote(1, 3, 9, 9, 9, False, 1, 1))
    core.step(PreVote(1, 3, 9, 9, 9, 1, 1))
    assert core.term == 1
    assert not any(isinstance(m, VoteReply | PreVoteReply) for m in sent(core))
    for _ in range(10):
        core.tick()
    core.step(Vote(1, 3, 9, 9, 9, False, 1, 1))
    assert core.vote == 3


def test_vote_for_a_leadership_transfer_is_granted_despite_an_active_leader(core: RaftCore) -> None:
    """Thesis 3.10."""
    core.step(Heartbeat(1, 2, 1, 1, 0, 9))
    core.step(Vote(1, 3, 2, 1, 1, True, 1, 1))
    assert core.vote == 3


def test_a_read_needs_a_heartbeat_round_that_starts_after_it(leader: RaftCore) -> None:
    """Thesis 6.4."""
    leader.step(HeartbeatReply(1, 2, leader.term, 0))
    leader.read_index(5)
    flush(leader)
    leader.step(HeartbeatReply(1, 2, leader.term, 0))
    assert not leader.has_ready() or leader.ready().reads == []
    leader.step(HeartbeatReply(1, 2, leader.term, 1))
    assert [tuple(state) for state in leader.ready().reads] == [(5, leader.commit)]


def test_propose_fails_on_a_follower_and_above_the_uncommitted_limit() -> None:
    with pytest.raises(NotLeader):
        member().propose([b"a"])
    core = leading(settings=RaftSettings(1, max_uncommitted_bytes=1000))
    core.propose([b"a" * 2000])  # one is always possible
    last = core.log.last
    with pytest.raises(UncommittedFull):
        core.propose([b"b"])
    assert core.log.last == last


def test_the_inflight_window_limits_pipelined_appends() -> None:
    """Thesis 10.2.1."""
    settings = RaftSettings(1, max_append_bytes=100, max_inflight_appends=3)
    core = leading(settings=settings)
    core.propose([b"x" * 90] * 10)
    messages = [m for ready in flush(core) for m in ready.messages]
    appends = [m for m in messages if isinstance(m, Append) and m.to == 2]
    assert [len(m.entries) for m in appends] == [1, 1, 1]
    core.step(AppendReply(1, 2, core.term, appends[0].entries[-1].index, True, 0, 0))
    more = [m for m in core.ready().messages if isinstance(m, Append) and m.to == 2]
    assert [m.entries[0].index for m in more] == [appends[2].entries[0].index + 1]
