"""Mutants of membership changes: which members count for a majority, and when."""

from typing import Any, Final

from jepsen_like.mutants import situations
from jepsen_like.mutants.mutant import (
    Function,
    Patch,
    ProcessRun,
    SimRuns,
    define,
    scenario,
    wraps,
)
from jepsen_like.mutants.situations import CALM, CHANGING, CUTS
from kvraft.core.raft import confchange, replication
from kvraft.core.raft.core import RaftCore, Role
from kvraft.core.raft.entry import Entry, EntryKind, encode_conf_change
from kvraft.core.raft.quorum import majority
from kvraft.core.replica.changes import LeaderChanges
from kvraft.core.replica.membership import Removals
from kvraft.core.replica.replica import Replica
from kvraft.server.bootstrap import rendezvous


@wraps(rendezvous, "poll")
async def _majority_bootstraps(poll: Function, settings: Any, own: Any, context: Any) -> Any:
    responses = await poll(settings, own, context)
    missing = [name for name, response in responses.items() if isinstance(response, str)]
    if len(missing) <= len(responses) // 2:
        for number, name in enumerate(missing, 1):
            responses[name] = own._replace(member_id=number, client_urls=settings.join)
    return responses


def _learner_counts() -> list[Patch]:
    original = RaftCore.track_members

    def track_members(core: RaftCore) -> None:
        original(core)
        core.leadership.voter_peers = list(core.progress.values())

    return [
        (RaftCore, "track_members", track_members),
        (replication, "advance_commit", _count_all_voter_peers),
    ]


def _change_before_own_commit() -> list[Patch]:

    def can_proceed(queue: LeaderChanges) -> bool:
        core, waiting = queue._core, queue.queue
        return (
            bool(waiting)
            and core.role is Role.LEADER
            and core.term == queue._term
            and not core.leadership.transferee
            and not waiting[0].confirming
            and not waiting[0].held
        )

    def propose_conf_change(core: RaftCore, change: Any) -> int:
        core._require_open_leader()
        confchange.check(core.membership, change)
        index = core.log.last + 1
        data = encode_conf_change(change)
        core.log.append([Entry(core.term, index, int(EntryKind.CONFIG), data)])
        core.leadership.send_pending = bool(core.progress)
        return index

    return [
        (LeaderChanges, "_can_proceed", can_proceed),
        (RaftCore, "propose_conf_change", propose_conf_change),
        (RaftCore, "commit_previous_change", lambda core: None),
    ]


@wraps(LeaderChanges, "take")
def _change_repeated(original: Function, queue: LeaderChanges, frame: Any, now_ns: int) -> None:
    queue._handled.pop(frame.sender, None)
    original(queue, frame, now_ns)


def _leaves_at_once() -> list[Patch]:
    original = RaftCore.apply_conf_change

    def apply_conf_change(core: RaftCore, change: Any) -> Any:
        after = original(core, change)
        core._sync_commit = False
        return after

    return [
        (
            Removals,
            "may_leave",
            lambda removals, others, now_ns: removals.own_removal_ns is not None,
        ),
        (RaftCore, "apply_conf_change", apply_conf_change),
    ]


def _removed_member_counts() -> list[Patch]:
    original = RaftCore._adopt_membership

    def adopt_membership(core: RaftCore) -> None:
        before = dict(core.progress)
        original(core)
        if core.role is Role.LEADER:
            state, learners = core.leadership, core.membership.learners
            state.progress = before | state.progress
            state.voter_peers = [
                one for one in core.progress.values() if one.member not in learners
            ]

    return [
        (RaftCore, "_adopt_membership", adopt_membership),
        (replication, "advance_commit", _count_all_voter_peers),
        (Replica, "may_report_removal", lambda replica, member: False),
    ]


def _count_all_voter_peers(core: RaftCore) -> None:
    """Count as many members as make a majority of the voters, whether these vote or not."""
    needed = majority(len(core.membership.voters))
    matches = sorted([peer.match for peer in core.voter_peers] + [core.log.durable])
    index = matches[-needed]
    if index > core.commit and index >= core.term_start_index:
        core.commit = index
        core.leadership.send_pending = bool(core.progress)


FORKED: Final = "applies Entry|data was lost|differs from what is committed"
LOST_ENTRY: Final = "a committed entry differs|lacks a committed entry"

MUTANTS: Final = (
    define(
        "learner counts", "Learners count towards the commit quorum.",
        _learner_counts,
        SimRuns(CALM, FORKED, script=situations.CUT_OFF_WITH_A_LEARNER),
        scenario("membership_learner_does_not_count", "expect 1 commit"),
    ),
    define(
        "count a removed member", "Removed members count towards the commit quorum.",
        _removed_member_counts,
        SimRuns(
            CALM._replace(members=4), FORKED, script=situations.CUT_OFF_WITH_A_REMOVED_MEMBER
        ),
        scenario("membership_removed_member_does_not_count", "expect 1 commit", blind=True),
    ),
    define(
        "membership change before own-term commit",
        "A new leader changes the membership while an earlier change may still be undone.",
        _change_before_own_commit,
        SimRuns(
            CHANGING._replace(
                change_every_ms=60, faults=(*CUTS, "kill leader"), strict_reconfig=False,
                max_append_bytes=300,
            ),
            f"{FORKED}|did not agree|both lead|acknowledge no write",
        ),
        scenario("membership_fresh_leader_adds_two", LOST_ENTRY, blind=True),
        scenario("membership_fresh_leader_adds_and_removes", LOST_ENTRY, blind=True),
        scenario("membership_fresh_leader_removes_two", LOST_ENTRY, blind=True),
        origin="membership change by a fresh leader",
    ),
    define(
        "change repeated", "A retried membership change is treated as a new one.",
        _change_repeated,
        SimRuns(
            CHANGING._replace(
                faults=("message loss", "message duplication", "clog", "message reordering"),
                fault_every_ms=150,
            ),
            "returned .*, but was applied|entries made|made .* times",
        ),
    ),
    define(
        "removed member leaves at once",
        "A removed member exits before the remaining members durably know of its removal.",
        _leaves_at_once,
        SimRuns(
            CALM._replace(members=2, clients=2, think_ms=400),
            "acknowledge no write|did not agree",
            script=situations.REMOVED_BEFORE_A_POWER_CUT,
        ),
    ),
    define(
        "majority bootstraps", "A majority without data bootstraps while the others are down.",
        _majority_bootstraps,
        ProcessRun("a majority loses its data", 3, "created a second cluster"),
    ),
)  # fmt: skip
