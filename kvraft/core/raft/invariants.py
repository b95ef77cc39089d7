"""Invariants of one core, between two moments of one core, and among all cores.

For tests and simulators: a violation means that the consensus core or its driver is wrong, not
that a fault happened. The checks look at the ends of logs only (`WINDOW`), so that they can
run after every simulated step; nothing here changes a core.

Paper: figure 3 (the five properties).
"""

from collections.abc import Container, Sequence
from itertools import combinations
from typing import Final, NamedTuple

from kvraft.core.raft import emptied
from kvraft.core.raft.ready import Role
lazy from kvraft.core.raft.backlog import Backlog
lazy from kvraft.core.raft.core import RaftCore

WINDOW: Final = 64


class InvariantViolation(Exception):
    """A safety property of Raft does not hold."""


class CoreState(NamedTuple):
    """The state that `check_delta` compares."""

    member: int
    term: int
    vote: int
    leader: int
    role: Role
    commit: int
    applied: int
    last: int


def observe(core: RaftCore) -> CoreState:
    """Capture a core's state, to be compared with a later one."""
    return CoreState(
        core.member_id,
        core.term,
        core.vote,
        core.leader,
        core.role,
        core.commit,
        core.applied,
        core.log.last,
    )


def _violation(member: int, what: str) -> InvariantViolation:
    return InvariantViolation(f"member {member:x}: {what}")


def check(core: RaftCore, entries: bool = True) -> None:
    """Raise InvariantViolation unless this core's state is consistent.

    `entries` may be False if the log's entries are those of an earlier check.
    """
    me, log = core.member_id, core.log
    if core.commit > log.last:
        raise _violation(me, "commit beyond the log")
    if not core.applied <= core.delivered <= core.commit:
        raise _violation(me, "applied beyond commit")
    if core.installing is None:
        if core.delivered > log.durable:
            raise _violation(me, "delivered an entry that is not durable")
        if log.compacted > core.applied:
            raise _violation(me, "compacted an unapplied entry")
    if not log.durable <= log.persisting_index <= log.last:
        raise _violation(me, "durable, persisting and last index out of order")
    if log.compacted >= log.first:
        raise _violation(me, "a compacted entry is in memory")
    if len(log.sizes) != len(log.entries) + 1:
        raise _violation(me, "sizes do not match the entries")
    if log.last != log.first + len(log.entries) - 1:
        raise _violation(me, "indexes do not match the entries")
    if log.last_term() > core.term:
        raise _violation(me, "an entry of a later term")
    if entries:
        _check_entries(core)
    if log.configs:
        _check_changes(core)
    _check_backlog(core, core.replay)
    _check_election(core)
    if core.role is Role.LEADER:
        _check_leader(core)
    else:
        _check_non_leader(core)


def _check_election(core: RaftCore) -> None:
    me, role, state = core.member_id, core.role, core.election
    if state.votes and role in (Role.FOLLOWER, Role.LEADER):
        raise _violation(me, "votes without a candidacy")
    if state.pre_votes and role is not Role.PRE_CANDIDATE:
        raise _violation(me, "pre-votes without a pre-vote")
    if state.retries_split_vote and role is not Role.CANDIDATE:
        raise _violation(me, "a retry without a candidacy")
    if state.suspects_leader and core.leader in (0, me):
        raise _violation(me, "a suspicion without another leader")
    if state.poll is not None and not state.suspects_leader:
        raise _violation(me, "a poll without a suspicion")


def _check_non_leader(core: RaftCore) -> None:
    me = core.member_id
    if core.progress:
        raise _violation(me, "a non-leader tracks progress")
    if core.leader == me:
        raise _violation(me, "follows itself")
    if core.role is Role.FOLLOWER:
        return
    if core.role is Role.CANDIDATE and core.vote != me:
        raise _violation(me, "a candidate that votes for another")
    if core.leader:
        raise _violation(me, "a candidate with a leader")
    if me not in core.membership.voters:
        raise _violation(me, "a candidate that is not a voter")


def _check_entries(core: RaftCore) -> None:
    log = core.log
    term = 0
    index = max(log.first, log.last - WINDOW + 1)
    for entry in log.slice(index, log.last):
        if entry.index != index:
            raise _violation(core.member_id, f"entry {index} out of place")
        if entry.term < term:
            raise _violation(core.member_id, f"the term decreases at entry {index}")
        term = entry.term
        index += 1


def _check_changes(core: RaftCore) -> None:
    me, log = core.member_id, core.log
    configs = list(log.configs)
    if configs != sorted(configs):
        raise _violation(me, "changes out of order")
    if core.installing is None and not core.applied < configs[0] <= configs[-1] <= log.last:
        raise _violation(me, "a pending change is applied or missing")
    if len(configs) > 1 and core.commit < configs[-2]:
        raise _violation(me, "two uncommitted changes")


