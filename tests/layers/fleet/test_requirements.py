"""The section [X-Fleet]: what is read, and what contradicts itself."""

import pytest

from kvraft.layers.fleet.requirements import Glob, Requirements, RequirementsError, check, read
from kvraft.layers.fleet.requirements import unknown_options as unknown
from kvraft.layers.fleet.unit_file import parse


def unit(*lines):
    return parse("[X-Fleet]\n" + "\n".join(lines))


@pytest.mark.parametrize(
    ("lines", "expected"),
    [
        ([], Requirements()),
        (["MachineID=a", "MachineID=b"], Requirements(machine_id="a")),
        (["X-ConditionMachineBootID=b", "MachineID=a"], Requirements(machine_id="a")),
        (
            ["MachineOf=%p.socket", "MachineOf=b.service"],
            Requirements(peers=("a.socket", "b.service")),
        ),
        (["X-ConditionMachineOf=%n"], Requirements(peers=("a@1.service",))),
        (
            ["Conflicts=a@*.service b*", "X-Conflicts=%N"],
            Requirements(conflicts=(Glob("a@*.service"), Glob("b*"), Glob("a@1"))),
        ),
        (["Avoid=%p@*"], Requirements(avoids=(Glob("a@*"),))),
        (["Replaces=a@%i*"], Requirements(replaces=(Glob("a@1*"),))),
        (["Global=yes"], Requirements(is_global=True)),
        (["Global=true", "Global=no"], Requirements()),
        (["MachineMetadata=disk=ssd"], Requirements(metadata={"disk": frozenset({"ssd"})})),
        (
            ['MachineMetadata="region=us" "region=eu" "disk=ssd"'],
            Requirements(metadata={"region": frozenset({"us", "eu"}), "disk": frozenset({"ssd"})}),
        ),
        (["MachineMetadata=a=b=c", "MachineMetadata==b", "MachineMetadata=a="], Requirements()),
    ],
)
def test_requirements(lines, expected):
    assert read(unit(*lines), "a@1.service") == expected


@pytest.mark.parametrize(
    ("lines", "reason"),
    [
        (["MachineID=a", "MachineOf=b", "Global=true"], "MachineID cannot be used with Peers"),
        (["MachineID=a", "Conflicts=b"], "MachineID cannot be used with Conflicts"),
        (["MachineID=a", "Global=true"], "MachineID cannot be used with Global"),
        (["MachineID=a", "Replaces=b"], "MachineID cannot be used with Replaces"),
        (["Global=true", "MachineOf=b"], "Global cannot be used with Peers"),
        (["Global=true", "Replaces=b"], "Global cannot be used with Replaces"),
        (["Conflicts=a", "Replaces=b"], "Conflicts cannot be used with Replaces"),
        (
            ["MachineOf=a.service", "Conflicts=a*"],
            'unresolvable requirements: peer "a.service" matches conflict "a*"',
        ),
        (
            ["MachineOf=a.service", "Replaces=a*"],
            'unresolvable requirements: peer "a.service" matches replace "a*"',
        ),
    ],
)
def test_contradictions(lines, reason):
    with pytest.raises(RequirementsError) as caught:
        check(unit(*lines))
    assert str(caught.value) == reason


def test_requirements_that_go_together():
    check(unit("Global=true", "Conflicts=a*", "MachineMetadata=a=b"))
    check(unit("MachineOf=b.service", "Conflicts=a*"))


def test_unknown_options():
    assert unknown(unit("Foo=1", "MachineOf=a", "X-Conflicts=b", "Foo=2", "global=true")) == [
        "Foo",
        "global",
    ]


def test_a_pattern_without_an_end_fits_nothing():
    assert not Glob("[a").matches("[a")
    assert Glob("a?[^b]").matches("abc")
