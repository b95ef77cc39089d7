"""why, drain and rebalance on a fleet in memory."""

from dataclasses import replace

import pytest

from kvraft.layers.fleet.model import WEIGHTED, DesiredState, Machine
from tests.layers.fleet.ctl.fakes import FakeFleet, fleetctl
from tests.layers.fleet.fleets import NOTHING

A, B, C = "aaaaaaaa11", "bbbbbbbb22", "cccccccc33"


@pytest.fixture
def fleet():
    web = {"role": "web"}
    return FakeFleet(Machine(A, "10.0.0.1", web), Machine(B, "10.0.0.2"), Machine(C, "", web))


def test_why_explains_unschedulable_unit(fleet):
    needs = "MachineMetadata=role=web\nConflicts=web@*\n"
    for number in (1, 2, 3):
        fleet.run(f"web@{number}.service", needs)
    result = fleetctl(fleet, "why", "web@3")
    assert result.out.splitlines() == [
        "aaaaaaaa conflicts with web@1.service",
        "bbbbbbbb lacks metadata role=web",
        "cccccccc conflicts with web@2.service",
    ]
    assert result.code == 1


def test_why_shows_current_and_eligible_machines(fleet):
    fleet.final_states["web.service"] = ("loaded", "failed", "failed")
    fleet.run("web.service", "MachineMetadata=role=web\n")
    result = fleetctl(fleet, "why", "web")
    assert result.out.splitlines() == [
        "aaaaaaaa has the unit: failed failed",
        "bbbbbbbb lacks metadata role=web",
        "cccccccc is eligible",
    ]
    assert result.code == 0


def test_why_reports_inactive_unit(fleet):
    fleet.run("web.service")
    fleet.set_desired_state("web.service", DesiredState.INACTIVE)
    output = "the unit is inactive; run: fleetctl start web.service\n"
    assert fleetctl(fleet, "why", "web").out == output


@pytest.mark.parametrize(
    ("args", "output", "code"),
    [
        (["why", "nosuch"], "Unit nosuch.service does not exist.\n", 1),
        (["why"], "Specify one unit\n", 2),
        (["drain"], "Specify one machine; see fleetctl list-machines\n", 2),
        (["drain", "x"], "x: machine does not exist\n", 1),
    ],
)
def test_invalid_arguments_exit_with_message(fleet, args, output, code):
    assert fleetctl(fleet, *args) == (code, "", output)


def test_drain_moves_units_and_undo_reenables_scheduling(fleet):
    for name in ("a.service", "b.service", "c.service", "d.service"):
        fleet.run(name)
    result = fleetctl(fleet, "drain", "aaaa")
    assert result.out.splitlines() == [
        "a.service is on bbbbbbbb.../10.0.0.2",
        "d.service is on cccccccc...",
        "aaaaaaaa is drained; run drain --undo to schedule units to it again",
    ]
    assert result.code == 0
    assert fleetctl(fleet, "drain", "--undo", "aaaa").out == "aaaaaaaa accepts units again\n"
    fleet.run("e.service")
    assert fleet.units["e.service"].target == A


def test_drain_and_avoid_require_kvraft_engine_leader(fleet):
    fleet.leader = B
    fleet.machines[C] = replace(fleet.machines[C], capabilities={WEIGHTED: False})
    result = fleetctl(fleet, "drain", "aaaa")
    assert (
        result.err
        == "bbbbbbbb is the engine leader and runs fleetd; only kvraft-fleetd supports drain\n"
    )
    fleet.run("a.service", "Avoid=b*\n")
    assert (
        fleetctl(fleet, "why", "a").err
        == "bbbbbbbb is the engine leader and runs fleetd; only kvraft-fleetd supports Avoid\n"
    )
    fleet.leader = C
    assert fleetctl(fleet, "why", "a").err == ""


def test_rebalance_uses_weights_only_if_leader_supports_them(fleet):
    heavy = replace(fleet.machines.pop(C), metadata={"weight": "2"})
    del fleet.machines[B]
    for number in range(6):
        fleet.run(f"web@{number}.service")
    fleet.machines[C] = heavy
    fleet.leader = A
    assert len(fleetctl(fleet, "rebalance", "--dry-run").out.splitlines()) == 3
    fleet.machines[A] = replace(fleet.machines[A], capabilities={WEIGHTED: True})
    assert len(fleetctl(fleet, "rebalance", "--dry-run").out.splitlines()) == 4


def test_drain_reports_unit_that_cannot_move(fleet):
    fleet.run("a.service", f"MachineID={A}\n")
    result = fleetctl(fleet, "drain", "aaaa", "--timeout=1s")
    assert result.err.splitlines() == [
        "aaaaaaaa still has units, and accepts no new units until drain --undo:",
        (
            f"  a.service: bbbbbbbb does not match MachineID={A}; cccccccc does not match "
            f"MachineID={A}"
        ),
    ]
    assert result.code == 1


