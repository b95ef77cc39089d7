"""Placement constraints: why a machine is ineligible for a unit, and which units it must run."""

import pytest

from kvraft.layers.fleet.constraints import Placement, local_units, rejection_reasons
from kvraft.layers.fleet.requirements import Glob, Requirements, check, read
from kvraft.layers.fleet.requirements import unknown_options as unknown
from kvraft.layers.fleet.unit_file import parse
from tests.layers.fleet.fleets import read_fleet


@pytest.mark.parametrize(
    ("fleet", "reasons"),
    [
        ("machine m1 \n x.service", {}),
        ("machine m1 \n x.service MachineID=m1", {}),
        ("machine 0123456789 \n x.service MachineID=0123456789", {}),
        ("machine m12 \n x.service MachineID=m1", {"m12": "does not match MachineID=m1"}),
        (
            """
            machine 0123456789abcdef
            machine 76543210
            x.service MachineID=01234567
            """,
            {"76543210": "does not match MachineID=01234567"},
        ),
        (
            """
            machine m1 role=web disk=ssd
            machine m2 role=db disk=ssd
            machine m3 role=web
            machine m4
            x.service MachineMetadata=role=web MachineMetadata=disk=ssd MachineMetadata=role=cache
            """,
            {
                "m2": "lacks metadata role=cache or role=web",
                "m3": "lacks metadata disk=ssd",
                "m4": "lacks metadata role=cache or role=web",
            },
        ),
        (
            """
            machine m1
            machine m2
            web.service on m1
            x.service MachineOf=web.service
            """,
            {"m2": "does not have web.service, which MachineOf requires"},
        ),
        (
            """
            machine m1 log=yes
            machine m2
            log.service Global=true MachineMetadata=log=yes
            x.service MachineOf=log.service
            """,
            {"m2": "does not have log.service, which MachineOf requires"},
        ),
        (
            """
            machine m1
            machine m2
            machine m3
            web@1.service on m1
            db.service on m2 Conflicts=x*
            x.service on m3 Conflicts=web@* Conflicts=x.service
            """,
            {"m1": "conflicts with web@1.service", "m2": "conflicts with db.service"},
        ),
        (
            """
            machine m1
            machine m2
            machine m3
            new.service on m1 Replaces=x*
            friend.service on m2 Replaces=x*
            x.service on m3 Replaces=friend*
            """,
            {"m1": "has new.service, which replaces this unit"},
        ),
        (
            """
            machine m1
            machine m2 drain=yes
            new.service on m1 Replaces=x*
            x.service Global=true
            """,
            {},
        ),
        (
            """
            machine m1 drain=yes
            machine m2 drain=now
            x.service on m1
            """,
            {"m2": "is being drained"},
        ),
        (
            """
            machine m1
            gone.service inactive on m1
            x.service Conflicts=gone.service
            """,
            {},
        ),
    ],
)
def test_rejection_reasons_name_the_violated_constraint(fleet, reasons):
    found = read_fleet(fleet)
    assert rejection_reasons(found, found.units["x.service"]) == reasons

    # The scheduler filters the machines before it checks them, and must miss no eligible machine.
    unit = found.units["x.service"]
    for name, machine in found.machines.items():
        if not unit.needs.is_global:
            placement = Placement(found.units.values(), {name: machine})
            placement.remove(unit.name)
            assert placement.best_machine(unit) == ("" if name in reasons else name)


@pytest.mark.parametrize(
    ("units", "local"),
    [
        ("a.service on m1 \n b.service on m2 \n c.service", "a"),
        ("a.service loaded on m1 \n b.service inactive on m1 \n c.service unknown on m1", "a c"),
        ("b.service Global=1 \n a.service Global=1 \n c.service inactive Global=1", "a b"),
        ("a.service Global=1 MachineMetadata=r=a \n b.service Global=1 MachineMetadata=r=b", "a"),
        # Of conflicting units, the first by name runs,
        ("b.service Global=1 Conflicts=a* \n a.service Global=1 \n c.service Global=1", "a c"),
        ("c.service on m1 Conflicts=b* \n b.service on m1 Conflicts=a* \n a.service on m1", "a c"),
        # but a scheduled unit takes precedence over global units.
        ("b.service on m1 \n a.service Global=1 Conflicts=b*", "b"),
        # The engine enforces the other constraints; the agent waits for its decision.
        ("a.service on m1 MachineOf=x.service \n b.service on m1 MachineMetadata=r=b", "a b"),
    ],
)
def test_local_units_selects_scheduled_and_global_units(units, local):
    fleet = read_fleet(f"machine m1 r=a drain=yes \n machine m2 \n {units}")
    found = [unit.name.removesuffix(".service") for unit in local_units(fleet, "m1")]
    assert found == local.split()


# --- Parsing and validation of [X-Fleet] ----------------------------------------------------------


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
def test_x_fleet_options_are_parsed_into_requirements(lines, expected):
    assert read(unit(*lines), "a@1.service") == expected


def test_compatible_requirements_pass_validation():
    check(unit("Global=true", "Conflicts=a*", "MachineMetadata=a=b"))
    check(unit("MachineOf=b.service", "Conflicts=a*"))


def test_unknown_options_are_listed_once():
    assert unknown(unit("Foo=1", "MachineOf=a", "X-Conflicts=b", "Foo=2", "global=true")) == [
        "Foo",
        "global",
    ]


def test_unterminated_glob_matches_nothing():
    assert not Glob("[a").matches("[a")
    assert Glob("a?[^b]").matches("abc")
