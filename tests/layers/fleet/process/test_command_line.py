"""Command lines and environment variables, as systemd parses them."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvraft.layers.fleet.process.command_line import (
    CommandLineError,
    arguments,
    assignments,
    parse,
    read_environment_file,
    split,
    unset_variables,
)
from kvraft.layers.fleet.process.plan import Command

SPECIFIERS = {"i": "1", "m": "0682a8f2", "%": "%"}

LINES = [
    ("/bin/a b  c", [("/bin/a", "b", "c")]),
    ("docker ps", [("docker", "ps")]),
    ("""/bin/a "b c" 'd "e"' f"g h"i""", [("/bin/a", "b c", 'd "e"', "fg hi")]),
    (r"""/bin/a "x \"y\"" \x41\t\s\101\u00e9 \\""", [("/bin/a", 'x "y"', "A\t Aé", "\\")]),
    (r"/bin/sed s/\./\d/ end\ ".replace("\\ ", "\\"), [("/bin/sed", r"s/\./\d/", "end\\")]),
    ('/bin/a "" x', [("/bin/a", "", "x")]),
    ("/bin/a b \\\n  c \\\n# not this\n d", [("/bin/a", "b", "c", "d")]),
    (r"/bin/a x ; /bin/b \; y ';'", [("/bin/a", "x"), ("/bin/b", ";", "y", ";")]),
    ("/bin/a %i %m %% %z 5%", [("/bin/a", "1", "0682a8f2", "%", "%z", "5%")]),
    ("/bin/a '%i x'", [("/bin/a", "1 x")]),
    (
        """/bin/sh -c "set x '{ \\"machine\\": \\"%m\\", \\"port\\": 80 }' --ttl 60" """,
        [("/bin/sh", "-c", """set x '{ "machine": "0682a8f2", "port": 80 }' --ttl 60""")],
    ),
    ("", []),
]


@pytest.mark.parametrize(("line", "words"), LINES)
def test_command_line_is_split_into_words(line, words):
    assert [command.words for command in parse(line, SPECIFIERS)] == words


PREFIXES = [
    ("/bin/a", Command(("/bin/a",))),
    ("-/bin/a", Command(("/bin/a",), may_fail=True)),
    ("+-/bin/a", Command(("/bin/a",), may_fail=True, as_runner=True, unbound=True)),
    ("!/bin/a", Command(("/bin/a",), as_runner=True)),
    ("!!/bin/a", Command(("/bin/a",))),
    ("@/bin/a b", Command(("/bin/a", "b"), renamed=True)),
    (":/bin/a", Command(("/bin/a",), literal=True)),
]


@pytest.mark.parametrize(("line", "command"), PREFIXES)
def test_executable_prefixes_set_command_flags(line, command):
    assert parse(line, {}) == [command]


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        ("bin/a", "neither"),
        ("-", "neither"),
        ("@/bin/a", "must be followed by the value"),
        ("+!/bin/a", "conflicting prefixes"),
        ("--/bin/a", "conflicting prefixes"),
        ("/bin/a 'b", "missing closing quote"),
    ],
)
def test_bad_command_lines_are_rejected(line, reason):
    with pytest.raises(CommandLineError, match=reason):
        parse(line, {})


VARIABLES = [
    ("$WORDS", ["a b", "c"]),
    ("${WORDS}", ["'a b' c"]),
    ("x${ONE}y", ["x1y"]),
    ("$ONE", ["1"]),
    ("x$ONE", ["x$ONE"]),  # a shell may replace that
    ("$NONE", []),
    ("${NONE}", [""]),
    (":${NONE}:80", ["::80"]),
    ("$$ONE", ["$ONE"]),
    ("${ONE", ["${ONE"]),
    ("${ONE${ONE}", [""]),
    ("$(date)", []),
    ("$", []),
    ("${ONE:-2}", ["${ONE:-2}"]),
    ("", [""]),
]


@pytest.mark.parametrize(("word", "found"), VARIABLES)
def test_variables_are_expanded_unless_command_is_literal(word, found):
    environ = {"WORDS": "'a b' c", "ONE": "1"}
    assert arguments(Command(("/bin/a", word)), environ) == ["/bin/a", *found]
    assert arguments(Command(("/bin/a", word), literal=True), environ) == ["/bin/a", word]


@pytest.mark.parametrize(
    ("value", "words"),
    [("Bob's shop", ["Bobs shop"]), (' a 19" rack ', ["a", "19 rack "]), ("'", [""])],
)
def test_end_of_a_value_closes_its_quote(value, words):
    assert arguments(Command(("/bin/a", "$A", "b")), {"A": value}) == ["/bin/a", *words, "b"]


@pytest.mark.ci
@settings(max_examples=50)
@given(st.lists(st.text("ab \t\\\"'$%;x0é中", max_size=9), max_size=4))
def test_quoted_words_round_trip(words):
    quoted = ('"' + word.replace("\\", "\\\\").replace('"', '\\"') + '"' for word in words)
    assert split(" ".join(quoted)) == words


# --- Environment variables ------------------------------------------------------------------------


def test_assignments_skip_invalid_entries():
    assert assignments(["A=1", "B=", "C=x=y", "nothing", "1D=2"]) == {"A": "1", "B": "", "C": "x=y"}


FILES = [
    ("A=1\nB=two words\n", {"A": "1", "B": "two words"}),
    ("A=1 \r\n\r\n# B=2\r\n; C=3\r\nD=4", {"A": "1", "D": "4"}),
    ('A="x \\"y\\" \\n"\nB=\'a\\b\'\nC=a\\ b', {"A": 'x "y" \\n', "B": "a\\b", "C": "a b"}),
    ("A=one \\\ntwo\nB=2", {"A": "one two", "B": "2"}),
    ("A=1\xa0000 \nB=\u3000x\fy\xa0\n", {"A": "1\xa0000", "B": "\u3000x\fy\xa0"}),
    ("# mine\rA=1\rB=2\r", {"A": "1", "B": "2"}),
    ("A=it's", {"A": "it's"}),
    ("no assignment\nA=1\nA=2", {"A": "2"}),
    ('A=\'x\' "y" z "w" \nB="a"b', {"A": 'xyz "w"', "B": "ab"}),
    ('A=-Dname="a b"\nB="one\ntwo"', {"A": '-Dname="a b"', "B": "one\ntwo"}),
    ("; B=1 \\\nC=2\nA=end\\  \n D = x ", {"A": "end ", "D": "x"}),
    ("A='open\n", {"A": "open\n"}),
]


@pytest.mark.parametrize(("text", "variables"), FILES)
def test_environment_file_is_parsed_as_in_systemd(text, variables):
    assert read_environment_file(text) == variables


def test_variables_are_unset_by_name_or_by_name_and_value():
    assert unset_variables({"A": "1", "B": "2", "C": "3"}, ["A", "B=2", "C=4"]) == {"C": "3"}
