"""Membership changes: any change leaves a valid membership that differs by at most one voter."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvraft.core.raft import confchange
from kvraft.core.raft.entry import ConfChange, ConfChangeKind, Membership
from kvraft.core.raft.errors import Refused

CHANGES = st.builds(
    ConfChange, st.sampled_from(list(ConfChangeKind)), st.integers(1, 6), st.just(b"")
)


@pytest.mark.ci
@given(st.lists(CHANGES, max_size=30))
def test_changes_keep_the_membership_valid(changes: list[ConfChange]) -> None:
    membership = Membership((1,), ())
    for change in changes:
        after = confchange.apply(membership, change)
        assert after.voters or not after.learners
        assert list(after.voters) == sorted(set(after.voters))
        assert list(after.learners) == sorted(set(after.learners))
        assert not set(after.voters) & set(after.learners)
        assert len(set(after.voters) ^ set(membership.voters)) <= 1
        rejected = confchange.validation_error(membership, change) is not None
        assert not rejected or after == membership
        membership = after


@pytest.mark.parametrize(
    ("kind", "member", "voters", "learners"),
    [
        (ConfChangeKind.ADD_VOTER, 9, (1, 2, 9), (3,)),
        (ConfChangeKind.ADD_LEARNER, 9, (1, 2), (3, 9)),
        (ConfChangeKind.PROMOTE, 3, (1, 2, 3), ()),
        (ConfChangeKind.REMOVE, 1, (2,), (3,)),
        (ConfChangeKind.REMOVE, 3, (1, 2), ()),
        (ConfChangeKind.UPDATE, 1, (1, 2), (3,)),
        (ConfChangeKind.UPDATE, 3, (1, 2), (3,)),
    ],
)
def test_each_kind_of_change_gives_the_expected_membership(
    kind: ConfChangeKind, member: int, voters: tuple[int, ...], learners: tuple[int, ...]
) -> None:
    before = Membership((1, 2), (3,))
    confchange.check(before, ConfChange(kind, member, b""))
    assert confchange.apply(before, ConfChange(kind, member, b"")) == (voters, learners)


@pytest.mark.parametrize(
    ("kind", "member"),
    [
        (ConfChangeKind.ADD_VOTER, 1),
        (ConfChangeKind.ADD_VOTER, 3),
        (ConfChangeKind.ADD_LEARNER, 1),
        (ConfChangeKind.PROMOTE, 1),
        (ConfChangeKind.PROMOTE, 9),
        (ConfChangeKind.REMOVE, 9),
        (ConfChangeKind.REMOVE, 1),  # the last voter
        (ConfChangeKind.UPDATE, 9),
    ],
)
def test_impossible_changes_are_rejected(kind: ConfChangeKind, member: int) -> None:
    before, change = Membership((1,), (3,)), ConfChange(kind, member, b"")
    with pytest.raises(Refused):
        confchange.check(before, change)
    assert confchange.apply(before, change) == before


def test_learners_need_a_voter_whose_address_may_change() -> None:
    confchange.check(Membership((1,), (3,)), ConfChange(ConfChangeKind.UPDATE, 1, b""))
    confchange.check(Membership((), ()), ConfChange(ConfChangeKind.ADD_VOTER, 1, b""))
    with pytest.raises(Refused, match="no voter"):
        confchange.check(Membership((), ()), ConfChange(ConfChangeKind.ADD_LEARNER, 1, b""))
