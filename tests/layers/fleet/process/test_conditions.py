"""Conditions that prevent a start; `unitcases.txt` compares their tests with systemd."""

from kvraft.layers.fleet.process.conditions import unmet
from kvraft.layers.fleet.process.plan import Condition

MET = Condition("PathExists", "/")
UNMET = Condition("PathExists", "/nowhere")


def test_all_have_to_hold_and_one_of_those_that_trigger():
    first, second = (each._replace(triggers=True) for each in (UNMET, MET))
    assert unmet(()) is None
    assert unmet((MET, UNMET)) == UNMET
    assert unmet((MET, UNMET._replace(negated=True))) is None
    assert unmet((first, second)) is None
    assert unmet((first, MET)) == first
    assert unmet((first, second, UNMET)) == UNMET


def test_they_are_shown_as_they_are_written():
    assert str(UNMET) == "ConditionPathExists=/nowhere"
    other = Condition("Host", "a*", negated=True, triggers=True, asserts=True)
    assert str(other) == "AssertHost=|!a*"


def test_an_unreadable_path_does_not_meet_a_condition():
    assert unmet((Condition("PathIsReadWrite", "/proc/self/fd/none/x"),)) is not None
