"""The Raft status of a replica as one immutable value, like `raft.Status` in etcd.

Code outside `kvraft.core` reads this value instead of the attributes of `RaftCore`. The exceptions
are the driver and the feeds of observers, which run for every batch of entries.
"""

from typing import Final, NamedTuple

from kvraft.core.raft.core import Role
lazy from kvraft.core.replica.replica import Replica

_STATE_NAMES: Final = {Role.LEADER: "StateLeader", Role.FOLLOWER: "StateFollower"}


class RaftStatus(NamedTuple):
    """The view that one member or observer has of its cluster at one moment."""

    member_id: int
    role: Role
    term: int
    vote: int  # 0: no vote in this term
    leader: int  # 0: no known leader
    last_index: int
    commit_index: int
    applied_index: int
    voters: tuple[int, ...]
    learners: tuple[int, ...]

    @property
    def is_leader(self) -> bool:
        return self.role is Role.LEADER

    @property
    def state_name(self) -> str:
        """The role as etcd 2.3 names it, which has no pre-candidates."""
        return _STATE_NAMES.get(self.role, "StateCandidate")


def status_of(replica: Replica) -> RaftStatus:
    core = replica.core
    return RaftStatus(
        member_id=core.member_id,
        role=core.role,
        term=core.term,
        vote=core.vote,
        leader=core.leader,
        last_index=core.log.last,
        commit_index=core.commit,
        applied_index=replica.applied_index,
        voters=core.membership.voters,
        learners=core.membership.learners,
    )
