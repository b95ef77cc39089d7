"""The rules for placing units on machines, shared by the engine, agents and `fleetctl why`.

A `Placement` maps units to machines, and explains why a unit cannot run on a machine. Assigned
units take precedence over global ones. Of conflicting units, the first by name is placed.

Pure. Invariants: a placement depends only on the units and machines, not on their order; initially
no two units on a machine conflict.
"""

from bisect import bisect_left, insort
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence, Set
from itertools import takewhile
from typing import Final, NamedTuple

from kvraft.layers.fleet.model import DesiredState, Fleet, Machine, Unit
from kvraft.layers.fleet.requirements import Glob, Requirements
from kvraft.lib.go.globs import literal_start

# A machine with this metadata key is being drained, even if the value is `false`. It gets no new
# non-global units, and its current ones move if another machine can run them.
DRAIN: Final = "drain"
# With `-weighted`, this metadata key sets a machine's share of the units: weight=2 doubles it.
WEIGHT: Final = "weight"


def rejection_reasons(fleet: Fleet, unit: Unit) -> dict[str, str]:
    """Return, for each machine that cannot run the unit, the first reason."""
    placement = Placement({**fleet.units, unit.name: unit}.values(), fleet.machines)
    found = (
        (machine, placement.rejection_reason(unit, machine)) for machine in sorted(fleet.machines)
    )
    return {machine: reason for machine, reason in found if reason}


def local_units(fleet: Fleet, machine_id: str) -> list[Unit]:
    """Return the units that a machine has to run, sorted by name.

    While the machine is missing from the fleet, its metadata is unknown, and so are the global
    units that match it.
    """
    machine = fleet.machines.get(machine_id, Machine(machine_id))
    own = [
        unit
        for _, unit in sorted(fleet.units.items())
        if unit.needs.is_global or unit.target == machine_id
    ]
    placed_units = Placement(own, {machine_id: machine}).units_on[machine_id]
    return [unit for unit in own if unit.name in placed_units]


class _Demands(NamedTuple):
    """What decides which machines a unit may try; the instances of a template share it."""

    machine_id: str
    metadata: Mapping[str, Set[str]]
    rivals: Sequence[Set[str]]


class Placement:
    """The assignment of all units, except inactive ones, to machines."""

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
        """The machine of each non-global unit."""
        self._machines = machines
        # Units are placed by name, so the next one usually has the candidates of the last one.
        self._demands: _Demands | None = None
        self._candidates: list[tuple[float, str]] = []  # sorted; the load with one more, and the ID
        self._followers: dict[str, list[str]] = defaultdict(list)
        self._weights = {
            name: _machine_weight(machine) if weighted else 1.0
            for name, machine in machines.items()
        }
        self._conflicts = _PatternRelation(present, lambda needs: needs.conflicts)
        self._avoids = _PatternRelation(present, lambda needs: needs.avoids)
        self._replaces = _PatternRelation(present, lambda needs: needs.replaces)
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
        """Place global units on every machine that can run them now."""
        self._demands = None
        for unit in self.units.values():
            if unit.needs.is_global:
                for name, machine in self._machines.items():
                    if not _unmet_requirement(unit, machine) and not self._conflicting_unit(
                        unit, name
                    ):
                        self.units_on[name].add(unit.name)

    def put(self, unit: str, machine: str) -> None:
        """Place a unit that has no machine."""
        demands, candidates = self._demands, self._candidates
        before = (self.load(machine, 1), machine) if demands and machine in self._machines else None
        self.units_on[machine].add(unit)
        self.machine_of[unit] = machine
        if demands and before:
            at = bisect_left(candidates, before)
            if candidates[at : at + 1] == [before]:
                del candidates[at]
                if not any(unit in group for group in demands.rivals):
                    insort(candidates, (self.load(machine, 1), machine))

    def remove(self, unit: str) -> None:
        if place := self.machine_of.pop(unit, ""):
            self.units_on[place].remove(unit)
            self._demands = None

    def rejection_reason(self, unit: Unit, machine: str, companions: Set[str] = frozenset()) -> str:
        """Return the first reason why a unit cannot run on a machine; "" if it can.

        `companions` are units that would move there with it.
        """
        placed_units = self.units_on[machine]
        if reason := _unmet_requirement(unit, self._machines[machine]):
            return reason
        for peer in unit.needs.peers:
            if peer not in placed_units and peer not in companions:
                return f"does not have {peer}, which MachineOf requires"
        if rival := self._conflicting_unit(unit, machine):
            return f"conflicts with {rival}"
        # The remaining reasons do not apply to global units (see `place_global_units`).
        if unit.needs.is_global:
            return ""
        if successor := self._replacing_unit(unit, machine):
            return f"has {successor}, which replaces this unit"
        if self._machines[machine].is_leaving:
            return "is leaving the fleet"
        if DRAIN in self._machines[machine].metadata and unit.target != machine:
            return "is being drained"
        return ""

    def load(self, machine: str, more: int = 0) -> float:
        """Return the machine's number of units, plus `more`, divided by its weight."""
        return (len(self.units_on[machine]) + more) / self._weights[machine]

    def best_machine(self, unit: Unit) -> str:
        """Return the best machine for an unplaced unit; "" if none can run it.

        The criteria, in order: the fewest of its followers excluded, the fewest units to avoid, the
        lowest load.
        """
        followers = reachable(unit.name, self.followers_of)
        companions = followers | {unit.name}
        costs: dict[str, tuple[int, int]] = {}
        for machine in self._candidates_by_load(unit):
            if self.rejection_reason(unit, machine):
                continue
            excluded = sum(
                bool(self.rejection_reason(self.units[each], machine, companions))
                for each in followers
            )
            avoided = len(self._avoids.related(unit.name, self.units_on[machine]))
            if not excluded and not avoided:
                return machine
            costs[machine] = excluded, avoided
        return min(costs, key=costs.__getitem__, default="")

    def _candidates_by_load(self, unit: Unit) -> Iterable[str]:
        """Return at least the machines that can run a unit, by their load with it, then by ID."""
        needs, machines = unit.needs, self._machines
        for peer in needs.peers:
            if peer not in self.units or not self.units[peer].needs.is_global:
                place = self.machine_of.get(peer, "")
                return [place] if place in machines else []
        demands = _Demands(needs.machine_id, needs.metadata, self._conflicts.groups(unit.name))
        if demands != self._demands:
            self._demands = demands
            self._candidates = sorted((self.load(name, 1), name) for name in self._meeting(demands))
        return (name for _, name in self._candidates)

    def _meeting(self, demands: _Demands) -> list[str]:
        """Unsuitable machines tend to stay empty, so every unit would try all of them first."""
        machines = self._machines
        found = [name for name in machines if name.startswith(demands.machine_id)]
        for key, values in demands.metadata.items():
            found = [name for name in found if machines[name].metadata.get(key) in values]
        for group in demands.rivals:
            found = [name for name in found if group.isdisjoint(self.units_on[name])]
        return found

    def followers_of(self, unit: str) -> Sequence[str]:
        """Return the units that have to be on the same machine as this one (MachineOf=)."""
        return self._followers.get(unit, ())

    def _conflicting_unit(self, unit: Unit, machine: str) -> str:
        return min(self._conflicts.related(unit.name, self.units_on[machine]), default="")

    def _replacing_unit(self, unit: Unit, machine: str) -> str:
        """Return the unit that replaces this one on the machine; "" if there is none.

        Units that replace each other, or a unit that they follow, would chase each other
        indefinitely, so they are ignored.
        """
        found = self._replaces.matching(unit.name, self.units_on[machine])
        if found:
            found -= reachable(unit.name, self._replaces.matched_by)
            found -= reachable(unit.name, self.followers_of)
        return min(found, default="")


