"""Mistakes after which elections never end: the member that could lead gets no answers."""

from __future__ import annotations

from typing import Any, Final

from jepsen_like.mutants import situations
from jepsen_like.mutants.mutant import (
    REGRESSIONS,
    Function,
    OneTest,
    Patch,
    SimRuns,
    define,
    scenario,
    wraps,
)
from jepsen_like.mutants.situations import CALM
from kvraft.core.raft import election
from kvraft.core.raft.core import RaftCore
from kvraft.core.raft.message import Append, Heartbeat, InstallSnapshot, PreVote, PreVoteReply

DEADLOCK: Final = f"{REGRESSIONS}::test_long_log_of_a_low_term_against_short_log_of_a_high_term"


@wraps(election, "reply_to_older_term")
def _lower_term_pre_vote_ignored(original: Function, core: RaftCore, message: Any) -> None:
    if not isinstance(message, PreVote):
        original(core, message)


@wraps(election, "reply_to_older_term")
def _lower_term_append_ignored(original: Function, core: RaftCore, message: Any) -> None:
    if not isinstance(message, Append | Heartbeat | InstallSnapshot):
        original(core, message)


@wraps(election, "accept_newer_term")
def _rejection_shows_no_term(original: Function, core: RaftCore, message: Any) -> Any:
    """A candidate does not adopt the higher term of a denied pre-vote."""
    if isinstance(message, PreVoteReply) and not message.granted:
        return False
    return original(core, message)


def _rejection_carries_no_commit() -> list[Patch]:
    return [(election, "_learn_commit", lambda core, message: None)]


MUTANTS: Final = (
    define(
        "lower-term pre-vote ignored", "A pre-vote of a lower term gets no answer.",
        _lower_term_pre_vote_ignored,
        OneTest(DEADLOCK, "nobody leads", (True, True)),
        OneTest(f"{REGRESSIONS}::test_pre_vote_from_a_lower_term_ignored", "sent"),
        origin="pre-vote from a lower term ignored",
    ),
    define(
        "lower-term append ignored",
        "An append of a lower term gets no answer, so that whoever has run ahead is never taken "
        "back.",
        _lower_term_append_ignored,
        SimRuns(
            CALM._replace(pre_vote=False),
            "did not agree|no 20 writes",
            script=situations.FOLLOWER_RUNS_AHEAD,
        ),
        origin="lower-term append ignored under CheckQuorum",
    ),
    define(
        "refusal shows no term", "A candidate learns no term from a refused pre-vote.",
        _rejection_shows_no_term,
        OneTest(DEADLOCK, "nobody leads", (True, True)),
        scenario("prevote_from_a_lower_term", "expect 1 term 3"),
        origin="long-log/low-term against short-log/high-term deadlock",
    ),
    define(
        "refusal tells no commit",
        "A removed member with the longer log refuses its vote, and does not tell that the "
        "removal is committed.",
        _rejection_carries_no_commit,
        OneTest(
            f"{REGRESSIONS}::test_removed_member_with_the_longer_log_blocks_the_last_voter",
            "role is Role.LEADER",
        ),
        origin="long-log/low-term against short-log/high-term deadlock",
    ),
)  # fmt: skip
