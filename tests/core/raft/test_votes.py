"""Timers, votes and failover polls of one core, message by message."""

import pytest

from kvraft.core.raft import limits
from kvraft.core.raft.core import Role
from kvraft.core.raft.entry import Entry, EntryKind, HardState, Membership
from kvraft.core.raft.message import (
    AppendReply,
    HeartbeatReply,
    PreVote,
    PreVoteReply,
    TimeoutNow,
    Vote,
    VoteReply,
)
from kvraft.core.raft.settings import RaftSettings
from tests.core.raft.cluster import FixedTimeouts
from tests.core.raft.drive import (
    acknowledge,
    append,
    elect,
    elected,
    flush,
    member,
    sent,
    sent_to,
    tick,
)

FIVE = Membership((1, 2, 3, 4, 5), ())
AS_LEARNER = Membership((2, 3), (1,))


def vote(term, last=1, sender=3):
    """A request from a member whose log ends at `last`; that of `member()` ends at 1."""
    return Vote(1, sender, term, last, 1, False, 1, 1)


def pre_vote(term, last=1):
    return PreVote(1, 3, term, last, 1, 1, 1)


def receive(core, kind, term, granted, *senders):
    for sender in senders:
        core.step(kind(1, sender, term, granted, 1, 1))
    return sent(core)


def newer_term(term):
    return AppendReply(1, 3, term, 0, False, 0, 0)


# --- timers ------------------------------------------------------------------------------


def ticks_to_campaign(core, each_tick=None):
    flush(core)
    for count in range(1, 100):
        core.tick()
        if any(type(message) in (PreVote, Vote) for message in sent(core)):
            return count
        if each_tick:
            core.step(each_tick)
    return None


def slow_voter(sync_ticks, timeout=10):
    core = member(rng=FixedTimeouts(timeout - 9, 1))
    core.step(vote(2))
    tick(core, sync_ticks)
    flush(core)
    return core


@pytest.mark.parametrize(
    ("sync_ticks", "added"), [(4, 4), (99, limits.MAX_VOTE_WAIT_TIMEOUTS * 10)]
)
def test_duration_of_a_vote_is_added_to_each_timeout_until_there_is_a_leader(sync_ticks, added):
    core = slow_voter(sync_ticks)
    assert [ticks_to_campaign(core), ticks_to_campaign(core)] == [10 + added] * 2
    core.step(append(1, term=2))
    assert ticks_to_campaign(core) == 10


def test_vote_after_a_hung_disk_does_not_wait_as_long_again():
    core = slow_voter(300)
    core.step(vote(2))
    flush(core)
    assert ticks_to_campaign(core) == (2 + limits.MAX_VOTE_WAIT_TIMEOUTS) * 10


@pytest.mark.parametrize(
    ("sync_ticks", "timeout", "rivals_last", "wait"),
    [(4, 10, 1, 14), (4, 10, 0, 8), (1, 10, 1, 5), (4, 19, 1, 17)],
    ids=["slow disk", "denied", "fast disk", "long timeout"],
)
def test_slow_voter_waits_for_the_rival_that_it_supports(sync_ticks, timeout, rivals_last, wait):
    core = slow_voter(sync_ticks, timeout)
    tick(core, 6)
    core.step(pre_vote(3, rivals_last))
    assert ticks_to_campaign(core) == wait


def test_rival_that_never_wins_delays_a_campaign_only_for_a_limited_time():
    assert 4 + ticks_to_campaign(slow_voter(4), each_tick=pre_vote(3)) == 3 * (10 + 4)


@pytest.mark.parametrize("message", [vote(2, 0), vote(2), newer_term(2)])
def test_newer_term_restarts_the_timer(message):
    core = member(rng=FixedTimeouts(1, 1))
    tick(core, 6)
    core.step(message)
    assert ticks_to_campaign(core) == 10


def test_learner_reports_that_it_has_lost_a_suspected_leader():
    core = suspecting(membership=AS_LEARNER)
    tick(core, 20)
    assert [(ready.leader_changed, ready.messages) for ready in flush(core)] == [(True, [])]
    core.step(pre_vote(1))
    assert sent(core) == [PreVoteReply(3, 1, 1, True, 1, 1)]  # not the support of a failover


# --- changes of leader -------------------------------------------------------------------


def test_forwarded_read_survives_the_reelection_of_its_leader():
    core = member()
    core.step(append(1))
    core.read_index(7)
    core.step(append(1, term=2))
    assert core.ready().reads_failed == []


def test_each_read_round_of_each_term_is_confirmed_once():
    core = member()
    for term in (1, 1, 2):
        core.step(append(1, term=term)._replace(read_round=1))
    assert [reply.term for reply in sent_to(core, 2, HeartbeatReply)] == [1, 2]


def test_earlier_leadership_does_not_delay_a_resignation():
    def ticks_to_resign(core):
        core.propose([b"a"])
        for count in range(500):
            acknowledge(core, 2)
            acknowledge(core, 3)
            core.tick()
            if any(type(message) is TimeoutNow for message in core.ready().messages):
                return count
        raise AssertionError("the leader keeps its hung disk")

    core = elected()
    tick(core, 30, 2, 3)  # the followers' disks are slow
    core.step(newer_term(3))
    flush(core)
    assert core.voter_peers == []
    assert ticks_to_resign(elect(core)) == ticks_to_resign(elected())


