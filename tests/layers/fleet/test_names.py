"""Names of units, and their parts."""

import pytest

from kvraft.layers.fleet.names import UnitName, UnitNameError, check, complete, split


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
    with pytest.raises(UnitNameError) as caught:
        check(name)
    assert str(caught.value) == reason


def test_names_that_a_unit_can_have():
    for name in ("a.service", "a" * 248 + ".service", "a@.service", "a@b@c.timer", r"a\x2d:_.path"):
        check(name)


@pytest.mark.parametrize(
    ("name", "parts"),
    [
        ("a.service", UnitName("a.service", "a", "a")),
        ("a@1.service", UnitName("a@1.service", "a@1", "a", "1", "a@.service")),
        ("a@.service", UnitName("a@.service", "a@", "a", "", "a@.service")),
        ("a@b@c.service", UnitName("a@b@c.service", "a@b@c", "a", "b@c", "a@.service")),
        ("a.b@1.service", UnitName("a.b@1.service", "a.b@1", "a.b", "1", "a.b@.service")),
    ],
)
def test_the_parts_of_a_name(name, parts):
    assert split(name) == parts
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
    assert complete(word) == name
