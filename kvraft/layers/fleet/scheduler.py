"""Plans the engine's changes, so that every unit runs on a machine that can run it.

    for task in plan(fleet):
        ...  # Unschedule("web.service", "a1b2", reason), Schedule("web.service", ...)

A unit keeps its machine as long as it can run there. Otherwise it moves to the eligible machine
with the fewest units, and its followers (MachineOf=) move in the same plan. If no machine is
eligible, it waits. A unit whose machine is gone stays assigned to it until another is eligible: if
the machine returns, the unit has never stopped.

Pure. Invariants: the same fleet gives the same plan; after a plan is applied nothing is left to
plan, except the next unit of a draining machine; no unit moves without a reason.
"""

import math
from collections import Counter, defaultdict
from collections.abc import Collection, Hashable, Iterable, Mapping, Sequence, Set
from dataclasses import replace
from itertools import chain
from typing import NamedTuple

from kvraft.layers.fleet.constraints import DRAIN, Placement, reachable
from kvraft.layers.fleet.model import SHORT_ID_LENGTH, DesiredState, Fleet, Unit


class Schedule(NamedTuple):
    """Assign an unassigned unit to a machine."""

    unit: str
    machine: str
    reason: str


class Unschedule(NamedTuple):
    """Unassign a unit from its machine."""

    unit: str
    machine: str
    reason: str


class Move(NamedTuple):
    """A move of a unit to another machine; its followers move with it."""

    unit: str
    source: str
    target: str


def plan(
    fleet: Fleet,
    *,
    absent: Set[str] = frozenset(),
    timed_out: Set[str] = frozenset(),
    homes: Mapping[str, str] = frozendict(),
    weighted: bool = False,
) -> list[Schedule | Unschedule]:
    """Return the tasks that bring the fleet to a valid placement, sorted by unit.

    Units on `absent` machines stay there for now. Draining waits for units that are
    `starting_units` elsewhere, unless they have `timed_out`. Units that already run (see `orphans`)
    prefer their `homes`.
    """
    planner = _Planner(fleet, absent, weighted, homes)
    planner.settle()
    if not planner.tasks() and starting_units(fleet) <= timed_out:
        planner.drain_machines()
    return planner.tasks()


def orphans(fleet: Fleet, known: Collection[str] = ()) -> dict[str, str]:
    """Return the units that run on a machine although the registry has lost them.

    When they are resubmitted, they need not move. So `known` orphans count until they are placed.
    """
    return {
        unit: machine
        for (unit, machine), state in fleet.states.items()
        if (unit not in fleet.units or (unit in known and not fleet.units[unit].target))
        and machine in fleet.machines
        and state.active == "active"
    }


def starting_units(fleet: Fleet) -> set[str]:
    """Return the units that have not reached their desired state on their machine.

    Some never do, because no machine can run them.
    """
    return {unit.name for unit in fleet.units.values() if _is_starting(fleet, unit)}


class GracePeriod:
    """Detects conditions that persist for a given time, such as a unit that is starting."""

    def __init__(self, limit_s: float) -> None:
        self._duration_s = limit_s
        self._first_seen_s: dict[Hashable, float] = {}

    def exceeded[H: Hashable](self, names: Collection[H], now_s: float) -> Set[H]:
        """Return the names that were passed to every call for at least that long."""
        self._first_seen_s = {name: self._first_seen_s.get(name, now_s) for name in names}
        return frozenset(
            name for name in names if now_s - self._first_seen_s[name] >= self._duration_s
        )


def _is_starting(fleet: Fleet, unit: Unit) -> bool:
    machine = fleet.machines.get(unit.target)
    if machine is None or machine.is_leaving or DRAIN in machine.metadata:
        return False
    if unit.desired in (None, DesiredState.INACTIVE):
        return False
    state = fleet.states.get((unit.name, unit.target))
    if state is None or fleet.current_state(unit) not in (None, unit.desired):
        return True
    return state.active == "activating" and state.sub != "auto-restart"


