"""Each invariant check detects the violation that it exists for."""

from collections import deque
from operator import attrgetter

import pytest

from kvraft.core.raft import invariants
from kvraft.core.raft.backlog import Backlog
from kvraft.core.raft.core import Role
from kvraft.core.raft.entry import Entry, Membership, SnapshotMeta
from kvraft.core.raft.invariants import WINDOW, InvariantViolation
from kvraft.core.raft.log import RaftLog
from kvraft.core.raft.read_index import ReadRound
from kvraft.core.raft.settings import RaftSettings
from tests.core.raft.cluster import Cluster
from tests.core.raft.drive import THREE, member


def working() -> Cluster:
    """Member 1 leads term 2 from entry 2 on, and all have applied the entries up to 4."""
    cluster = Cluster((1, 2, 3))
    cluster.elect(1)
    cluster.propose(1, b"a", b"b")
    cluster.tick(1)
    return cluster


def changed(core, changes):
    """Set fields by their paths. `peer` is the progress of member 2."""
    for path, value in changes.items():
        root = core.progress[2] if path.startswith("peer.") else core
        owner, _, name = path.removeprefix("peer.").rpartition(".")
        setattr(attrgetter(owner)(root) if owner else root, name, value)
    return core


def expect(violation, check, *arguments):
    """`violation` is a part of the message, or None if the check must pass."""
    if violation is None:
        assert check(*arguments) is None
    else:
        with pytest.raises(InvariantViolation, match=violation):
            check(*arguments)


def log_of(*terms, base=1):
    entries = [Entry(term, index, 0, b"x") for index, term in enumerate(terms, base + 1)]
    return RaftLog(base, 1, entries)


def backlog(position=0, loaded=0, is_waiting=False):
    made = Backlog(log_of(base=9), position)
    if is_waiting:
        made.source(9)
        made.position = position
    if loaded:
        made._loaded = log_of(base=loaded)
    return made


SNAPSHOT = SnapshotMeta(4, 2, THREE)
UNAPPLIED = {"applied": 1, "delivered": 1}
NEW_LEADER = {**UNAPPLIED, "commit": 1}
ROUND = deque([ReadRound(1, 1, [])])
CANDIDATE = {"role": Role.CANDIDATE, "leader": 0, "vote": 2}
PRE_CANDIDATE = {"role": Role.PRE_CANDIDATE, "leader": 0}
MISPLACED = [Entry(2, 2, 0, b""), Entry(2, 3, 0, b""), Entry(2, 3, 0, b"")]
LONG = [2] * (WINDOW - 1)

ON_A_FOLLOWER = [
    ({"commit": 5}, "commit beyond the log"),
    ({"applied": 5}, "applied beyond commit"),
    ({"commit": 3}, "applied beyond commit"),
    ({"log.durable": 3}, "delivered an entry that is not durable"),
    ({"applied": 0}, "compacted an unapplied entry"),
    ({"applied": 0, "log.durable": 3, "installing": SNAPSHOT}, None),
    ({"log.durable": 5}, "out of order"),
    ({"log.persisting_index": 5}, "out of order"),
    ({"log.compacted": 2}, "a compacted entry is in memory"),
    ({"log.sizes": [0]}, "sizes do not match"),
    ({"log.last": 5}, "indexes do not match"),
    ({"term": 1}, "an entry of a later term"),
    ({"log.entries": MISPLACED}, "entry 4 out of place"),
    ({"log": log_of(2, 1, 2)}, "the term decreases at entry 3"),
    ({"log": log_of(2, 1, *[2] * (WINDOW - 2))}, "the term decreases at entry 3"),
    ({"log": log_of(2, 1, *[2] * (WINDOW - 1))}, None),
    ({**UNAPPLIED, "log.configs": deque([3, 2])}, "changes out of order"),
    ({"log.configs": deque([4])}, "a pending change is applied or missing"),
    ({"log.configs": deque([5])}, "a pending change is applied or missing"),
    ({"log.configs": deque([4]), "installing": SNAPSHOT}, None),
    ({**NEW_LEADER, "log.configs": deque([2, 4])}, "two uncommitted changes"),
    ({**UNAPPLIED, "commit": 2, "log.configs": deque([2, 4])}, None),
    ({"replay": backlog(loaded=5)}, "an uncommitted entry was read back"),
    ({"replay": backlog(loaded=4)}, None),
    ({"replay": backlog(loaded=4, is_waiting=True)}, "holds entries while it waits"),
    ({"replay": backlog(is_waiting=True)}, None),
    ({"election.votes": {2: True}}, "votes without a candidacy"),
    ({**CANDIDATE, "election.pre_votes": {2: True}}, "pre-votes without a pre-vote"),
    ({**PRE_CANDIDATE, "election.retries_split_vote": True}, "a retry without a candidacy"),
    ({"leader": 0, "election.suspects_leader": True}, "a suspicion without another leader"),
    ({"election.poll": {2: True}}, "a poll without a suspicion"),
    ({"leadership.progress": {1: None}}, "a non-leader tracks progress"),
    ({"leader": 2}, "follows itself"),
    ({**CANDIDATE, "vote": 1}, "a candidate that votes for another"),
    ({**CANDIDATE, "leader": 1}, "a candidate with a leader"),
    ({**CANDIDATE, "membership": Membership((1, 3), (2,))}, "a candidate that is not a voter"),
]
ON_THE_LEADER = [
    ({"election.votes": {1: True}}, "votes without a candidacy"),
    ({"election.suspects_leader": True}, "a suspicion without another leader"),
    ({"leader": 3}, "a leader that follows another"),
    ({"vote": 3}, "a leader without its own vote"),
    ({"membership": Membership((2, 3), ())}, "a leader that is not a voter"),
    ({"membership": Membership((1, 2), ())}, "progress of the wrong members"),
    ({"leadership.term_start_index": 1}, "first entry has another term"),
    ({**NEW_LEADER, "leadership.reads.rounds": ROUND}, "before the term's first commit"),
    ({**NEW_LEADER, "log.configs": deque([2])}, "before the term's first commit"),
    ({"peer.match": 5}, "next does not follow match"),
    ({"peer.match": 5, "peer.next": 6}, "a follower has more than the leader"),
    ({"peer.next": 6}, "next is beyond the log"),
    ({"peer.inflight_bytes": 1}, "in-flight bytes"),
    ({"peer.backlog": backlog(position=5)}, "a backlog is beyond the log"),
    ({"peer.backlog": backlog(position=4)}, None),
    ({"peer.backlog": backlog(loaded=5)}, "an uncommitted entry was read back"),
]


