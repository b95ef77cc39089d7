"""Unit files against the hashes that other fleets have given them."""

import json
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvraft.layers.fleet import names
from kvraft.layers.fleet.unit_file import (
    MAX_LINE_BYTES,
    Option,
    UnitFile,
    UnitFileError,
    check,
    parse,
)

VECTORS = Path(__file__).parents[2] / "system" / "conformance" / "fleet-units.jsonl"


@pytest.mark.parametrize(
    "vector",
    [json.loads(line) for line in VECTORS.read_text("utf-8").splitlines()],
    ids=lambda vector: vector["name"],
)
def test_hashes_of_recorded_units(vector):
    assert parse(vector["text"]).hash == vector["hash"]


def test_the_mark_of_an_encoding_is_no_text():
    text = "[Service]\nExecStart=/bin/true\n"
    assert parse("\ufeff" + text) == parse(text)


@pytest.mark.parametrize(
    ("text", "options"),
    [
        ("", []),
        ("no section\nA=b\n", []),
        ("# [Not]\n[S]\nA=b", [("S", "A", "b")]),
        ("[S]\n; A=1 \\\nB=2\nC=3\n", [("S", "C", "3")]),
        ("[S]\nA=1\n[T]\nB=2\n[S]\nC=3\n", [("S", "A", "1"), ("S", "C", "3"), ("T", "B", "2")]),
        ("[S]\n A = a b \nE=\n", [("S", "A", "a b"), ("S", "E", "")]),
        ("[S]\nA=one \\\n  two\nB=3\n", [("S", "A", "one \\\n  two"), ("S", "B", "3")]),
        ("[S]\nA=one \\\n\nB=3\n", [("S", "A", "one \\\n"), ("S", "B", "3")]),
        ("[S]\nA=one \\", [("S", "A", "one \\")]),
        ("[S]\nA=b=c\n", [("S", "A", "b=c")]),
    ],
)
def test_options(text, options):
    assert list(parse(text).options) == options


@pytest.mark.parametrize(
    ("text", "reason", "line"),
    [
        ("[S]\nA=b\n[T] gab\nB=c\n", "found garbage after section name : [103 97 98]", 3),
        ("[S]\nA\nB=c\n", "unexpected newline encountered while parsing option name", 2),
        ("[S]\nA=" + "x" * MAX_LINE_BYTES, "line too long (max 2048 bytes)", 2),
        ("[S", "unable to find end of section", 1),
    ],
)
def test_bad_unit_files(text, reason, line):
    with pytest.raises(UnitFileError) as caught:
        parse(text)
    assert (str(caught.value), caught.value.line) == (reason, line)


def test_a_line_may_be_just_short_enough():
    value = "x" * (MAX_LINE_BYTES - 1 - len("A="))
    assert parse(f"[S]\nA={value}\n").options == (Option("S", "A", value),)


@given(st.text("[]=#;\\ \n\rab", max_size=40))
def test_a_file_that_was_read_can_be_written_and_read_again(text):
    try:
        file = parse(f"[S]\n{text}\n")
        check(file)
    except UnitFileError:
        return
    again = parse(file.text)
    assert again == file == UnitFile.of(file.options)
    assert again.hash == file.hash


@pytest.mark.parametrize(
    "option",
    [
        Option("S", "A", "ends in \\"),
        Option("S", "A", "one\nB=2"),
        Option("S", "#A", "1"),
        Option("S", "A=", "1"),
        Option("S]", "A", "1"),
        Option("S", "A", " 1"),
    ],
)
def test_options_that_no_file_can_hold(option):
    with pytest.raises(UnitFileError):
        check(UnitFile((Option("S", "Fine", "yes"), option)))


# --- Names of units, and their parts --------------------------------------------------------------


@pytest.mark.parametrize(
    ("name", "reason"),
    [
        ("", "unit name cannot be empty"),
        ("a" * 249 + ".service", "unit name exceeds maximum length (256)"),
        ("web", 'unit name must contain "."'),
        ("web.", 'unit name cannot end in "."'),
        ("web.x", 'invalid unit type: "x"'),
        ("a@1.mount", 'invalid unit type for template: "mount"'),
        ("a b.service", "invalid character ' ' in unit name"),
        ("é.service", "invalid character 'é' in unit name"),
        ("a/b.service", "invalid character '/' in unit name"),
        ("@1.service", 'unit name cannot start in "@"'),
    ],
)
def test_names_that_no_unit_can_have(name, reason):
    with pytest.raises(names.UnitNameError) as caught:
        names.check(name)
    assert str(caught.value) == reason


def test_names_that_a_unit_can_have():
    for name in ("a.service", "a" * 248 + ".service", "a@.service", "a@b@c.timer", r"a\x2d:_.path"):
        names.check(name)


@pytest.mark.parametrize(
    ("name", "parts"),
    [
        ("a.service", names.UnitName("a.service", "a", "a")),
        ("a@1.service", names.UnitName("a@1.service", "a@1", "a", "1", "a@.service")),
        ("a@.service", names.UnitName("a@.service", "a@", "a", "", "a@.service")),
        ("a@b@c.service", names.UnitName("a@b@c.service", "a@b@c", "a", "b@c", "a@.service")),
        ("a.b@1.service", names.UnitName("a.b@1.service", "a.b@1", "a.b", "1", "a.b@.service")),
    ],
)
def test_the_parts_of_a_name(name, parts):
    assert names.split(name) == parts
    assert parts.is_template == (parts.instance == "")


@pytest.mark.parametrize(
    ("word", "name"),
    [
        ("web", "web.service"),
        ("web.timer", "web.timer"),
        ("./units/web@1.service", "web@1.service"),
        ("/etc/systemd/system/foo.target", "foo.target.service"),
        ("service", "service.service"),
    ],
)
def test_words_that_mean_units(word, name):
    assert names.complete(word) == name