def test_only_the_leader_can_request_an_election():
    core = member()
    core.step(append(1))
    core.step(TimeoutNow(1, 3, 1))
    assert core.role is Role.FOLLOWER


# --- votes -------------------------------------------------------------------------------


def candidate():
    """Member 1 of five, in term 2."""
    core = member(membership=FIVE)
    core.campaign()
    requests = receive(core, PreVoteReply, 2, True, 2, 3)
    votes = [(each.to, each.forced) for each in requests if type(each) is Vote]
    assert votes == [(to, False) for to in (2, 3, 4, 5)]
    return core


@pytest.mark.parametrize(("in_time", "late"), [([2], [3]), ([], [2, 3])])
def test_late_votes_add_to_those_that_were_in_time(in_time, late):
    core = candidate()
    receive(core, VoteReply, 2, True, *in_time)
    core.campaign()
    receive(core, VoteReply, 2, False, 4, 5)
    for voter in late:
        assert core.role is Role.PRE_CANDIDATE
        receive(core, VoteReply, 2, True, voter)
    assert core.role is Role.LEADER


@pytest.mark.parametrize(("kind", "term"), [(VoteReply, 1), (PreVoteReply, 2)])
def test_follower_ignores_support_that_it_has_not_requested(kind, term):
    assert receive(member(), kind, term, True, 2, 3) == []


def test_candidate_does_not_count_pre_votes():
    assert receive(candidate(), PreVoteReply, 3, True, 2, 3) == []


def test_majority_of_denied_pre_votes_ends_a_campaign():
    core = member()
    core.campaign()
    receive(core, PreVoteReply, 1, False, 2, 3)
    assert core.role is Role.FOLLOWER


@pytest.mark.parametrize("message", [vote(1), vote(2), pre_vote(2)])
def test_follower_of_a_leader_denies_requests_up_to_its_term(message):
    core = member()
    core.step(append(1, term=2))
    flush(core)
    core.step(message)
    assert [(reply.term, reply.granted) for reply in sent(core)] == [(2, False)]


@pytest.mark.parametrize("term", [1, 2])
@pytest.mark.parametrize(
    "message",
    [
        Vote(1, 3, 0, 2, 1, False, 2, 1),
        PreVote(1, 3, 0, 2, 1, 2, 1),
        VoteReply(1, 3, 0, False, 2, 1),
        PreVoteReply(1, 3, 0, False, 2, 1),
    ],
)
def test_election_messages_of_any_term_teach_the_commit_index_except_to_a_leader(message, term):
    follower, leader = member(terms=(1,), state=HardState(2, 0, 1)), elected(terms=(1,))
    for core in (follower, leader):
        core.step(message._replace(term=term))
    assert (follower.commit, leader.commit) == (2, 1)


# --- failover ----------------------------------------------------------------------------


def suspecting(**options):
    """A follower in term 1 that has evidence that its leader, member 2, is down."""
    core = member(**options)
    core.step(append(1))
    core.report_down(2)
    flush(core)
    return core


def test_repeated_evidence_causes_no_further_poll():
    core = suspecting()
    core.report_down(2)
    assert sent(core) == []


@pytest.mark.parametrize(
    ("options", "message", "supports"),
    [
        ({"membership": AS_LEARNER}, pre_vote(1), True),
        ({"membership": AS_LEARNER}, pre_vote(1, last=0), False),
        ({"settings": RaftSettings(1, check_quorum=False)}, pre_vote(2), True),
    ],
)
def test_rank_matters_only_in_a_poll_between_possible_candidates(options, message, supports):
    core = suspecting(**options)
    core.step(message)
    assert sent(core) == ([PreVoteReply(3, 1, 2, True, 1, 1)] if supports else [])


def test_supporter_gives_up_its_own_poll_until_the_next_tick():
    core = suspecting()
    core.step(pre_vote(1, last=2))
    flush(core)
    core.step(pre_vote(1))
    assert receive(core, PreVoteReply, 2, True, 3) == []


def test_poll_outlasts_a_denied_vote():
    core = suspecting()
    core.step(vote(1, last=2))
    core.tick()
    assert len(sent_to(core, 3, PreVote)) == 1


def test_poll_starts_no_election_once_a_change_is_known_to_be_committed():
    core = member()
    core.step(append(1)._replace(entries=[Entry(1, 2, EntryKind.CONFIG, b"")]))
    core.report_down(2)
    core.step(PreVoteReply(1, 3, 2, True, 2, 1))
    assert core.role is Role.FOLLOWER


def test_two_voters_wait_for_each_other_after_their_removed_leader_is_down():
    core = suspecting(membership=Membership((1, 3), ()))
    receive(core, PreVoteReply, 2, True, 3)
    assert core.role is Role.CANDIDATE


@pytest.mark.parametrize(("rivals_last", "role"), [(1, Role.PRE_CANDIDATE), (2, Role.CANDIDATE)])
def test_higher_ranked_candidate_retries_a_split_failover_at_once(rivals_last, role):
    core = suspecting(membership=FIVE)
    receive(core, PreVoteReply, 2, True, 3, 4)
    core.step(pre_vote(2, last=2))  # a candidate supports no poll
    core.step(vote(2, rivals_last, sender=4))
    assert [reply.granted for reply in sent(core)] == [False, False]
    receive(core, VoteReply, 2, False, 4, 5)
    assert core.role is Role.CANDIDATE
    receive(core, VoteReply, 2, True, 3)
    assert core.role is role
