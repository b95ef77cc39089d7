"""Mutants of the handling of slow or hung disks: they hold up the cluster, or leadership flaps."""

from typing import Any, Final

from jepsen_like.mutants.mutant import (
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
from jepsen_like.mutants.situations import at, cut
from jepsen_like.sim.config import MIXED_FAULTS, SimConfig
from jepsen_like.sim.progress import IDLE_CLOCK_BEHIND, IDLE_CLOCK_CHANGE, IDLE_HUNG_DISK
from jepsen_like.sim.slow_elections import LEADER_KILLED
from kvraft.core.raft import disk_lag, election, replication
from kvraft.core.raft.core import RaftCore
from kvraft.core.raft.disk_lag import DiskLag
from kvraft.core.raft.message import PreVote
from kvraft.core.raft.progress import Progress
from kvraft.core.replica import appender
from kvraft.core.replica.proposals import ProposalTable
from kvraft.core.replica.staleness import Staleness
lazy from kvraft.core.raft.log import RaftLog

SICK_DISK: Final = "tests/core/replica/test_sick_disk.py"


def _during(fault: str, expects: str, *, at_leader: bool = True) -> SimRuns:
    config = SimConfig(safety_ms=500, clients=2, check_core=False, progress_fault=fault)
    return SimRuns(config._replace(progress_at_leader=at_leader), expects)


def _no_idle_stamps() -> list[Patch]:
    return [(appender, "_IDLE_STAMP_INTERVAL_NS", 1 << 62)]


@replaces(DiskLag, "tick")
def _never_transfers(lag: DiskLag, log: RaftLog, *indexes: int) -> bool:
    return False


@replaces(DiskLag, "tick")
def _transfers_when_behind(lag: DiskLag, log: RaftLog, quorum_index: int, _: int) -> bool:
    return quorum_index > log.durable + 1


@wraps(DiskLag, "tick")
def _ignores_followers(original: Function, lag: DiskLag, log: RaftLog, *indexes: int) -> bool:
    return bool(original(lag, log, log.last, log.last))


@replaces(Progress, "is_saturated")
def _never_saturated(progress: Progress) -> bool:
    return False


@replaces(DiskLag, "_estimate_cost")
def _transfer_is_free(lag: DiskLag, log: RaftLog, quorum_index: int) -> None:
    """The estimate stays 0."""


@replaces(ProposalTable, "drop_completed")
def _keeps_completed_writes(table: ProposalTable) -> None:
    """They stay queued until a leader is known."""


def _no_hung_backoff() -> list[Patch]:
    return [(disk_lag, "MAX_HUNG_BACKOFF", 1)]


@wraps(replication, "tick_leader")
def _transfer_ends_early(original: Function, core: RaftCore) -> None:
    core.leadership.transfer_elapsed = max(core.leadership.transfer_elapsed, 0)
    original(core)


@replaces(RaftCore, "is_term_durable")
def _term_counts_as_durable(core: RaftCore) -> bool:
    return True


def _syncs_count_against_timeout() -> list[Patch]:
    """The election's code ignores the disk; replies still wait for it."""
    is_durable = RaftCore.is_term_durable

    def reply(core: RaftCore, message: Any) -> None:
        (core.messages if is_durable(core) else core.messages_after_persist).append(message)

    return [*_term_counts_as_durable(), (RaftCore, "reply", reply)]


@replaces(election, "_count_late_vote")
def _late_vote_dropped(core: RaftCore, voter: int) -> None:
    """As if the timeout had ended the election."""


@wraps(RaftCore, "step")
def _pre_vote_during_sync(original: Function, core: RaftCore, message: Any) -> None:
    if isinstance(message, PreVote) and message.term > core.term and not core.is_term_durable():
        core.reply(election._pre_vote_reply(core, message.sender, message.term, granted=True))
    original(core, message)


@replaces(election, "extend_timer")
def _timer_only_paused(core: RaftCore) -> None:
    core.election.timeout += 1


@replaces(election, "_yield_to_rival")
def _never_yields(core: RaftCore) -> None:
    """The timer runs on."""


@wraps(RaftCore, "__init__")
def _campaigns_late(original: Function, core: RaftCore, *arguments: Any, **options: Any) -> None:
    original(core, *arguments, **options)
    core.election.timeout = 12 * core.settings.election_ticks


@replaces(replication, "reached_by_majority")
def _commit_needs_all(values: list[int]) -> int:
    return min(values)


@replaces(Staleness, "_on_barrier")
def _failed_barrier_counts(staleness: Staleness, began_tick: int, _: object) -> None:
    staleness._current_tick = began_tick


@wraps(Staleness, "tick")
def _sole_voter_waits(original: Function, staleness: Staleness) -> None:
    if len(staleness._replica.members) > 1:
        original(staleness)


MUTANTS: Final = (
    define(
        "sole voter waits for its full disk",
        "A single member whose disk is full keeps its writes waiting until they time out.",
        _sole_voter_waits,
        OneTest(
            "tests/core/replica/test_staleness.py"
            "::test_write_that_waits_for_full_disks_names_the_disk",
            "is_prompt",
            (1, True),
        ),
    ),
    define(
        "late first campaign",
        "A member that has started waits 12 election timeouts before it campaigns.",
        _campaigns_late,
        _during("", "acknowledge no write within 10 election timeouts"),
        SimRuns(
            SimConfig(safety_ms=500, clients=2),
            "beside a damaged disk",
            script=(at(100, "read error", member=3, chance=0),),
        ),
    ),
    define(
        "commit needs all voters",
        "A leader commits an entry only once every voter has it.",
        _commit_needs_all,
        _during(MIXED_FAULTS, "acknowledge no write .* with the faults"),
        SimRuns(SimConfig(safety_ms=3000, clients=2, change_every_ms=400), "in a bare majority"),
    ),
    define(
        "failed barrier counts as current",
        "With --member-max-behind, a member that is cut off keeps serving its clients.",
        _failed_barrier_counts,
        SimRuns(
            SimConfig(safety_ms=6000, clients=2, max_behind_s=1, request_timeout_ms=200),
            "was applied more than 1 s ago",
            script=(cut(2500, [3], [1, 2]),),
        ),
    ),
    define(
        "syncs count against the election timeout",
        "A member campaigns again while it is still writing its term or vote.",
        _syncs_count_against_timeout,
        _during(LEADER_KILLED, "no leader commits|an election takes"),
        scenario("slow_election_candidate_waits_for_its_own_sync", "expect 1 term 2"),
    ),
    define(
        "late vote dropped",
        "A vote does not count if the voter's sync has outlasted the candidate's timeout.",
        _late_vote_dropped,
        scenario("slow_election_late_vote_counts", "expect 1 role leader"),
    ),
    define(
        "pre-vote during a sync",
        "A member that is writing its vote grants a pre-vote, which deposes the winner.",
        _pre_vote_during_sync,
        scenario("slow_election_voter_grants_no_pre_vote", "expect (1 role leader|2 term 2)"),
    ),
    define(
        "timeout ignores slow syncs",
        "After a slow sync, a candidate waits no longer for its votes than on a fast disk.",
        _timer_only_paused,
        scenario("slow_election_waits_for_a_rival", "expect 2 term 2"),
    ),
    define(
        "no time for a rival's sync",
        "After a split vote on slow disks, a member campaigns while its rival writes its vote.",
        _never_yields,
        scenario("slow_election_waits_for_a_rival", "expect 2 term 2"),
    ),
    define(
        "transfer at any cost",
        "A leader resigns although the election on its followers' slow disks costs more.",
        _transfer_is_free,
        _during("the slowest disk at the leader", "leadership flaps with the slowest disk"),
    ),
    define(
        "no backoff for hung disks",
        "If the load of leading stalls any disk, each leader resigns as quickly as the first.",
        _no_hung_backoff,
        OneTest(f"{SICK_DISK}::test_transfers_back_off_if_leading_stalls_any_disk", "<= 3"),
    ),
    define(
        "transfer ends before its syncs",
        "A resigning leader appends entries again before its successor has written its vote.",
        _transfer_ends_early,
        OneTest(
            f"{SICK_DISK}::test_hung_leader_hands_over_to_slow_followers_in_one_term",
            "disk_transfers",
            (14,),
        ),
    ),
    define(
        "no transfer from a faulty disk",
        "A leader whose disk hangs or is slow stays leader.",
        _never_transfers,
        _during("hung disk", "no healthy member leads"),
        _during("slow disk", "no healthy member leads"),
        ProcessRun("disk of the leader hangs", 3, "no healthy member leads"),
    ),
    define(
        "no timestamps in an idle cluster",
        "A leader stamps log time only when a key is about to expire.",
        _no_idle_stamps,
        _during(IDLE_HUNG_DISK, "no healthy member leads"),
        _during(IDLE_CLOCK_BEHIND, "a key does not expire"),
        _during(IDLE_CLOCK_CHANGE, "s early"),
    ),
    define(
        "transfer on every slow sync",
        "A leader transfers leadership as soon as its disk is behind those of the others.",
        _transfers_when_behind,
        _during("one slow sync", "leadership flaps with one slow sync"),
    ),
    define(
        "transfer although all disks are slow",
        "A leader judges its disk without comparing it with those of its followers.",
        _ignores_followers,
        _during("all disks slow", "leadership flaps with all disks slow"),
    ),
    define(
        "heartbeats reopen the window",
        "Each heartbeat reply lets a leader send more entries to a follower whose disk hangs.",
        _never_saturated,
        _during("hung disk", "unwritten bytes, with a hung disk", at_leader=False),
    ),
    define(
        "timed-out writes stay queued",
        "A member without a leader keeps the writes that have timed out.",
        _keeps_completed_writes,
        _during("partition", "keeps a write that has ended"),
    ),
)
