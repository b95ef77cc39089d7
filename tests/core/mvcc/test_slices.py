"""Sorting and freeing in slices."""

from kvraft.core.mvcc import slices


def test_a_long_sort_is_stable_in_both_directions():
    items = [(number % 7, number) for number in range(3 * slices.SLICE_US)]
    for reverse in (False, True):
        found = slices.finish(slices.sort(items.copy(), lambda item: item[0], reverse, 1000))
        assert found == sorted(items, key=lambda item: item[0], reverse=reverse)[:1000]


def test_release_empties_long_lists_in_slices_and_leaves_short_ones():
    short, long = [1, 2], list(range(20 * slices.SLICE_US))
    assert len(list(slices.release((short, [(None, long)])))) == 3
    assert (short, long) == ([1, 2], [])
