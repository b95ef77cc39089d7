"""Scheduler plans, which move units only when necessary."""

import functools
import random
from dataclasses import replace
from itertools import permutations

import pytest

from kvraft.layers.fleet import requirements
from kvraft.layers.fleet.constraints import Placement, local_units, rejection_reasons
from kvraft.layers.fleet.model import DesiredState, Fleet, Machine
from kvraft.layers.fleet.scheduler import (
    GracePeriod,
    LostMachines,
    Move,
    Schedule,
    Unschedule,
    plan,
    rebalance,
    starting_units,
)
from tests.layers.fleet.fleets import (
    a_fleet,
    a_unit,
    apply_plan,
    bring_up,
    make_machine,
    read_fleet,
)

SCENARIOS = {
    "units go to the least loaded machine": (
        """
        machine m1
        machine m2
        a.service on m1
        b.service
        c.service
        d.service loaded
        """,
        """
        b.service to m2: desired state is launched
        c.service to m1: desired state is launched
        d.service to m2: desired state is loaded
        """,
    ),
    "global units count as load": (
        """
        machine m1 log=yes
        machine m2
        log.service Global=true MachineMetadata=log=yes
        a.service
        """,
        "a.service to m2: desired state is launched",
    ),
    "an inactive unit is unscheduled": (
        """
        machine m1
        a.service inactive on m1
        b.service inactive on gone
        c.service inactive
        """,
        """
        a.service from m1: desired state is inactive
        b.service from gone: desired state is inactive
        """,
    ),
    "a unit with an unknown desired state is left alone": (
        "machine m1 \n a.service unknown \n b.service unknown on gone",
        "",
    ),
    "a unit without an eligible machine stays unscheduled": (
        "machine m1 \n a.service MachineMetadata=role=web \n b.service MachineOf=a.service",
        "",
    ),
    "a lost machine's units are rescheduled": (
        """
        machine m2
        a.service on m1
        b.service on m1 MachineMetadata=role=web
        c.service on m2
        """,
        """
        a.service from m1: m1 is unreachable
        a.service to m2: m1 is unreachable
        """,
    ),
    "a unit leaves an ineligible machine even without an alternative": (
        """
        machine m1
        machine m2 role=web
        a.service on m1 MachineMetadata=role=web
        b.service on m1 MachineMetadata=role=db
        """,
        """
        a.service from m1: lacks metadata role=web
        a.service to m2: lacks metadata role=web
        b.service from m1: lacks metadata role=db
        """,
    ),
    "a unit moves with its MachineOf peer": (
        """
        machine m1
        machine m2 role=web
        a.service on m1 MachineOf=b.service
        b.service on m1 MachineMetadata=role=web
        c.service on m1
        """,
        """
        a.service from m1: does not have b.service, which MachineOf requires
        a.service to m2: does not have b.service, which MachineOf requires
        b.service from m1: lacks metadata role=web
        b.service to m2: lacks metadata role=web
        """,
    ),
    "a unit is unscheduled when its MachineOf peer is inactive": (
        "machine m1 \n a.service on m1 MachineOf=b.service \n b.service inactive on m1",
        """
        a.service from m1: does not have b.service, which MachineOf requires
        b.service from m1: desired state is inactive
        """,
    ),
    "a unit goes to a machine that is eligible for its dependents": (
        """
        machine m1
        machine m2 role=web
        a.service
        b.service MachineOf=a.service
        c.service MachineOf=b.service MachineMetadata=role=web
        """,
        """
        a.service to m2: desired state is launched
        b.service to m2: desired state is launched
        c.service to m2: desired state is launched
        """,
    ),
    "two MachineOf peers of one unit share a machine": (
        """
        machine m1
        machine m2
        a.service
        b.service
        c.service MachineOf=a.service MachineOf=b.service
        """,
        """
        a.service to m1: desired state is launched
        b.service to m1: desired state is launched
        c.service to m1: desired state is launched
        """,
    ),
    "of units that conflict the first by name stays": (
        """
        machine m1
        machine m2
        a.service on m1
        b.service on m1 Conflicts=a.service
        c.service on m1 Conflicts=b.service
        """,
        """
        b.service from m1: conflicts with a.service
        b.service to m2: conflicts with a.service
        """,
    ),
    "instances that conflict have a machine each": (
        """
        machine m1
        machine m2
        a@1.service Conflicts=a@*
        a@2.service Conflicts=a@*
        a@3.service Conflicts=a@*
        """,
        """
        a@1.service to m1: desired state is launched
        a@2.service to m2: desired state is launched
        """,
    ),
    "a unit stays if the conflicting unit leaves": (
        """
        machine m1
        a.service on m1 MachineMetadata=role=web
        b.service on m1 Conflicts=a.service
        """,
        "a.service from m1: lacks metadata role=web",
    ),
    "units that avoid each other are together only if they have to": (
        """
        machine m1
        machine m2
        a@1.service on m1 Avoid=a@*
        a@2.service Avoid=a@*
        a@3.service Avoid=a@*
        b@1.service on m2
        b@2.service on m2
        """,
        """
        a@2.service to m2: desired state is launched
        a@3.service to m1: desired state is launched
        """,
    ),
    "a unit takes the place of the one that it replaces": (
        """
        machine m1
        machine m2
        machine m3 role=db
        new.service Replaces=old.service
        old.service on m1 MachineMetadata=role=db
        other.service on m2
        other2.service on m2
        old2.service on m3 Replaces=new*
        """,
        """
        new.service to m1: desired state is launched
        old.service from m1: lacks metadata role=db
        old.service to m3: lacks metadata role=db
        """,
    ),
    "a replaced unit moves only to an eligible machine": (
        """
        machine m1 role=db
        machine m2
        new.service on m1 Replaces=old.service
        old.service on m1 MachineMetadata=role=db
        """,
        "old.service from m1: has new.service, which replaces this unit",
    ),
    "units that replace each other stay": (
        """
        machine m1
        a.service on m1 Replaces=b.service
        b.service on m1 Replaces=c.service
        c.service on m1 Replaces=a.service
        """,
        "",
    ),
    "one unit after another leaves a machine that is being drained": (
        """
        machine m1 drain=yes role=web
        machine m2
        a.service on m1 MachineMetadata=role=web
        b.service on m1 MachineOf=c.service
        c.service on m1
        d.service on m1
        log.service Global=true
        """,
        """
        b.service from m1: m1 is being drained
        b.service to m2: m1 is being drained
        c.service from m1: m1 is being drained
        c.service to m2: m1 is being drained
        """,
    ),
    "the peer of a unit with an unknown desired state is not drained": (
        """
        machine m1 drain=yes
        machine m2
        a.service unknown on m1 MachineOf=b.service
        b.service on m1
        """,
        "",
    ),
    "a drain waits for the previous unit to start": (
        "machine m1 drain=yes \n machine m2 \n a.service starting on m2 \n b.service on m1",
        "",
    ),
}


