"""When the marks of two members contradict each other."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvraft.core.store.marks import contradict, decode_marks, encode_marks, mark_record, marks_after
from kvraft.core.store.request import Op, Request, encode_request
from tests.core.store.histories import marks_at

COMMITS = st.integers(0, 60)
HISTORIES = st.integers(0, 2**60).map(
    lambda bits: {index: bits ^ index for index in range(1, 60) if bits >> index & 1}
)


@given(HISTORIES, COMMITS, COMMITS)
def test_members_of_one_history_never_contradict_each_other(history, one, other):
    assert not contradict(marks_at(one, history), marks_at(other, history))


@pytest.mark.parametrize(
    ("first", "second", "fork"),
    [
        ({6: 1}, {6: 2}, 6),
        ({6: 1}, {8: 2}, 8),
        ({}, {6: 2}, 6),
        ({6: 1}, {6: 1, 20: 2}, 20),
        ({6: 1, 20: 3}, {6: 1, 20: 2}, 20),
    ],
)
def test_two_histories_contradict_once_both_have_committed_the_marks(first, second, fork):
    for one, other in ((first, second), (second, first)):
        assert contradict(marks_at(fork, one), marks_at(1000, other))
        assert not contradict(marks_at(5, one), marks_at(1000, other))


def test_short_second_history_contradicts_a_survivor_with_a_much_later_cold_start():
    assert contradict(marks_at(1000, {6: 1, 900: 3}), marks_at(20, {6: 1, 20: 2}))


def test_fifteen_cold_starts_do_not_hide_a_rollback():
    second = {6: 1, 20: 2} | dict.fromkeys(range(100, 114), 3)
    assert contradict(marks_at(50, {6: 1}), marks_at(1000, second))


def test_no_number_of_cold_starts_hides_an_empty_start():
    second = {6: 2} | dict.fromkeys(range(100, 200), 3)
    assert contradict(marks_at(50, {6: 1}), marks_at(1000, second))


def test_unknown_marks_contradict_nothing():
    assert not contradict(None, marks_at(9, {6: 1}))
    assert not contradict(marks_at(9, {6: 1}), None)


def test_only_the_write_of_a_record_counts_as_a_mark():
    mark = mark_record(marks_at(5, {}), 1)
    others = Request(Op.SET, mark.path, b"7-7-7"), Request.put_record(b"/2/users/a", mark.path)
    payloads = [b"", *(encode_request(0, request) for request in (mark, *others))]
    assert marks_after(marks_at(5, {}), payloads, 9) == marks_at(9, {6: 1})


@given(HISTORIES, COMMITS, st.integers(0, 99), st.binary(max_size=3))
def test_encoded_marks_are_decoded_and_damage_raises_nothing(history, commit, offset, damage):
    marks = marks_at(commit, history)
    encoded = encode_marks(marks)
    assert decode_marks(encoded) == marks
    assert decode_marks(encoded.rpartition(b",")[0]) is None
    contradict(marks, decode_marks(encoded[:offset] + damage + encoded[offset + 1 :]))