def test_rebalance_moves_units_to_new_machine(fleet):
    new = fleet.machines.pop(B)
    for number in range(6):
        fleet.run(f"web@{number}.service")
    fleet.machines[B] = new
    planned = fleetctl(fleet, "rebalance", "--dry-run").out.splitlines()
    assert len(planned) == 2
    assert all(line.endswith(" to bbbbbbbb") for line in planned)
    assert not [unit for unit in fleet.units.values() if unit.target == B]
    assert fleetctl(fleet, "rebalance").out.splitlines() == planned
    assert len([unit for unit in fleet.units.values() if unit.target == B]) == 2
    assert fleetctl(fleet, "rebalance").out == "nothing to move\n"


@pytest.mark.parametrize("end", [("inactive", "dead"), ("active", "exited")])
def test_rebalance_skips_exited_units(fleet, end):
    new = fleet.machines.pop(B), fleet.machines.pop(C)
    for name in ("a.service", "b.service"):
        fleet.final_states[name] = ("loaded", *end)
        fleet.run(name)
    fleet.machines |= {machine.id: machine for machine in new}
    (line,) = fleetctl(fleet, "rebalance").out.splitlines()
    assert line.endswith(" skipped: it is not running, and a move would start it")
    assert {unit.target for unit in fleet.units.values()} == {A}


@pytest.mark.ci
def test_repeated_rebalance_moves_no_more_units_to_a_machine_where_they_fail(fleet):
    new = fleet.machines.pop(B)
    for number in range(6):
        fleet.run(f"web@{number}.service")
    fleet.machines[B] = new
    first = fleetctl(fleet, "rebalance", "--dry-run").out.split()[0]
    fleet.final_states[first] = ("loaded", "failed", "failed")
    assert fleetctl(fleet, "rebalance", "--wait=5s").code == 1
    again = fleetctl(fleet, "rebalance")
    assert (again.code, f"{first} has failed there" in again.err) == (1, True)
    assert [unit.name for unit in fleet.units.values() if unit.target == B] == [first]


def test_drain_warns_if_the_machine_becomes_unreachable(fleet):
    fleet.run("a.service")
    fleet.later(0, lambda: fleet.machines.pop(A))
    result = fleetctl(fleet, "drain", "aaaa")
    assert (result.code, result.err.count("its units may still be running")) == (0, 1)


def crowd_first_machine(fleet, stopped, servers):
    others = {name: fleet.machines.pop(name) for name in (B, C)}
    for number in range(stopped):
        fleet.create(f"job@{number}.service", NOTHING, DesiredState.LOADED)
    for number in range(servers):
        fleet.run(f"web@{number}.service")
    fleet.machines |= others


@pytest.mark.ci
@pytest.mark.parametrize(("stopped", "servers"), [(1, 3), (5, 3), (3, 1)])
def test_rebalance_spreads_only_running_units(fleet, stopped, servers):
    crowd_first_machine(fleet, stopped, servers)
    preview = fleetctl(fleet, "rebalance", "--dry-run")
    assert fleetctl(fleet, "rebalance") == preview
    moved = [unit for unit in fleet.units.values() if unit.target != A]
    assert [unit.target for unit in moved] == [B, C][: servers - 1]
    assert [line for line in preview.out.splitlines() if "skipped" not in line] == [
        f"{unit.name} from aaaaaaaa to {unit.target[:8]}" for unit in moved
    ]


@pytest.mark.ci
def test_rebalance_does_not_start_a_unit_that_was_stopped_meanwhile(fleet):
    crowd_first_machine(fleet, 0, 4)
    fleet.later(2, lambda: fleet.set_desired_state("web@1.service", DesiredState.LOADED))
    assert "web@1.service skipped" in fleetctl(fleet, "rebalance").out
    assert fleet.units["web@1.service"].desired is DesiredState.LOADED
    assert [unit.target for unit in fleet.units.values()] == [B, A, C, A]


@pytest.mark.ci
def test_rebalance_reports_another_target(fleet):
    crowd_first_machine(fleet, 0, 2)
    fleet.later(0, lambda: fleet.machines.pop(B))
    assert fleetctl(fleet, "rebalance").err.endswith("web@0.service on cccccccc instead\n")


def test_rebalance_rejects_a_flag_without_dashes(fleet):
    crowd_first_machine(fleet, 0, 2)
    assert fleetctl(fleet, "rebalance", "dry-run").code == 2
    assert {unit.target for unit in fleet.units.values()} == {A}
