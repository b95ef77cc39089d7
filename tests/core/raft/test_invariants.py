"""Each invariant check detects the violation that it exists for."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from kvraft.core.raft import invariants
from kvraft.core.raft.core import RaftCore, Role
from kvraft.core.raft.entry import Entry, Membership
from kvraft.core.raft.invariants import InvariantViolation
from tests.core.raft.cluster import Cluster


def working() -> Cluster:
    cluster = Cluster((1, 2, 3))
    cluster.elect(1)
    cluster.propose(1, b"a", b"b")
    cluster.tick(1)
    return cluster


def commit_beyond_log(core: RaftCore) -> None:
    core.commit = core.log.last + 1


def applied_beyond_commit(core: RaftCore) -> None:
    core.applied = core.commit + 1


def durable_beyond_log(core: RaftCore) -> None:
    core.log.durable = core.log.last + 1


def gap_in_log(core: RaftCore) -> None:
    core.log.entries[-1] = core.log.entries[-2]


def decreasing_term(core: RaftCore) -> None:
    core.log.entries[-2] = core.log.entries[-2]._replace(term=9)


def leader_voted_for_other(core: RaftCore) -> None:
    core.vote = 3


def leader_not_a_voter(core: RaftCore) -> None:
    core.membership = Membership((2, 3), ())


def match_reaches_next(core: RaftCore) -> None:
    core.progress[2].match = core.progress[2].next


def wrong_inflight_bytes(core: RaftCore) -> None:
    core.progress[2].inflight_bytes += 1


@pytest.mark.parametrize(
    "corrupt",
    [
        commit_beyond_log,
        applied_beyond_commit,
        durable_beyond_log,
        gap_in_log,
        decreasing_term,
        leader_voted_for_other,
        leader_not_a_voter,
        match_reaches_next,
        wrong_inflight_bytes,
    ],
)
def test_check_detects_a_corrupt_core(corrupt: Callable[[RaftCore], None]) -> None:
    core = working().core(1)
    invariants.check(core)
    corrupt(core)
    with pytest.raises(InvariantViolation):
        invariants.check(core)


@pytest.mark.parametrize(
    "change",
    [
        {"term": 1},
        {"commit": 1},
        {"applied": 1},
        {"vote": 3},
        {"leader": 3},
        {"role": Role.CANDIDATE},
        {"last": 1},
    ],
    ids=str,
)
def test_check_delta_detects_an_invalid_transition(change: dict[str, int]) -> None:
    before = invariants.observe(working().core(1))
    invariants.check_delta(before, before)
    with pytest.raises(InvariantViolation):
        invariants.check_delta(before, before._replace(**change))


def second_leader(cluster: Cluster) -> None:
    cluster.core(2).role = Role.LEADER


def other_entry(cluster: Cluster) -> None:
    log = cluster.core(2).log
    log.entries[-1] = Entry(log.last_term(), log.last, 0, b"other")


def missing_entry(cluster: Cluster) -> None:
    cluster.core(1).log.truncate(2)
    cluster.core(1).commit = 2


def other_membership(cluster: Cluster) -> None:
    cluster.core(3).membership = Membership((1, 2), ())


@pytest.mark.parametrize("corrupt", [second_leader, other_entry, missing_entry, other_membership])
def test_check_cluster_detects_members_that_disagree(corrupt: Callable[[Cluster], None]) -> None:
    cluster = working()
    cores = [host.core for host in cluster.up()]
    invariants.check_cluster(cores)
    corrupt(cluster)
    with pytest.raises(InvariantViolation):
        invariants.check_cluster(cores)
