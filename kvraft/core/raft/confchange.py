"""The effect of one membership change on a membership.

Pure functions. Proposing is strict (`check`), applying is total (`apply`): every member must reach
the same membership for any entry, so a change that is invalid when it is applied changes nothing.
The core decides whether a change may be proposed *now*.

Invariants: a change adds or removes at most one voter, so old and new majorities overlap; the last
voter can be removed only if that leaves no learners without a leader.

Thesis: 4.1 (single-server changes), 4.2.1 (learners first).
"""

from kvraft.core.raft.entry import ConfChange, ConfChangeKind, Membership
from kvraft.core.raft.errors import Refused


def validation_error(membership: Membership, change: ConfChange) -> str | None:
    """Return why a change is invalid for this membership; None if it is valid."""
    voters, learners = membership
    member = change.member
    kind = change.kind
    known = member in voters or member in learners
    if kind in (ConfChangeKind.ADD_VOTER, ConfChangeKind.ADD_LEARNER):
        if kind == ConfChangeKind.ADD_LEARNER and not voters:
            return f"{member:x} cannot be a learner: the cluster has no voter"
        return f"{member:x} is already a member" if known else None
    if not known:
        return f"{member:x} is not a member"
    if kind == ConfChangeKind.PROMOTE and member in voters:
        return f"{member:x} is already a voter"
    if kind == ConfChangeKind.REMOVE and voters == (member,) and learners:
        return f"{member:x} is the last voter, and the learners need a leader"
    return None


def check(membership: Membership, change: ConfChange) -> None:
    """Raise Refused if this change is invalid for this membership."""
    reason = validation_error(membership, change)
    if reason is not None:
        raise Refused(reason)


def apply(membership: Membership, change: ConfChange) -> Membership:
    """Return the membership after a change; unchanged if the change is invalid."""
    if validation_error(membership, change) is not None:
        return membership
    voters, learners = set(membership.voters), set(membership.learners)
    kind = change.kind
    if kind == ConfChangeKind.ADD_LEARNER:
        learners.add(change.member)
    elif kind == ConfChangeKind.REMOVE:
        voters.discard(change.member)
        learners.discard(change.member)
    elif kind in (ConfChangeKind.ADD_VOTER, ConfChangeKind.PROMOTE):
        learners.discard(change.member)
        voters.add(change.member)
    else:
        return membership
    return Membership(tuple(sorted(voters)), tuple(sorted(learners)))
