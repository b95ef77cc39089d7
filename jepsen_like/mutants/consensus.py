"""Mutants of the Raft core: commits, votes, reads, and elections that never finish."""

from collections.abc import Callable
from typing import Any, Final

from jepsen_like.mutants import situations
from jepsen_like.mutants.mutant import (
    REGRESSIONS,
    Function,
    OneTest,
    Patch,
    ProcessRun,
    SimRuns,
    define,
    replaces,
    scenario,
    wraps,
)
from jepsen_like.mutants.situations import CALM, CUTS, ROUGH, at
from kvraft.core.raft import core, election, replication
from kvraft.core.raft.core import RaftCore
from kvraft.core.raft.log import RaftLog
from kvraft.core.raft.message import Append, Heartbeat, InstallSnapshot, PreVote, PreVoteReply, Vote
from kvraft.core.raft.quorum import VoteResult, reached_by_majority, vote_result
from kvraft.core.raft.ready import ReadState, Role
from kvraft.core.storage.datadir import Storage


def _commit_before_sync(core: RaftCore) -> None:
    """The commit rule, but the leader's own log counts whether it is synced or not."""
    matches = [progress.match for progress in core.voter_peers] + [core.log.last]
    index = reached_by_majority(matches)
    if index > core.commit and index >= core.term_start_index:
        core.commit = index
        core.leadership.send_pending = bool(core.progress)


def _respond_before_sync() -> list[Patch]:
    original = RaftCore.ready

    def ready(core: RaftCore) -> Any:
        if core.role is Role.LEADER:
            _commit_before_sync(core)
        durable, core.log.durable = core.log.durable, core.log.last
        try:
            return original(core)
        finally:
            core.log.durable = durable

    return [(replication, "advance_commit", _commit_before_sync), (RaftCore, "ready", ready)]


def _own_log_counted_early() -> list[Patch]:
    """The leader's own log counts before its sync, as in etcd up to 3.5.4 with one member."""
    original = RaftCore.propose

    def propose(core: RaftCore, payloads: Any) -> int:
        first = original(core, payloads)
        _commit_before_sync(core)
        return first

    return [(replication, "advance_commit", _commit_before_sync), (RaftCore, "propose", propose)]


@replaces(replication, "advance_commit")
def _skip_own_term_rule(core: RaftCore) -> None:
    matches = [progress.match for progress in core.voter_peers] + [core.log.durable]
    index = reached_by_majority(matches)
    if index > core.commit:
        core.commit = index
        core.leadership.send_pending = bool(core.progress)


def _vote_twice() -> list[Patch]:
    """Candidates keep their own vote. Otherwise the ledger would report its loss first."""
    return [(election, "_may_vote_for", lambda core, candidate: core.vote != core.member_id)]


def _vote_for_shorter_log() -> list[Patch]:
    return [(RaftLog, "is_up_to_date", lambda log, last_index, last_term: True)]


def _send_before_sync() -> list[Patch]:
    return [(RaftCore, "send_after_persist", lambda core, message: core.messages.append(message))]


@replaces(RaftCore, "send_after_persist")
def _known_term_vote_before_sync(core: RaftCore, message: Any) -> None:
    log = core.log
    durable = (
        log.durable == log.last
        and core._durable_term == core.term
        and core._outstanding_persist is None
        and not core.messages_after_persist
        and not core.install_pending
    )
    (core.messages if durable else core.messages_after_persist).append(message)


def _snapshot_accepted_early() -> list[Patch]:
    original = replication.handle_install_snapshot

    def handle_install_snapshot(core: RaftCore, message: InstallSnapshot) -> None:
        waiting = len(core.messages_after_persist)
        original(core, message)
        core.messages += core.messages_after_persist[waiting:]
        del core.messages_after_persist[waiting:]

    return handling(InstallSnapshot, handle_install_snapshot)


@wraps(Storage, "save")
def _vote_not_persisted(
    original: Function, storage: Storage, hard_state: Any, entries: Any, sync: bool
) -> None:
    kept = hard_state._replace(vote=0) if hard_state is not None else None
    original(storage, kept, entries, sync)


@replaces(replication, "send_heartbeats")
def _heartbeat_beyond_match(core: RaftCore) -> None:
    reads = core.leadership.reads
    core.leadership.heartbeat_elapsed = 0
    context = core.context
    for member in core.progress:
        core.messages.append(
            Heartbeat(member, core.member_id, core.term, core.commit, reads.number, context)
        )


def _commit_clipped() -> list[Patch]:
    original = replication.handle_heartbeat

    def handle_heartbeat(core: RaftCore, message: Heartbeat) -> None:
        original(core, message._replace(commit=min(message.commit, core.log.last)))

    return handling(Heartbeat, handle_heartbeat)


def handling(kind: type, handler: Callable[..., None]) -> list[Patch]:
    """Messages of this kind go to another function: the core's table is replaced as a whole."""
    return [(core, "_HANDLERS", {**core._HANDLERS, kind: handler})]


