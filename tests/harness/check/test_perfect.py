"""No false alarms: whatever a faultless store does, every checker passes."""

from hypothesis import given, settings
from hypothesis import strategies as st

from jepsen_like.check.checkers import check_history
from jepsen_like.check.result import Verdict
from tests.harness.check.perfect import hide, perfect


@settings(max_examples=60, deadline=None)
@given(seed=st.integers(0, 1 << 32), steps=st.integers(20, 500))
def test_correct_history_passes_all_checkers(seed: int, steps: int) -> None:
    failures = [one for one in check_history(perfect(seed, steps)) if one.verdict != Verdict.PASSED]
    assert failures == []


@settings(max_examples=60, deadline=None)
@given(seed=st.integers(0, 1 << 32), first=st.integers(1, 80), length=st.integers(1, 20))
def test_gap_in_observed_changes_fails_no_checker(seed: int, first: int, length: int) -> None:
    evidence = perfect(seed)
    hide(evidence, first, first + length)
    assert [one for one in check_history(evidence) if one.verdict == Verdict.FAILED] == []