def rebalance(
    fleet: Fleet, max_moves: int, *, weighted: bool = False, idle: Set[str] = frozenset()
) -> list[Move]:
    """Return the moves that balance the load of the machines, in order.

    `idle` units move only as followers, and do not count in whether a move helps. They do count in
    the choice of its target, because the engine makes that choice.
    """
    return _Planner(fleet, frozenset(), weighted).balance(max_moves, idle)


class _Planner:
    """Changes a `Placement` until every unit is on a machine that can run it."""

    def __init__(
        self,
        fleet: Fleet,
        absent: Set[str],
        weighted: bool,
        homes: Mapping[str, str] = frozendict(),
    ) -> None:
        self._fleet = fleet
        self._homes = homes
        self._absent = absent
        self._machines = {
            name: machine
            for name, machine in fleet.machines.items()
            if name not in absent and not machine.is_leaving
        }
        self._placement = Placement(fleet.units.values(), self._machines, weighted=weighted)
        self._units = {
            name: unit
            for name, unit in sorted(fleet.units.items())
            if unit.desired in (DesiredState.LOADED, DesiredState.LAUNCHED)
            and not unit.needs.is_global
        }
        self._unplaced: dict[str, Unit] = {}  # units without a machine
        self._reasons: dict[str, str] = {}

    def settle(self) -> None:
        """Find a machine for every unit that has none or cannot stay.

        A unit is first placed beside the one that it replaces; only then must that one leave.
        """
        while self._evict():
            self._placement.place_global_units()
            self._place(self._unplaced)

    def tasks(self) -> list[Schedule | Unschedule]:
        """Return the difference between the placement and the fleet."""
        found: list[Schedule | Unschedule] = [
            Unschedule(name, unit.target, "desired state is inactive")
            for name, unit in self._fleet.units.items()
            if unit.desired is DesiredState.INACTIVE and unit.target
        ]
        for name, unit in self._units.items():
            place = self._placement.machine_of.get(name, "")
            if place == unit.target or (not place and unit.target not in self._machines):
                continue
            if unit.target:
                found.append(Unschedule(name, unit.target, self._reasons[name]))
            if place:
                found.append(Schedule(name, place, self._reasons[name]))
        return sorted(found, key=lambda task: task.unit)

    def _evict(self) -> bool:
        """Remove the units that cannot stay, with their followers; return whether there were any.

        A unit that was left out because of a conflict returns if the conflicting unit has left.
        """
        before = len(self._unplaced)
        pending = [*reversed(self._units)]
        while pending:
            name = pending.pop()
            unit = self._units.get(name)
            if unit is None or name in self._unplaced:
                continue
            place = self._placement.machine_of.get(name, unit.target)
            if reason := self._reason_to_leave(unit, place):
                self._reasons.setdefault(name, reason)
                self._placement.remove(name)
                self._unplaced[name] = unit
                pending += self._placement.followers_of(name)
            else:
                self._placement.put(name, place)
        return len(self._unplaced) > before

    def _reason_to_leave(self, unit: Unit, place: str) -> str:
        if not place:
            return f"desired state is {unit.desired}"
        if place in self._absent or self._is_still_stopping(unit, place):
            return ""
        if place not in self._machines:
            leaving = place in self._fleet.machines
            return (
                f"{place[:SHORT_ID_LENGTH]} "
                f"{'is leaving the fleet' if leaving else 'is unreachable'}"
            )
        return self._placement.rejection_reason(unit, place)

    def _is_still_stopping(self, unit: Unit, place: str) -> bool:
        """True if a unit has not stopped yet on a machine that is leaving the fleet."""
        machine = self._fleet.machines.get(place)
        return (
            machine is not None and machine.is_leaving and (unit.name, place) in self._fleet.states
        )

    def _place(self, waiting: dict[str, Unit]) -> None:
        """Assign machines to units where possible; followers come after their leader."""
        pending = sorted(waiting, reverse=True)
        while pending:
            name = pending.pop()
            if name in waiting and (place := self._best_machine(waiting[name])):
                self._placement.put(name, place)
                del waiting[name]
                pending += reversed(self._placement.followers_of(name))

    def _best_machine(self, unit: Unit) -> str:
        home = self._homes.get(unit.name, "")
        if home in self._machines and not self._placement.rejection_reason(unit, home):
            return home
        return self._placement.best_machine(unit)

    def drain_machines(self) -> None:
        """Move one unit, with its followers, off a draining machine.

        The next one moves once this one runs elsewhere.
        """
        for name in self._units:
            place = self._placement.machine_of.get(name, "")
            machine = self._machines.get(place)
            if machine is None or DRAIN not in machine.metadata:
                continue
            group = self._colocated_group(name)
            if self._move_group(group):
                self._reasons |= dict.fromkeys(group, f"{place[:SHORT_ID_LENGTH]} is being drained")
                return

    def balance(self, max_moves: int, idle: Set[str]) -> list[Move]:
        """Move units from the fullest machine until none can go to an emptier one."""
        groups: dict[str, list[list[str]]] = defaultdict(list)
        for name in reversed(self._units):
            place = self._placement.machine_of.get(name)
            if name in idle or place not in self._machines:
                continue
            if self._is_group_leader(name, group := self._colocated_group(name)):
                groups[place].append(group)
        for each in groups.values():
            # `pop` takes from the end, so the smallest groups move first.
            each.sort(key=len, reverse=True)
        moves: list[Move] = []
        while groups and len(moves) < max_moves:
            source = max(groups, key=lambda name: (self._busy_load(name, idle), name))
            if not groups[source]:
                del groups[source]
                continue
            name, *others = groups[source].pop()
            if self._move_group([name, *others], self._busy_load(source, idle), idle):
                moves.append(Move(name, source, self._placement.machine_of[name]))
        return moves

    def _busy_load(self, machine: str, idle: Set[str]) -> float:
        """Return the load of a machine without its `idle` units."""
        return self._placement.load(machine, -len(self._placement.units_on[machine] & idle))

    def _is_group_leader(self, name: str, group: list[str]) -> bool:
        """True if all other units of a group follow the named unit when it moves."""
        return all(
            set(self._placement.units[each].needs.peers).isdisjoint(group) == (each == name)
            for each in group
        )

    def _colocated_group(self, name: str) -> list[str]:
        """Return a unit and the units on its machine that can only move together with it."""
        placement = self._placement
        place = placement.machine_of.get(name)

        def neighbours(each: str) -> Iterable[str]:
            others = chain(placement.followers_of(each), placement.units[each].needs.peers)
            return [other for other in others if placement.machine_of.get(other) == place]

        return [name, *sorted(reachable(name, neighbours) - {name})]

    def _move_group(
        self, group: Sequence[str], below: float = math.inf, idle: Set[str] = frozenset()
    ) -> bool:
        """Move units together to another machine whose load stays `below`; True on success."""
        start = self._placement.machine_of[group[0]]
        if not self._units.keys() >= set(group):
            # The group includes a unit with an unknown desired state, which must not move.
            return False
        for name in group:
            self._placement.remove(name)
        # Without a target they count as new, so that no draining machine accepts them.
        waiting = {name: replace(self._units[name], target="") for name in group}
        self._place(waiting)
        place = self._placement.machine_of.get(group[0], start)
        if not waiting and place != start and self._busy_load(place, idle) < below:
            return True
        for name in group:
            self._placement.remove(name)
            self._placement.put(name, start)
        return False