def as_lines(tasks):
    words = {Schedule: "to", Unschedule: "from"}
    return [f"{task.unit} {words[type(task)]} {task.machine}: {task.reason}" for task in tasks]


@pytest.mark.parametrize("name", SCENARIOS)
def test_scheduler_produces_the_expected_plan_for_each_scenario(name):
    fleet, expected = SCENARIOS[name]
    lines = (line.strip() for line in expected.splitlines())
    assert as_lines(plan(read_fleet(fleet))) == [line for line in lines if line]


def test_units_stay_on_temporarily_absent_machine():
    fleet = read_fleet(
        """
        machine m2
        a.service on m1
        b.service on m1 MachineOf=a.service
        c.service MachineOf=a.service
        d.service inactive on m1
        """
    )
    assert as_lines(plan(fleet, absent={"m1"})) == ["d.service from m1: desired state is inactive"]
    absent_but_listed = read_fleet("machine m1 \n a.service on m1 \n b.service")
    assert plan(absent_but_listed, absent={"m1"}) == []


@pytest.mark.parametrize(
    ("weight", "units"), [("2", 4), ("0.5", 2), ("0", 3), ("-1", 3), ("nan", 3), ("much", 3)]
)
def test_units_are_distributed_by_machine_weight(weight, units):
    fleet = read_fleet(f"machine m1 weight={weight} \n machine m2")
    fleet = replace(fleet, units=read_fleet("\n".join(f"{n}.service" for n in range(6))).units)
    assert sum(task.machine == "m1" for task in plan(fleet, weighted=True)) == units
    assert sum(task.machine == "m1" for task in plan(fleet)) == 3


