"""A restore never takes the index or the revision below those of the data that it replaces."""

import pytest

from kvraft.lib.limits import REVISION_BUMP
from kvraft.tools.admin import new_cluster
from kvraft.tools.admin.new_cluster import IndexGoesBack, Position


@pytest.mark.parametrize("old_index", [2 * REVISION_BUMP + 8, 2 * REVISION_BUMP + 9000])
def test_members_on_both_sides_of_a_multiple_get_the_same_advice(old_index):
    with pytest.raises(IndexGoesBack, match=r"--bump-revision 3000000000$"):
        new_cluster.check_bump(Position(old_index), Position(15), REVISION_BUMP)


def test_advice_covers_the_counter_that_is_further_ahead():
    replaced = Position(REVISION_BUMP + 20, 3 * REVISION_BUMP)
    with pytest.raises(IndexGoesBack, match=r"v3 revision .* --bump-revision 4000000000$"):
        new_cluster.check_bump(replaced, Position(15, 2), REVISION_BUMP)


def test_no_bump_is_demanded_for_a_source_without_v3():
    """No bump could raise its revision."""
    replaced = Position(REVISION_BUMP + 15, 3 * REVISION_BUMP)
    new_cluster.check_bump(replaced, Position(15), REVISION_BUMP)
    with pytest.raises(IndexGoesBack, match=r"the index .* --bump-revision 2000000000$"):
        new_cluster.check_bump(replaced, Position(14), REVISION_BUMP)
