"""The dependencies between the units of one machine, in both directions. Pure.

`A: Before=B` means the same as `B: After=A`, and `A: PartOf=B` matters when B is stopped. So one
unit's dependencies follow from the relations of all units.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from graphlib import CycleError, TopologicalSorter

from kvraft.layers.fleet.process.plan import Relations


class Dependencies:
    """The dependencies of all loaded units; each attribute is keyed by unit name."""

    def __init__(self, relations: Mapping[str, Relations]) -> None:
        names: Callable[[], dict[str, None]] = dict
        self.required: Mapping[str, dict[str, None]] = defaultdict(names)
        """Units that are started with this one, and without which it does not start."""
        self.wanted: Mapping[str, dict[str, None]] = defaultdict(names)
        """Units that are started with this one, if possible."""
        self.conflicting: Mapping[str, dict[str, None]] = defaultdict(names)
        """Units that are stopped when this one is started."""
        self.predecessors: Mapping[str, dict[str, None]] = defaultdict(names)
        """Units that start before this one, and stop after it."""
        self._bound_to: Mapping[str, dict[str, None]] = defaultdict(names)
        self._stop_propagation: Mapping[str, dict[str, None]] = defaultdict(names)
        for name, own in relations.items():
            for relation, others in (
                (self.required, (*own.binds_to, *own.requires)),
                (self.wanted, own.wants),
                (self.conflicting, own.conflicts),
                (self.predecessors, own.after),
                (self._bound_to, own.binds_to),
                (self._stop_propagation, (*own.stops, *own.required_by)),
            ):
                relation[name].update(dict.fromkeys(others))
            for relation, others in (
                (self.required, own.required_by),
                (self.wanted, own.wanted_by),
                (self.conflicting, own.conflicts),
                (self.predecessors, own.before),
                (
                    self._stop_propagation,
                    (*own.requires, *own.requisite, *own.binds_to, *own.part_of),
                ),
            ):
                for other in others:
                    relation[other][name] = None

    def waits_for(self, name: str, other: str, waiting: Iterable[str]) -> bool:
        """True if `name` is also ordered before `other`, through a chain of `waiting` units."""
        among = set(waiting)
        return name in _closure(
            other, lambda each: self.predecessors[each] if each in among else ()
        )

    def started_with(self, name: str, is_known: Callable[[str], bool]) -> list[str]:
        """Return a unit and all units that are started with it, in start order."""
        found = _closure(
            name, lambda each: filter(is_known, (*self.required[each], *self.wanted[each]))
        )

        def follows(each: str) -> list[str]:
            others = (*self.predecessors[each], *self._bound_to[each])
            return [other for other in others if other in found]

        # A unit cannot start while a unit that it is bound to has no runner. So BindsTo= also
        # orders the units, except where that would form a cycle.
        earlier = {
            each: [
                other
                for other in follows(each)
                if other in self.predecessors[each] or each not in _closure(other, follows)
            ]
            for each in found
        }
        try:
            return list(TopologicalSorter(earlier).static_order())
        except CycleError:
            return found

    def stopped_with(self, name: str) -> dict[str, tuple[str, ...]]:
        """Map a unit, and each unit that stops with it, to those that must stop first.

        If the ordering has a cycle, no unit waits.
        """
        found = _closure(name, lambda each: self._stop_propagation[each])
        waits = {
            each: tuple(
                other for other in found if each in self.predecessors[other] and other != each
            )
            for each in found
        }
        try:
            TopologicalSorter(waits).prepare()
        except CycleError:
            return dict.fromkeys(found, ())
        return waits


def _closure(name: str, neighbors: Callable[[str], Iterable[str]]) -> list[str]:
    """Return a unit and all units that are reachable from it, the nearest first."""
    found = [name]
    for each in found:
        found += [other for other in neighbors(each) if other not in found]
    return found
