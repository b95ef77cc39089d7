"""The rules for placing units on machines, for engine, agents and `fleetctl why`.

A `Placement` maps units to machines, and explains why a unit cannot run on a machine.
 Units that were given to a machine come first there, global ones after them. Of units that
conflict the board has the first by name.

Pure. Invariants: a board depends on the units and machines alone, not on the order in which it gets
them; at first no two units on a machine conflict.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence, Set
from itertools import islice, takewhile
from typing import Final

from kvraft.layers.fleet.model import DesiredState, Fleet, Machine, Unit
from kvraft.layers.fleet.requirements import Glob, Requirements
from kvraft.lib.go.globs import literal_start

DRAIN: Final = "drain"  # metadata, with any value: the machine is being emptied
WEIGHT: Final = "weight"  # metadata: a machine with weight=2 takes twice the units


def rejection_reasons(fleet: Fleet, unit: Unit) -> dict[str, str]:
    """The first reason against a unit, for each machine that cannot take it."""
    placement = Placement({**fleet.units, unit.name: unit}.values(), fleet.machines)
    found = (
        (machine, placement.rejection_reason(unit, machine)) for machine in sorted(fleet.machines)
    )
    return {machine: reason for machine, reason in found if reason}


def local_units(fleet: Fleet, machine_id: str) -> list[Unit]:
    """The units that a machine has to run, by name.

    While the fleet does not have the machine, its metadata are unknown, and so are the global units
    that suit it.
    """
    machine = fleet.machines.get(machine_id, Machine(machine_id))
    own = [
        unit
        for _, unit in sorted(fleet.units.items())
        if unit.needs.is_global or unit.target == machine_id
    ]
    there = Placement(own, {machine_id: machine}).units_on[machine_id]
    return [unit for unit in own if unit.name in there]


class Placement:
    """Units on machines, without inactive ones."""

    def __init__(
        self, units: Iterable[Unit], machines: Mapping[str, Machine], *, weighted: bool = False
    ) -> None:
        present = sorted(
            (unit for unit in units if unit.desired is not DesiredState.INACTIVE),
            key=lambda unit: unit.name,
        )
        self.units = {unit.name: unit for unit in present}
        self.units_on: dict[str, set[str]] = defaultdict(set)
        """The units on each machine."""
        self.machine_of: dict[str, str] = {}
        """The machine of each unit but the global ones."""
        self._machines = machines
        self._followers: dict[str, list[str]] = defaultdict(list)
        self._weights = {
            name: _weight(machine) if weighted else 1.0 for name, machine in machines.items()
        }
        self._conflicts = _Relation(present, lambda needs: needs.conflicts)
        self._avoids = _Relation(present, lambda needs: needs.avoids)
        self._replaces = _Relation(present, lambda needs: needs.replaces)
        for unit in present:
            for peer in unit.needs.peers:
                self._followers[peer].append(unit.name)
        for unit in present:
            if (
                unit.target
                and not unit.needs.is_global
                and not self._conflicting_unit(unit, unit.target)
            ):
                self.put(unit.name, unit.target)
        self.place_global_units()

    def place_global_units(self) -> None:
        """Place global units on all machines that can have them by now."""
        for unit in self.units.values():
            if unit.needs.is_global:
                for name, machine in self._machines.items():
                    if not _unmet_requirement(unit, machine) and not self._conflicting_unit(
                        unit, name
                    ):
                        self.units_on[name].add(unit.name)

    def put(self, unit: str, machine: str) -> None:
        """Place a unit that has no machine."""
        self.units_on[machine].add(unit)
        self.machine_of[unit] = machine

    def remove(self, unit: str) -> None:
        if place := self.machine_of.pop(unit, ""):
            self.units_on[place].remove(unit)

    def rejection_reason(self, unit: Unit, machine: str, companions: Set[str] = frozenset()) -> str:
        """The first reason against a unit on a machine, "" for none.

        `companions` are units that are to come there with it.
        """
        there = self.units_on[machine]
        if reason := _unmet_requirement(unit, self._machines[machine]):
            return reason
        for peer in unit.needs.peers:
            if peer not in there and peer not in companions:
                return f"{peer}, which it has to be with, is not here"
        if rival := self._conflicting_unit(unit, machine):
            return f"conflicts with {rival}"
        if unit.needs.is_global:  # it is wherever it fits, see `place_global_units`
            return ""
        if successor := self._replacing_unit(unit, machine):
            return f"gives way to {successor}"
        if self._machines[machine].is_leaving:
            return "is leaving the fleet"
        if DRAIN in self._machines[machine].metadata and unit.target != machine:
            return "is being emptied"
        return ""

    def load(self, machine: str, more: int = 0) -> float:
        """The number of its units, plus some more, divided by its weight."""
        return (len(self.units_on[machine]) + more) / self._weights[machine]

    def best_machine(self, unit: Unit) -> str:
        """The best machine for a unit that has none; "" if no machine can take it.

        It leaves out the fewest units that have to be with this one, then has the fewest units to
        avoid, then the lowest load.
        """
        followers = reachable(unit.name, self.followers_of)
        companions = followers | {unit.name}

        def cost(machine: str) -> tuple[int, int, float, str]:
            return (
                sum(
                    bool(self.rejection_reason(self.units[each], machine, companions))
                    for each in followers
                ),
                len(self._avoids.either_way(unit.name, self.units_on[machine])),
                self.load(machine, 1),
                machine,
            )

        suited = [machine for machine in self._machines if not self.rejection_reason(unit, machine)]
        return min(suited, key=cost, default="")

    def followers_of(self, unit: str) -> Sequence[str]:
        """The units that have to be on the same machine."""
        return self._followers.get(unit, ())

    def _conflicting_unit(self, unit: Unit, machine: str) -> str:
        return min(self._conflicts.either_way(unit.name, self.units_on[machine]), default="")

    def _replacing_unit(self, unit: Unit, machine: str) -> str:
        """The unit that replaces this one there, "" for none.

        Units that replace each other, or a unit that they have to be with, would chase each other
        for ever, so they do not count.
        """
        found = self._replaces.matching(unit.name, self.units_on[machine])
        if found:
            found -= reachable(unit.name, self._replaces.matched_by)
            found -= reachable(unit.name, self.followers_of)
        return min(found, default="")


def reachable(start: str, steps: Callable[[str], Iterable[str]]) -> set[str]:
    """All names that one or more steps lead to."""
    found: set[str] = set()
    pending = [start]
    while pending:
        new = set(steps(pending.pop())) - found
        found |= new
        pending += new
    return found


class _Relation:
    """The units whose names match patterns of other units. Each pattern is tried once."""

    def __init__(
        self, units: Sequence[Unit], globs: Callable[[Requirements], tuple[Glob, ...]]
    ) -> None:
        by_glob: dict[Glob, set[str]] = defaultdict(set)
        for unit in units:
            for glob in globs(unit.needs):
                by_glob[glob].add(unit.name)
        # Units with the same pattern share one set: a thousand that conflict need no million pairs.
        self._matched: dict[str, list[set[str]]] = defaultdict(list)
        self._matching: dict[str, list[set[str]]] = defaultdict(list)
        names = [unit.name for unit in units]
        for glob, matching in by_glob.items():
            matched = _matching_names(glob, names)
            for name in matching:
                self._matched[name].append(matched)
            for name in matched:
                self._matching[name].append(matching)
        self._either = {
            name: self._matched.get(name, []) + self._matching.get(name, [])
            for name in self._matched.keys() | self._matching.keys()
        }

    def matched_by(self, name: str) -> set[str]:
        """The units that match a pattern of this one."""
        return set().union(*self._matched.get(name, ()))

    def matching(self, name: str, there: Set[str]) -> Set[str]:
        """Those of some units that have a pattern for this one."""
        return _others(name, self._matching.get(name), there)

    def either_way(self, name: str, there: Set[str]) -> Set[str]:
        """The same, and those that match a pattern of this one."""
        return _others(name, self._either.get(name), there)


def _others(name: str, groups: Sequence[Set[str]] | None, there: Set[str]) -> Set[str]:
    if not groups:  # as for most units, on each machine
        return frozenset()
    return {each for group in groups for each in group & there if each != name}


def _matching_names(glob: Glob, names: Sequence[str]) -> set[str]:
    """Those of the sorted names that a pattern fits."""
    start = literal_start(glob.pattern)
    near = islice(names, bisect_left(names, start), None)
    return {
        name for name in takewhile(lambda name: name.startswith(start), near) if glob.matches(name)
    }


def _unmet_requirement(unit: Unit, machine: Machine) -> str:
    """The requirement that a machine does not meet, whatever runs there; "" for none."""
    needs = unit.needs
    if needs.machine_id and not machine.has_id(needs.machine_id):
        return f"needs the machine {needs.machine_id}"
    for key, values in needs.metadata.items():
        if machine.metadata.get(key) not in values:
            return f"needs {' or '.join(f'{key}={value}' for value in sorted(values))}"
    return ""


def _weight(machine: Machine) -> float:
    """The weight in the metadata; 1 if there is no valid one."""
    try:
        weight = float(machine.metadata.get(WEIGHT, "1"))
    except ValueError:
        return 1.0
    return weight if 0 < weight < float("inf") else 1.0