@replaces(RaftCore, "read_index")
def _read_without_round(core: RaftCore, ctx: int) -> None:
    if core.role is Role.LEADER:
        core.reads.append(ReadState(ctx, core.commit))
    elif core.leader:
        core.forwarded.waiting.append(ctx)
    else:
        core.reads_failed.append(ctx)


@wraps(RaftCore, "snapshot_restored")
def _second_snapshot_forgotten(original: Function, core: RaftCore, meta: Any) -> None:
    original(core, meta)
    core.installing = None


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


@replaces(election, "_learn_commit")
def _commit_of_any_term(core: RaftCore, message: Any) -> None:
    if core.commit < message.commit <= core.log.last and core.role is not Role.LEADER:
        core.commit = message.commit


@replaces(election, "_count_late_vote")
def _late_vote_among_pre_votes(core: RaftCore, voter: int) -> None:
    core.election.votes[voter] = True
    granted = {member: True for member, vote in core.election.votes.items() if vote}
    votes = core.election.pre_votes | granted
    if vote_result(core.membership.voters, votes) is VoteResult.WON:
        election._become_leader(core)


@replaces(election, "suspect_leader")
def _one_refusal_suffices(core: RaftCore) -> None:
    if election.may_campaign(core):
        election.start_election(core, forced=True)


@wraps(RaftCore, "step")
def _refusal_overrides_log_check(original: Function, core: RaftCore, message: Any) -> None:
    state = core.election
    in_failover = state.suspects_leader or state.retries_split_vote
    if in_failover and isinstance(message, PreVote | Vote):
        message = message._replace(last_index=core.log.last, last_term=core.log.last_term())
    original(core, message)


def _committed_entries_skipped() -> list[Patch]:
    return [(replication, "_differs", lambda core, index, term: False)]


@wraps(replication, "_contradicts_commit")
def _any_difference_stops(original: Function, core: RaftCore, message: Append) -> Any:
    return original(core, message._replace(commit=core.commit))


HISTORY: Final = "tests/core/raft/test_history.py"
DEADLOCK: Final = f"{REGRESSIONS}::test_longer_log_wins_against_a_higher_term"