def test_drain_moves_one_unit_at_a_time():
    fleet = read_fleet(
        """
        machine m1 drain=yes
        machine m2
        a.service on m1
        b.service starting on m1
        c.service on m1 MachineID=m1
        """
    )
    left = []
    while tasks := plan(fleet):
        left.append([task.unit for task in tasks if isinstance(task, Unschedule)])
        fleet = apply_plan(fleet, tasks)
        assert plan(fleet) == []
        fleet = bring_up(fleet, left[-1])
    assert left == [["a.service"], ["b.service"]]


def test_timed_out_unit_does_not_block_drain():
    fleet = read_fleet(
        """
        machine m1 drain=yes
        machine m2
        bad.service starting on m2
        a.service starting on m1
        b.service starting on gone MachineID=gone
        c.service starting inactive
        """
    )
    assert starting_units(fleet) == {"bad.service"}
    assert plan(fleet) == []
    assert len(plan(fleet, timed_out={"bad.service"})) == 2


def test_grace_period_is_tracked_per_unit():
    grace = GracePeriod(90)
    one = read_fleet("machine m1 \n a.service starting on m1")
    both = read_fleet("machine m1 \n a.service starting on m1 \n b.service starting on m1")
    assert grace.exceeded(starting_units(one), 5) == set()
    assert grace.exceeded(starting_units(both), 94) == set()
    assert grace.exceeded(starting_units(both), 95) == {"a.service"}
    assert grace.exceeded(starting_units(both), 184) == {"a.service", "b.service"}
    assert grace.exceeded(starting_units(Fleet()), 185) == set()
    assert grace.exceeded(starting_units(one), 186) == set()


@pytest.mark.parametrize(
    ("active", "sub", "expected"),
    [
        ("activating", "start-pre", True),
        ("activating", "auto-restart", False),
        ("active", "running", False),
        ("inactive", "dead", False),
        ("failed", "failed", False),
    ],
)
def test_unit_counts_as_starting_only_during_initial_activation(active, sub, expected):
    fleet = read_fleet("machine m1 \n a.service on m1")
    ((key, state),) = fleet.states.items()
    fleet = replace(fleet, states={key: state._replace(active=active, sub=sub)})
    assert bool(starting_units(fleet)) == expected


@pytest.mark.parametrize(
    ("fleet", "moves"),
    [
        ("machine m1 \n machine m2 \n a.service on m1 \n b.service on m1", "a m1 m2"),
        (
            "machine m1 \n machine m2 \n a.service on m1 \n b.service on m1 \n c.service on m1",
            "a m1 m2",
        ),
        ("machine m1 \n machine m2 drain=1 \n a.service on m1 \n b.service on m1", ""),
        (
            """
            machine m1
            machine m2
            a.service on m1 MachineOf=b.service
            b.service on m1
            c.service on m1 MachineID=m1
            d.service on m1
            """,
            "d m1 m2",
        ),
        (
            """
            machine m1
            machine m2
            a.service on m1 MachineOf=b.service
            b.service on m1
            c.service on m1 MachineOf=d.service
            d.service on m1
            """,
            "b m1 m2",
        ),
        (
            """
            machine m1
            machine m2
            machine m3
            a.service on m1 Conflicts=d*
            b.service on m1 Conflicts=d*
            c.service on m1
            d.service on m2
            """,
            "a m1 m3",
        ),
        (
            """
            machine m1
            machine m2
            a.service unknown on m1 MachineOf=b.service
            b.service on m1
            c.service on m1
            d.service on m1
            e.service on m1 MachineOf=c.service MachineOf=d.service
            """,
            "",
        ),
    ],
)
def test_rebalance_moves_respect_constraints(fleet, moves):
    found = rebalance(read_fleet(fleet), 10)
    assert ", ".join(" ".join(move).replace(".service", "") for move in found) == moves


def test_rebalance_respects_move_limit():
    units = [f"{number}.service on m1" for number in range(9)]
    fleet = read_fleet("\n".join(["machine m1", "machine m2", "machine m3", *units]))
    assert len(rebalance(fleet, 10)) == 6
    assert rebalance(fleet, 2) == [Move("0.service", "m1", "m2"), Move("1.service", "m1", "m3")]


NAMES = ["a@1.service", "a@2.service", "b@1.service", "b@2.service", "c.service", "d.service"]
OPTIONS = [
    *("MachineMetadata=role=a", "MachineMetadata=role=b", "MachineID=m1", "Global=true"),
    *("MachineOf=c.service", "MachineOf=d.service", "MachineOf=a@%i.service"),
    *("Conflicts=%p@*", "Conflicts=c*", "Conflicts=a@1*", "Avoid=*"),
    *("Replaces=b@*", "Replaces=c*", "Replaces=d*", "Replaces=a@1*"),
]