def _check_backlog(core: RaftCore, backlog: Backlog) -> None:
    loaded = backlog.last_loaded()
    if loaded > core.commit:
        raise _violation(core.member_id, "an uncommitted entry was read back")
    if loaded and backlog.is_waiting():
        raise _violation(core.member_id, "a backlog holds entries while it waits for a read")


def _check_leader(core: RaftCore) -> None:
    me, log, reads = core.member_id, core.log, core.leadership.reads
    if core.leader != me:
        raise _violation(me, "a leader that follows another")
    if core.vote != me:
        raise _violation(me, "a leader without its own vote")
    voters, learners = core.membership
    if me not in voters:
        raise _violation(me, "a leader that is not a voter")
    if core.progress.keys() != {*voters, *learners} - {me}:
        raise _violation(me, "progress of the wrong members")
    if log.term_at(core.term_start_index) not in (core.term, -1):
        raise _violation(me, "the leader's first entry has another term")
    if core.commit < core.term_start_index and (
        reads.rounds or any(index >= core.term_start_index for index in log.configs)
    ):
        raise _violation(me, "a change or read before the term's first commit")
    for progress in core.progress.values():
        if progress.match >= progress.next:
            raise _violation(me, "next does not follow match")
        if progress.match > log.last:
            raise _violation(me, "a follower has more than the leader")
        if progress.next > log.last + 1:
            raise _violation(me, "next is beyond the log")
        if sum([size for _, size in progress.inflight]) != progress.inflight_bytes:
            raise _violation(me, "in-flight bytes do not match the window")
    for backlog in core.member_backlogs().values():
        if backlog.position > log.last:
            raise _violation(me, "a backlog is beyond the log")
        _check_backlog(core, backlog)


def check_delta(before: CoreState, after: CoreState) -> None:
    """Raise InvariantViolation unless a core may go from one state to the other."""
    me = after.member
    if after.term < before.term:
        raise _violation(me, "the term decreased")
    if after.commit < before.commit:
        raise _violation(me, "the commit index decreased")
    if after.applied < before.applied:
        raise _violation(me, "the applied index decreased")
    if before.term != after.term:
        return
    if before.vote not in (0, after.vote):
        raise _violation(me, "a second vote in one term")
    if before.leader != after.leader and before.leader and after.leader:
        raise _violation(me, "a second leader in one term")
    if before.role is Role.LEADER:
        if after.role not in (Role.LEADER, Role.FOLLOWER):
            raise _violation(me, "a leader turned candidate")
        if after.last < before.last:
            raise _violation(me, "a leader shortened its log")


def check_cluster(cores: Sequence[RaftCore]) -> None:
    """Raise InvariantViolation unless these members of one cluster agree with each other."""
    leaders: dict[int, int] = {}
    for core in cores:
        if core.role is Role.LEADER:
            other = leaders.setdefault(core.term, core.member_id)
            if other != core.member_id:
                raise _violation(core.member_id, f"{other:x} leads the same term")
            _check_leader_completeness(core, cores)
    for one, another in combinations(cores, 2):
        _check_pair(one, another)


def check_intact(cores: Sequence[RaftCore], wiped: Container[int]) -> None:
    """Raise InvariantViolation if a voter that was never wiped could look emptied after a crash."""
    for intact in cores:
        me = intact.member_id
        # While a snapshot is being installed, the log no longer shows what the disk has.
        if me in wiped or intact.installing is not None or not emptied.is_disk_blank(intact):
            continue
        for core in cores:
            if emptied.emptied_voters(core, {me}):
                raise _violation(me, f"an intact voter counts as emptied at {core.member_id:x}")


def _check_leader_completeness(leader: RaftCore, cores: Sequence[RaftCore]) -> None:
    """Check Leader Completeness: a leader has all entries committed earlier (Paper 5.4.3)."""
    for core in cores:
        if core.term > leader.term:
            continue
        index = core.commit
        if leader.log.last < index:
            raise _violation(leader.member_id, "the leader lacks a committed entry")
        own, known = leader.log.term_at(index), core.log.term_at(index)
        if own != known and -1 not in (own, known):
            raise _violation(leader.member_id, "a committed entry differs")


def _check_pair(one: RaftCore, other: RaftCore) -> None:
    """Check Log Matching, and that the committed entries of two cores are equal (Paper 5.3)."""
    me, a, b = one.member_id, one.log, other.log
    if one.applied == other.applied and one.membership != other.membership:
        raise _violation(me, f"{other.member_id:x} has a different membership")
    agreed = min(a.last, b.last)
    committed = min(one.commit, other.commit)
    while agreed > committed and a.term_at(agreed) != b.term_at(agreed):
        agreed -= 1
    first = max(a.first, b.first, agreed - WINDOW + 1)
    if first <= agreed and a.slice(first, agreed) != b.slice(first, agreed):
        raise _violation(me, f"entries up to {agreed} differ from those of {other.member_id:x}")
