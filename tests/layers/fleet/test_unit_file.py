"""Parsing of unit files and unit names, checked against hashes from the original fleet."""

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
def test_hash_matches_original_fleet(vector):
    assert parse(vector["text"]).hash == vector["hash"]


def test_byte_order_mark_is_ignored():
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
def test_sections_comments_and_continuations_are_parsed(text, options):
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
def test_syntax_error_reports_reason_and_line(text, reason, line):
    with pytest.raises(UnitFileError) as caught:
        parse(text)
    assert (str(caught.value), caught.value.line) == (reason, line)


def test_line_of_maximum_length_is_accepted():
    value = "x" * (MAX_LINE_BYTES - 1 - len("A="))
    assert parse(f"[S]\nA={value}\n").options == (Option("S", "A", value),)


@given(st.text("[]=#;\\ \n\rab", max_size=40))
def test_unit_file_round_trips_through_text(text):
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
def test_options_that_cannot_be_serialized_are_rejected(option):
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
def test_invalid_unit_name_is_rejected(name, reason):
    with pytest.raises(names.UnitNameError) as caught:
        names.check(name)
    assert str(caught.value) == reason


def test_valid_unit_name_is_accepted():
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
def test_name_is_split_into_prefix_instance_and_template(name, parts):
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
def test_argument_is_completed_to_unit_name(word, name):
    assert names.complete(word) == name