def reachable(start: str, steps: Callable[[str], Iterable[str]]) -> set[str]:
    """Return all names that are reachable in one or more steps."""
    found: set[str] = set()
    pending = [start]
    while pending:
        new = set(steps(pending.pop())) - found
        found |= new
        pending += new
    return found


class _PatternRelation:
    """The units whose names match patterns of other units. Each pattern is tried once."""

    def __init__(
        self, units: Sequence[Unit], globs: Callable[[Requirements], tuple[Glob, ...]]
    ) -> None:
        by_glob: dict[Glob, set[str]] = defaultdict(set)
        for unit in units:
            for glob in globs(unit.needs):
                by_glob[glob].add(unit.name)
        # Units with the same pattern share one set: 1,000 conflicting units need no million pairs.
        self._matched: dict[str, list[set[str]]] = defaultdict(list)
        self._matching: dict[str, list[set[str]]] = defaultdict(list)
        names = [unit.name for unit in units]
        for glob, matching in by_glob.items():
            matched = _matching_names(glob, names)
            for name in matching:
                self._matched[name].append(matched)
            for name in matched:
                self._matching[name].append(matching)
        self._related = {
            name: self._matched.get(name, []) + self._matching.get(name, [])
            for name in self._matched.keys() | self._matching.keys()
        }

    def matched_by(self, name: str) -> set[str]:
        """Return the units that match a pattern of the named unit."""
        return set().union(*self._matched.get(name, ()))

    def matching(self, name: str, placed_units: Set[str]) -> Set[str]:
        """Return the `placed_units` that have a pattern matching the named unit."""
        return _other_members(name, self._matching.get(name), placed_units)

    def groups(self, name: str) -> Sequence[Set[str]]:
        """Return the sets of all units that are `related` to the named one, which they may hold."""
        return self._related.get(name, ())

    def related(self, name: str, placed_units: Set[str]) -> Set[str]:
        """Return the `placed_units` that match the named unit's patterns, or vice versa."""
        return _other_members(name, self._related.get(name), placed_units)


def _other_members(
    name: str, groups: Sequence[Set[str]] | None, placed_units: Set[str]
) -> Set[str]:
    # This is a fast path: the function runs for every unit and machine, and usually gets no groups.
    if not groups:
        return frozenset()
    return {each for group in groups for each in group & placed_units if each != name}


def _matching_names(glob: Glob, names: Sequence[str]) -> set[str]:
    """Return the names that match a pattern; `names` must be sorted."""
    start = literal_start(glob.pattern)
    near = (names[at] for at in range(bisect_left(names, start), len(names)))
    return {
        name for name in takewhile(lambda name: name.startswith(start), near) if glob.matches(name)
    }


def _unmet_requirement(unit: Unit, machine: Machine) -> str:
    """Return the requirement that the machine fails regardless of its units; "" for none."""
    needs = unit.needs
    if needs.machine_id and not machine.has_id(needs.machine_id):
        return f"does not match MachineID={needs.machine_id}"
    for key, values in needs.metadata.items():
        if machine.metadata.get(key) not in values:
            return f"lacks metadata {' or '.join(f'{key}={value}' for value in sorted(values))}"
    return ""


def _machine_weight(machine: Machine) -> float:
    """Return the weight in a machine's metadata; 1 if it is missing or invalid."""
    try:
        weight = float(machine.metadata.get(WEIGHT, "1"))
    except ValueError:
        return 1.0
    return weight if 0 < weight < float("inf") else 1.0