def random_fleet(seed):
    choose = random.Random(seed)
    machines = [name for name in ("m1", "m2", "m3") if choose.random() < 0.7]
    lines = [f"machine {name} {choose.choice(['', 'role=a', 'role=b'])}" for name in machines]
    for name in NAMES:
        desired = choose.choice(["", "", "", "loaded", "inactive"])
        target = choose.choice(["", "on m1", "on m2", "on m3"])
        options = choose.sample(OPTIONS, choose.randrange(4))
        lines.append(" ".join([name, desired, target, *options]))
    fleet = read_fleet("\n".join(lines))
    return replace(fleet, units={n: unit for n, unit in fleet.units.items() if is_possible(unit)})


def is_possible(unit):
    try:
        requirements.check(unit.file)
    except requirements.RequirementsError:
        return False
    return True


@functools.cache
def random_fleets():
    return {f"seed {seed}": random_fleet(seed) for seed in range(150)}


@pytest.mark.ci
def test_plan_converges_in_one_pass():
    for seed, fleet in random_fleets().items():
        assert plan(apply_plan(fleet, plan(fleet))) == [], seed


@pytest.mark.ci
def test_a_plan_does_not_depend_on_the_order_of_units_and_machines():
    for seed, fleet in random_fleets().items():
        units, machines = (dict(reversed(each.items())) for each in (fleet.units, fleet.machines))
        assert plan(Fleet(units, machines, fleet.states)) == plan(fleet), seed


def test_plan_schedules_all_eligible_units_without_conflicts():
    for seed, before in random_fleets().items():
        fleet = apply_plan(before, plan(before))
        placed = [unit for unit in fleet.units.values() if unit.target in fleet.machines]
        for unit in fleet.units.values():
            if unit.desired is not DesiredState.INACTIVE and unit not in placed:
                reasons = rejection_reasons(fleet, unit)
                assert unit.needs.is_global or reasons.keys() == fleet.machines.keys(), seed
        for one, other in permutations(placed, 2):
            if one.target == other.target:
                assert not any(glob.matches(other.name) for glob in one.needs.conflicts), seed


@pytest.mark.parametrize("option", ["", "Conflicts=%p@*", "Conflicts=*", "MachineMetadata=role=a"])
def test_instances_are_placed_without_looking_at_every_machine(option, monkeypatch):
    machines = [f"machine m{n} role={'ab'[n % 2]}" for n in range(100)]
    units = [f"a@{n}.service {option}" for n in range(200)]
    fleet, looks, load = read_fleet("\n".join(machines + units)), [], Placement.load
    monkeypatch.setattr(Placement, "load", lambda *args: looks.append(1) or load(*args))
    assert len(plan(fleet)) == (100 if "Conflicts" in option else 200)
    assert len(looks) < 10 * (len(machines) + len(units))


def settled(fleet):
    """The fleet once its engine and its machines have nothing left to do."""
    while tasks := plan(fleet, weighted=True):
        fleet = apply_plan(fleet, tasks)
        fleet = bring_up(replace(fleet, states={}), fleet.units)
    return fleet


def suitable_machines(fleet, unit):
    """The machines where a unit can run. A global one may stay beside a unit that replaces it."""
    reasons = rejection_reasons(fleet, unit)
    if unit.needs.is_global:
        reasons = {name: why for name, why in reasons.items() if not why.startswith("gives way")}
    return fleet.machines.keys() - reasons.keys()


@pytest.mark.ci
def test_all_eligible_units_run_after_drained_machine_returns():
    """A regular unit runs once, and a global unit on every eligible machine."""
    back = make_machine("m1", "role=a", "weight=3")
    for seed, before in random_fleets().items():
        drained = {**before.machines, "m1": make_machine("m1", "drain=yes")}
        fleet = settled(replace(before, machines=drained))
        fleet = settled(replace(fleet, machines={**drained, "m1": back}))
        local = {name: local_units(fleet, name) for name in fleet.machines}
        for unit in fleet.units.values():
            placed = {name for name, units in local.items() if unit in units}
            if unit.desired is DesiredState.INACTIVE:
                assert not placed, seed
            elif unit.needs.is_global:
                assert placed == suitable_machines(fleet, unit), seed
            else:
                assert len(placed) == min(1, len(suitable_machines(fleet, unit))), seed