MUTANTS: Final = (
    define(
        "answer before sync", "A single member responds before its log is on disk.",
        _respond_before_sync,
        SimRuns(
            ROUGH._replace(
                members=1, faults=("cut power",), fault_every_ms=1000, think_ms=5, clients=8
            ),
            "Violation: (member 1 (applies|recovered less)|acknowledged, yet in no log)",
        ),
        ProcessRun("power cut of one", 1, "the model says|no order|acknowledged|began after"),
    ),
    define(
        "own log counted early",
        "The leader counts its own entries towards the quorum before it has synced them.",
        _own_log_counted_early,
        OneTest(f"{REGRESSIONS}::test_single_member_commits_only_durable_entries", r"commit == 2"),
        origin="single-member early ack",
    ),
    define(
        "skip the own-term commit rule",
        "Entries of earlier terms are committed by counting replicas.",
        _skip_own_term_rule,
        SimRuns(
            ROUGH._replace(
                members=5, faults=(*CUTS, "kill leader", "isolate leader"),
                fault_every_ms=250, max_append_bytes=300, max_inflight_appends=2, tick_ms=29,
                election_ticks=9,
            ),
            "by counting",
        ),
        OneTest(
            f"{REGRESSIONS}::test_old_term_entries_are_not_counted_as_committed",
            "commit == 1",
        ),
        origin="counting old-term entries as committed",
    ),
    define(
        "two votes", "A member votes twice in one term.",
        _vote_twice,
        SimRuns(
            ROUGH._replace(tick_ms=29, clients=2, safety_ms=1000),
            "both lead term|two leaders in one term",
            script=(at(50, "start election", members=[1, 2]),),
        ),
    ),
    define(
        "vote for a shorter log", "A member grants its vote without comparing logs.",
        _vote_for_shorter_log,
        # Followers ignore entries that contradict their commits, so clients only see an outage.
        SimRuns(ROUGH._replace(check_core=True), "committed entry"),
        scenario("election_needs_the_better_log", "entries up to 4 differ"),
    ),
    define(
        "one refusal suffices",
        "A single member whose connection to the leader is refused forces an election.",
        _one_refusal_suffices,
        scenario("failover_needs_a_majority", "expect 1 role leader"),
        OneTest(
            "tests/harness/sim/test_failover.py::test_false_alarm_at_a_minority_causes_no_election",
            "term", (5,),
        ),
        ProcessRun("connections refused", 3, "terms because of refusals"),
    ),
    define(
        "refusal overrides the log check",
        "A member whose leader is reported down votes without comparing logs.",
        _refusal_overrides_log_check,
        SimRuns(
            ROUGH._replace(
                refusals=True, faults=("kill leader", "slow link", "clog"), check_core=True
            ),
            "committed entry",
        ),
        scenario("failover_to_the_longer_log", "a committed entry differs"),
    ),
    define(
        "promise before sync", "Votes and append replies are sent before they are durable.",
        _send_before_sync,
        SimRuns(ROUGH, "promises what it has not saved|data was lost|applies Entry"),
    ),
    define(
        "vote in a known term before sync",
        "A vote is sent before it is durable if its term is already on disk.",
        _known_term_vote_before_sync,
        SimRuns(
            ROUGH._replace(
                members=5, tick_ms=29, election_ticks=4, fault_every_ms=150,
                faults=("kill leader", "isolate leader", "start election"),
            ),
            "promises what it has not saved: VoteReply",
        ),
    ),
    define(
        "snapshot accepted early", "A received snapshot is acknowledged before it is adopted.",
        _snapshot_accepted_early,
        SimRuns(
            ROUGH._replace(snapshot_keep_entries=1, think_ms=10, faults=("long partition",)),
            "promises what it has not saved: AppendReply",
        ),
    ),
    define(
        "vote not persisted", "A restart loses the member's vote.",
        _vote_not_persisted,
        SimRuns(ROUGH, "recovered less than its storage had confirmed"),
    ),
    define(
        "heartbeat beyond match", "A heartbeat carries a commit index beyond the follower's log.",
        _heartbeat_beyond_match,
        SimRuns(ROUGH, "data was lost"),
    ),
    define(
        "commit clipped", "A member that has lost acknowledged entries keeps running without them.",
        _commit_clipped,
        OneTest(
            f"{REGRESSIONS}::test_commit_beyond_the_log_is_reported_as_data_loss",
            "DID NOT RAISE",
        ),
        origin="commit beyond the log after data loss",
    ),
    define(
        "other history ignored",
        "A member skips the entries up to its commit index without comparing their terms.",
        _committed_entries_skipped,
        OneTest(
            f"{HISTORY}::test_member_ahead_of_a_rolled_back_majority_stops",
            "DID NOT RAISE|differs from what is committed",
        ),
    ),
    define(
        "delayed append stops a member",
        "An uncommitted entry of a deposed leader counts as proof of another history.",
        _any_difference_stops,
        OneTest(f"{HISTORY}::test_delayed_append_of_a_deposed_leader_is_no_proof", "two histories"),
    ),
    define(
        "read without a round", "The leader serves quorum reads without confirming its leadership.",
        _read_without_round,
        # With check-quorum a leader that is cut off steps down almost before it is overtaken.
        SimRuns(
            ROUGH._replace(
                check_quorum=False, faults=("one-way partition", "isolate leader", "partition"),
                fault_every_ms=800, think_ms=10, clients=8,
            ),
            "comes before it",
        ),
        OneTest(f"{REGRESSIONS}::test_deposed_leader_serves_no_read", "not in cluster.hosts"),
        origin="stale leader read",
    ),
    define(
        "second snapshot forgotten",
        "A snapshot that arrives while another is being installed counts as installed.",
        _second_snapshot_forgotten,
        OneTest(
            f"{REGRESSIONS}::test_second_snapshot_is_installed_after_the_first",
            "compacted an unapplied entry",
        ),
        origin="two quick snapshots",
    ),
    define(
        "lower-term pre-vote ignored", "A pre-vote of a lower term gets no response.",
        _lower_term_pre_vote_ignored,
        OneTest(DEADLOCK, "there is no leader", (True,)),
        OneTest(f"{REGRESSIONS}::test_pre_vote_from_a_lower_term_gets_a_rejection", "sent"),
        origin="pre-vote from a lower term ignored",
    ),
    define(
        "lower-term append ignored",
        "An append of a lower term gets no response, so a member with a higher term never "
        "rejoins.",
        _lower_term_append_ignored,
        SimRuns(
            CALM,
            "did not agree|acknowledge no write",
            script=situations.FOLLOWER_RUNS_AHEAD,
        ),
        origin="lower-term append ignored under CheckQuorum",
    ),
    define(
        "refusal shows no term",
        "A rejected pre-vote does not report the voter's term to the candidate.",
        _rejection_shows_no_term,
        OneTest(DEADLOCK, "there is no leader", (True,)),
        scenario("prevote_from_a_lower_term", "expect 1 term 3"),
        origin="long-log/low-term against short-log/high-term deadlock",
    ),
    define(
        "refusal tells no commit",
        "A removed member with the longer log rejects a vote without reporting that its removal "
        "is committed.",
        _rejection_carries_no_commit,
        OneTest(
            f"{REGRESSIONS}::test_removed_member_with_longer_log_does_not_block_election",
            "role is Role.LEADER",
        ),
        origin="long-log/low-term against short-log/high-term deadlock",
    ),
    define(
        "commit index of another entry",
        "A member adopts the commit index of an election message without comparing terms.",
        _commit_of_any_term,
        scenario("vote_commit_index_needs_the_same_term", "entries up to 3 differ"),
    ),
    define(
        "late vote among pre-votes", "A late vote is counted together with pre-votes.",
        _late_vote_among_pre_votes,
        scenario("slow_election_late_vote_is_not_added_to_pre_votes", "leads the same term"),
    ),
)  # fmt: skip
