"""Variables for programs."""

import pytest

from kvraft.layers.fleet.process.command_line import (
    assignments,
    read_environment_file,
    unset_variables,
)


def test_assignments():
    assert assignments(["A=1", "B=", "C=x=y", "nothing", "1D=2"]) == {"A": "1", "B": "", "C": "x=y"}


FILES = [
    ("A=1\nB=two words\n", {"A": "1", "B": "two words"}),
    ("\ufeffA=1 \r\n\r\n# B=2\r\n; C=3\r\nD=4", {"A": "1", "D": "4"}),
    ('A="x \\"y\\" \\n"\nB=\'a\\b\'\nC=a\\ b', {"A": 'x "y" \\n', "B": "a\\b", "C": "a b"}),
    ("A=one \\\ntwo\nB=2", {"A": "one two", "B": "2"}),
    ("A=it's", {"A": "it's"}),
    ("no assignment\nA=1\nA=2", {"A": "2"}),
    ('A=\'x\' "y" z "w" \nB="a"b', {"A": 'xyz "w"', "B": "ab"}),
    ('A=-Dname="a b"\nB="one\ntwo"', {"A": '-Dname="a b"', "B": "one\ntwo"}),
    ("; B=1 \\\nC=2\nA=end\\  \n D = x ", {"A": "end ", "D": "x"}),
    ("A='open\n", {"A": "open\n"}),
]


@pytest.mark.parametrize(("text", "variables"), FILES)
def test_files(text, variables):
    assert read_environment_file(text) == variables


def test_variables_are_taken_away_by_name_or_with_their_value():
    assert unset_variables({"A": "1", "B": "2", "C": "3"}, ["A", "B=2", "C=4"]) == {"C": "3"}
