"""Mutants of the rules for members that have lost their data: one for each rule and condition."""

from collections.abc import Callable
from typing import Final

from jepsen_like.mutants.mutant import Function, Patch, SimRuns, define, scenario, wraps
from jepsen_like.mutants.situations import ROUGH, at, cut
from jepsen_like.sim.config import WIPE_FAULTS
from kvraft.core.raft import election, emptied, replication
from kvraft.core.raft.core import RaftCore
from kvraft.core.raft.quorum import vote_result

WIPING: Final = ROUGH._replace(
    faults=WIPE_FAULTS, tick_ms=29, election_ticks=9, fault_every_ms=100, safety_ms=4_000,
    clients=3,
)  # fmt: skip
# Small appends refill a member in many steps.
SCRIPTED: Final = WIPING._replace(
    faults=(), max_append_bytes=300, max_inflight_appends=2, snapshot_count=10_000
)
_LOSS: Final = "both lead|applies|lacks|differs|index"

LEADER_DIES_DURING_A_REFILL: Final = (
    at(1_000, "kill", member=3, ms=1_020),
    at(2_000, "kill", member=1, ms=20),
    at(2_000, "wipe disk", member=2, ms=1),
    at(2_010, "delay", members=[2, 3], ms=40, jitter_ms=0),
    at(3_000, "kill", member=1, ms=5_000),
)
"""Member 3 lags and 2 is wiped. Member 1 crashes while both are still catching up."""

DEPOSED_LEADER_MEETS_A_WIPED_MEMBER: Final = (
    at(1_000, "kill", member=3, ms=900),
    at(1_000, "kill", member=1, ms=1),
    at(1_000, "kill", member=2, ms=1),
    cut(1_800, [1], [2, 3]),
    cut(3_000, [2], [3]),
    at(3_000, "wipe disk", member=3, ms=1),
    at(3_010, "heal partition", side=[1], others=[3], into=True, out=True),
)
"""Member 1, if it is elected without 3, is deposed by 2 and 3. Then 3 forgets that."""

LATE_MEMBER_STORES_NOTHING: Final = (
    at(0, "slow disk", member=3, ms=60_000),
    at(3_900, "cut power", member=3, calls=0, mode="nothing", chance=0, ms=5_000),
)
"""Member 3 joins late, and loses its power before its first sync."""


def _returns(name: str, result: bool) -> Callable[[], list[Patch]]:
    """A function of `emptied` always has this result."""
    return lambda: [(emptied, name, lambda *_: result)]


def _blank_voter_publishes() -> list[Patch]:
    """The leader accepts the record too."""
    return _returns("may_report_start", True)() + _returns("may_take_proposals", True)()


@wraps(RaftCore, "_require_caught_up")
def _blank_learner_is_promoted(original: Function, core: RaftCore, learner: int) -> None:
    settings = core.settings
    core.settings = settings._replace(initial_term=0)
    try:
        original(core, learner)
    finally:
        core.settings = settings


def _every_vote_counts() -> list[Patch]:
    return [(election, "_tally", lambda core, votes, _: vote_result(core.membership.voters, votes))]


@wraps(replication, "_has_active_quorum")
def _every_reply_counts(original: Function, core: RaftCore) -> bool:
    blank, core.blank_peers = core.blank_peers, set()
    result = bool(original(core))
    core.blank_peers = blank
    return result


MUTANTS: Final = (
    define(
        "start published by a blank voter",
        "An initial voter publishes its start before its disk has an entry from a leader.",
        _blank_voter_publishes,
        scenario("emptied_voter_is_not_one_that_crashed_early", "counts as emptied"),
        SimRuns(WIPING, "precedes its first election"),
    ),
    define(
        "record accepted from a blank voter",
        "A leader appends the record of an initial voter that has joined with an empty log.",
        _returns("may_take_proposals", True),
        SimRuns(
            SCRIPTED._replace(late_start_ms=2_000), "acknowledge no write",
            script=LATE_MEMBER_STORES_NOTHING,
        ),
    ),
    define(
        "blank learner promoted", "A learner is promoted while it has only the initial entries.",
        _blank_learner_is_promoted,
        scenario("emptied_voter_is_not_a_promoted_learner", "counts as emptied|NotCaughtUp"),
    ),
    define(
        "vote of an emptied voter counted", "The vote of an emptied voter completes a majority.",
        _every_vote_counts,
        scenario("emptied_voter_decides_no_election", "lacks a committed entry|pre_candidate"),
        SimRuns(WIPING, _LOSS),
    ),
    define(
        "intact voter misses a promotion",
        "All intact voters suffice, although an unapplied change may have added one.",
        _returns("_may_lack_a_voter", False),
        scenario("emptied_voter_of_two_during_a_promotion", "expect 1 voters 1 2"),
    ),
    define(
        "emptied voter refilled at once",
        "A leader refills an emptied voter before a quorum without it has caught up.",
        _returns("may_refill", True),
        scenario("emptied_voter_waits_for_its_refill", "expect 1 emptied 2"),
        SimRuns(SCRIPTED, _LOSS, script=LEADER_DIES_DURING_A_REFILL),
    ),
    define(
        "snapshot sent without a probe",
        "A leader repeats a snapshot without checking that its receiver is still intact.",
        _returns("may_refill_unnoticed", False),
        scenario("emptied_voter_waits_for_its_snapshot", "expect 2 first 2"),
    ),
    define(
        "emptied voter keeps a leader", "An emptied voter's replies count for CheckQuorum.",
        _every_reply_counts,
        scenario("emptied_voter_keeps_no_leader", "expect 1 leader 0"),
    ),
    define(
        "read confirmed by a blank member", "A blank member confirms and forwards reads.",
        _returns("may_confirm_leader", True),
        scenario("emptied_voter_confirms_no_read", "expect 1 read 1 pending"),
        SimRuns(
            SCRIPTED._replace(check_quorum=False), "began after another had ended",
            script=DEPOSED_LEADER_MEETS_A_WIPED_MEMBER,
        ),
    ),
)  # fmt: skip