class LostMachines:
    """Decides how long the units of an unresponsive machine stay there, in case it returns.

    A machine whose key has expired, after `ttl_s` of silence, may be dead, or partitioned with all
    its units running. `--move-after` sets how long its units wait before they start elsewhere. With
    `--max-lost` they stay if too many machines vanish together: then the network or the store has
    failed. A machine that left gracefully does not count.

    While the store is down, no machine can refresh its key. Afterwards machines get half a TTL to
    report, whatever the settings. A short outage looks like an idle store, but the engine's own
    machine notices every outage in which a key can expire.

    Every engine keeps this current, so that a new leader knows how long a machine has been silent.
    Silence that began before an engine started counts from its first update.
    """

    def __init__(
        self, ttl_s: float = 30.0, move_after_s: float = 0.0, max_lost_percent: int = 100
    ) -> None:
        self._ttl_s = ttl_s
        self._max_lost_percent = max_lost_percent
        self._wait_s = max(0.0, move_after_s - ttl_s)
        if max_lost_percent < 100:
            # Keys of machines that are partitioned together expire within half a TTL of each other.
            self._wait_s = max(self._wait_s, ttl_s / 2)
        self._present: Set[str] = frozenset()
        self._silent_since_s: dict[str, float] = {}  # machine -> when its key expired
        # No further machine is added to `_timed_out` before this time, so that machines have half a
        # TTL to report again after an outage of the store.
        self._earliest_move_s = 0.0
        self._timed_out: set[str] = set()

    def update(
        self,
        fleet: Fleet,
        departed: Set[str],
        now_s: float,
        uptime_s: float = math.inf,
        history_s: float = math.inf,
    ) -> frozenset[str]:
        """Return the unresponsive machines that keep their units for now.

        `uptime_s` is how long the store has been reachable for all machines. `history_s` is how
        long it has certainly lost no data.
        """
        # Keys from a backup expire early, so their machines get half a TTL to write them again.
        expired_s = now_s + max(0.0, self._ttl_s / 2 - history_s - self._wait_s)
        self._earliest_move_s = now_s + self._ttl_s / 2 - uptime_s
        with_units = {unit.target for unit in fleet.units.values() if unit.target}
        gone = (
            (self._present | self._silent_since_s.keys() | with_units)
            - fleet.machines.keys()
            - departed
        )
        self._timed_out &= with_units - fleet.machines.keys()
        self._present = fleet.machines.keys()
        self._silent_since_s = {
            name: self._silent_since_s.get(name, expired_s)
            for name in sorted(gone - self._timed_out)
        }
        if not self._too_many_lost():
            due = {
                name
                for name, since_s in self._silent_since_s.items()
                if self._move_due_s(since_s) <= now_s
            }
            self._timed_out |= due
            for name in due:
                del self._silent_since_s[name]
        return frozenset(self._silent_since_s)

    def log_lines(self, fleet: Fleet, now_s: float) -> dict[str, str]:
        """Return a log line for each absent machine that has units."""
        units = Counter(unit.target for unit in fleet.units.values())
        return {
            name: f"{name[:SHORT_ID_LENGTH]} unreachable for {now_s - since_s + self._ttl_s:.0f}s, "
            + self._describe_outlook(units[name], self._move_due_s(since_s) - now_s)
            for name, since_s in self._silent_since_s.items()
            if units[name]
        }

    def _describe_outlook(self, units: int, left_s: float) -> str:
        what = "1 unit" if units == 1 else f"{units} units"
        if self._too_many_lost():
            lost, total = len(self._silent_since_s), len(self._silent_since_s) + len(self._present)
            return f"{what} stay{'s' * (units == 1)}: {lost} of {total} machines are unreachable"
        return f"{what} move{'s' * (units == 1)} in {left_s:.0f}s"

    def _move_due_s(self, since_s: float) -> float:
        return max(since_s + self._wait_s, self._earliest_move_s)

    def _too_many_lost(self) -> bool:
        lost = len(self._silent_since_s)
        return lost * 100 > self._max_lost_percent * (lost + len(self._present))