def test_adding_independent_units_does_not_move_existing_units():
    """Only the new units appear in the plan."""
    new = read_fleet("x.service \n y.service \n z.service Global=true").units
    for seed, before in random_fleets().items():
        fleet = apply_plan(before, plan(before))
        tasks = plan(replace(fleet, units={**fleet.units, **new}))
        assert {task.unit for task in tasks} <= new.keys(), seed


NONE_LEFT = frozenset()


def fleet(machines, **targets):
    """`fleet("a b", web="a")`: machines a and b, and a unit on a."""
    units = (a_unit(name, target=target) for name, target in targets.items())
    return a_fleet(*map(Machine, machines.split()), *units)


def test_lost_machine_has_no_grace_period_by_default():
    lost = LostMachines()
    assert not lost.update(fleet("a b", web="a"), NONE_LEFT, 0)
    assert not lost.update(fleet("b", web="a"), NONE_LEFT, 1)


def test_units_of_lost_machine_move_after_delay():
    lost = LostMachines(ttl_s=30, move_after_s=120)
    both, one = fleet("a1b2 b", web="a1b2", db="a1b2"), fleet("b", web="a1b2", db="a1b2")
    lost.update(both, NONE_LEFT, 0)
    assert lost.update(one, NONE_LEFT, 99) == {"a1b2"}
    assert lost.log_lines(one, 100) == {"a1b2": "a1b2 unreachable for 31s, 2 units move in 89s"}
    assert lost.update(one, NONE_LEFT, 188) == {"a1b2"}
    assert not lost.update(one, NONE_LEFT, 189)
    assert not lost.update(one, NONE_LEFT, 1000), "the grace period does not restart"
    lost.update(both, NONE_LEFT, 1001)
    assert lost.update(one, NONE_LEFT, 1002) == {"a1b2"}, "it restarts after the machine returns"


def test_machine_that_left_cleanly_has_no_grace_period():
    lost = LostMachines(move_after_s=120)
    lost.update(fleet("a b", web="a"), NONE_LEFT, 0)
    assert not lost.update(fleet("b", web="a"), {"a"}, 1)


def test_new_engine_gives_a_grace_period_to_machines_it_never_saw():
    lost = LostMachines(ttl_s=30, move_after_s=120)
    assert lost.update(fleet("b", web="a"), NONE_LEFT, 0) == {"a"}
    assert not lost.update(fleet("b", web="a"), NONE_LEFT, 90)


def test_units_stay_if_lost_machines_exceed_max_lost():
    """Their keys expire within half a TTL, so only then can the lost machines be counted."""
    lost = LostMachines(ttl_s=30, max_lost_percent=50)
    units = {"web": "a", "db": "b", "log": "c"}
    lost.update(fleet("a b c d", **units), NONE_LEFT, 0)
    assert lost.update(fleet("b c d", **units), NONE_LEFT, 1) == {"a"}
    assert lost.update(fleet("d", **units), NONE_LEFT, 10) == {"a", "b", "c"}
    assert lost.update(fleet("d", **units), NONE_LEFT, 1000) == {"a", "b", "c"}
    assert lost.log_lines(fleet("d", **units), 1000)["a"] == (
        "a unreachable for 1029s, 1 unit stays: 3 of 4 machines are unreachable"
    )
    assert not lost.update(fleet("b d", **units), NONE_LEFT, 1001), "half of them may be dead"


def test_previously_lost_machines_do_not_count_toward_max_lost():
    lost = LostMachines(ttl_s=30, max_lost_percent=50)
    for day, machines in enumerate(("a b c d", "b c d", "c d", "d")):
        lost.update(fleet(machines, web="a"), NONE_LEFT, day * 1000)
        absent = lost.update(fleet(machines, web="a"), NONE_LEFT, day * 1000 + 100)
        assert not absent


def test_machines_get_grace_period_after_store_outage():
    """The store is back, and all keys have expired meanwhile."""
    lost = LostMachines(ttl_s=30)
    lost.update(fleet("a b", web="a"), NONE_LEFT, 0)
    assert lost.update(fleet("", web="a"), NONE_LEFT, 300, uptime_s=0) == {"a", "b"}
    assert lost.log_lines(fleet("", web="a"), 300) == {
        "a": "a unreachable for 30s, 1 unit moves in 15s"
    }
    assert lost.update(fleet("b", web="a"), NONE_LEFT, 314, uptime_s=14) == {"a"}
    assert not lost.update(fleet("b", web="a"), NONE_LEFT, 315, uptime_s=15)