@pytest.mark.parametrize(("changes", "violation"), ON_A_FOLLOWER)
def test_check_of_a_follower(changes, violation) -> None:
    expect(violation, invariants.check, changed(working().core(2), changes))


@pytest.mark.parametrize(("changes", "violation"), ON_THE_LEADER)
def test_check_of_the_leader(changes, violation) -> None:
    expect(violation, invariants.check, changed(working().core(1), changes))


def test_check_can_skip_the_entries() -> None:
    expect(None, invariants.check, changed(working().core(2), {"log.entries": MISPLACED}), False)


@pytest.mark.parametrize(
    ("change", "violation"),
    [
        ({}, None),
        ({"term": 1}, "the term decreased"),
        ({"commit": 1}, "the commit index decreased"),
        ({"applied": 1}, "the applied index decreased"),
        ({"vote": 3}, "a second vote"),
        ({"leader": 3}, "a second leader"),
        ({"role": Role.CANDIDATE}, "a leader turned candidate"),
        ({"last": 1}, "a leader shortened its log"),
    ],
    ids=str,
)
def test_check_delta(change, violation) -> None:
    before = invariants.observe(working().core(1))
    expect(violation, invariants.check_delta, before, before._replace(**change))


@pytest.mark.parametrize(
    ("changes", "violation"),
    [
        ({}, None),
        ({"role": Role.LEADER}, "leads the same term"),
        ({"commit": 5}, "the leader lacks a committed entry"),
        ({"log": log_of(1, 1, 1)}, "a committed entry differs"),
        ({"membership": Membership((1, 2), ())}, "a different membership"),
        ({"log": log_of(2, 2, 2)}, "entries up to 4 differ"),
    ],
)
def test_check_cluster(changes, violation) -> None:
    cluster = working()
    changed(cluster.core(2), changes)
    expect(violation, invariants.check_cluster, [host.core for host in cluster.up()])


def test_a_leader_needs_only_the_commits_of_members_up_to_its_term() -> None:
    cluster = working()
    cores = [changed(cluster.core(3), {"term": 3, "commit": 5}), cluster.core(1), cluster.core(2)]
    expect(None, invariants.check_cluster, cores)
    cluster.core(2).commit = 5
    expect("the leader lacks a committed entry", invariants.check_cluster, cores)


@pytest.mark.parametrize(
    ("one", "other", "commit", "violation"),
    [
        ((1, 2), (1, 3), 2, None),
        ((1, 2), (1, 3), 3, "entries up to 3 differ"),
        ((2,), (3,), 1, None),
        ((2,), (3,), 2, "entries up to 2 differ"),
        ((1, 2, 3), (2, 2, 4), 1, "entries up to 3 differ"),
        ((1, *LONG), (2, *LONG), 1, "differ"),
        ((1, 2, *LONG), (2, 2, *LONG), 1, None),
    ],
)
def test_logs_match_up_to_their_last_common_entry(one, other, commit, violation) -> None:
    cores = [changed(member(terms=terms), {"commit": commit}) for terms in (one, other)]
    expect(violation, invariants.check_cluster, cores)


def test_blank_voter_may_count_as_started_only_if_it_was_wiped():
    cluster = Cluster((1, 2, 3), settings=RaftSettings(1, initial_term=1))
    cores = [host.core for host in cluster.up()]
    expect(None, invariants.check_intact, cores, ())
    cluster.core(1).set_started(frozenset({2}))
    expect("member 2: an intact voter counts as emptied at 1", invariants.check_intact, cores, ())
    expect(None, invariants.check_intact, cores, {2})
