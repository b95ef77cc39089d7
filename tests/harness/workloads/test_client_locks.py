"""Who held a lock, by what the programs themselves say."""

from __future__ import annotations

from jepsen_like.workloads.client_locks import check_holders, parse_lines

FIRST = "take 100 5\nhold 110 5\nDidNotHappen: no server took it\nhold 140 5\n"


def test_one_holder_after_the_other() -> None:
    lines = [*parse_lines("a", FIRST), *parse_lines("b", "take 150 9\nhold 160 9\n")]
    assert len(lines) == 5
    assert check_holders(lines) == []


def test_two_that_are_sure_at_once() -> None:
    lines = [*parse_lines("a", FIRST), *parse_lines("b", "take 130 9\n")]
    assert "a still held it" in check_holders(lines)[0]


def test_a_fence_that_is_not_greater_than_the_one_before() -> None:
    lines = [*parse_lines("a", FIRST), *parse_lines("b", "take 150 5\n")]
    assert "came after" in check_holders(lines)[0]
