"""A member that is still replaying its log cannot know yet which voters have started.

So it must treat every blank voter as emptied. The scenarios `emptied_*` cannot show this, because
their members apply each entry at once.
"""

import pytest

from kvraft.core.raft.core import RaftCore, Role
from kvraft.core.raft.emptied import BLANK_TERM, may_refill_unnoticed
from kvraft.core.raft.entry import HardState
from kvraft.core.raft.message import Append, AppendReply, PreVoteReply, VoteReply
from kvraft.core.raft.settings import RaftSettings
from tests.core.raft.drive import acknowledge, member

BLANK, INTACT = 2, 3


def restarted(state: str) -> RaftCore:
    """Member 1, whose committed entries may report the start of the blank voter."""
    settings = RaftSettings(1, initial_term=1)
    core = member(terms=(2, 2), state=HardState(2, 0, 3), settings=settings)
    persist(core)
    if state != "replaying":
        core.set_started(frozenset({1, 2, 3} if state == "started" else {1, INTACT}))
        core.applied_to(core.commit)
    return core


def persist(core: RaftCore) -> list[object]:
    """Complete all writes, but apply nothing. Returns the messages that need no write."""
    messages: list[object] = []
    while core.has_ready():
        ready = core.ready()
        messages += ready.messages
        if ready.persist is not None:
            core.persisted(ready.persist)
    return messages


def grant(core: RaftCore, kind: type, voter: int) -> None:
    term = core.term + (kind is PreVoteReply)
    core.step(kind(1, voter, term, True, 1, BLANK_TERM if voter == BLANK else 1))
    persist(core)


def leading(state: str) -> RaftCore:
    core = restarted(state)
    core.campaign()
    grant(core, PreVoteReply, INTACT)
    grant(core, VoteReply, INTACT)
    assert core.role is Role.LEADER
    return core


def entries_after_rejection(core: RaftCore) -> bool:
    """The blank voter rejects a probe. True if the leader then sends entries that fit its log."""
    probed = core.progress[BLANK].next - 1
    core.step(AppendReply(1, BLANK, core.term, probed, False, 1, BLANK_TERM))
    appends = [each for each in persist(core) if isinstance(each, Append) and each.to == BLANK]
    return any(each.entries and each.entries[0].index == 2 for each in appends)


each_state = pytest.mark.parametrize(
    ("state", "is_trusted"), [("replaying", False), ("started", False), ("never started", True)]
)


@each_state
def test_blank_pre_vote_counts_only_from_a_voter_that_never_started(state, is_trusted):
    core = restarted(state)
    core.campaign()
    grant(core, PreVoteReply, BLANK)
    assert core.role is (Role.CANDIDATE if is_trusted else Role.PRE_CANDIDATE)


@each_state
def test_blank_vote_counts_only_from_a_voter_that_never_started(state, is_trusted):
    core = restarted(state)
    core.campaign()
    grant(core, PreVoteReply, INTACT)
    grant(core, VoteReply, BLANK)
    assert core.role is (Role.LEADER if is_trusted else Role.CANDIDATE)
    grant(core, VoteReply, INTACT)
    assert core.role is Role.LEADER


@each_state
def test_refill_waits_for_an_intact_quorum_unless_the_voter_never_started(state, is_trusted):
    core = leading(state)
    assert entries_after_rejection(core) is is_trusted
    if not is_trusted:
        acknowledge(core, INTACT)
        assert entries_after_rejection(core)


@each_state
def test_probe_that_fits_a_blank_log_is_safe_only_if_the_voter_never_started(state, is_trusted):
    core = leading(state)
    core.progress[BLANK].probe(2)
    assert may_refill_unnoticed(core, core.progress[BLANK]) is not is_trusted
