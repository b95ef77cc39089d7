"""The other units of the machine that a run waits for, or stops with.

A runner holds its unit's control pipe open; when that closes, other runners know that it has exited
(see `unit_directory`).
"""

import contextlib
import os
import select
from collections.abc import Iterable
from typing import Final

from kvraft.layers.fleet.process import unit_directory
from kvraft.layers.fleet.process.dependencies import Dependencies
from kvraft.layers.fleet.process.lifecycle import (
    ACTIVE_STATE,
    AT_REST,
    ENDING,
    STARTING,
    Result,
    State,
)
from kvraft.layers.fleet.process.plan import Plan
from kvraft.layers.fleet.process.unit_directory import BOUND_UNIT_STOPPED, UnitDirectory

_ACTIVE_STATES: Final = ("active", "activating")
_START_PREVENTED: Final = (Result.DEPENDENCY, Result.ASSERT)


class RelatedUnits:
    """Watches the units that matter to one run, in the runner's poll loop."""

    def __init__(self, own: UnitDirectory, plan: Plan, poll: select.poll) -> None:
        self._own_unit = own
        self._plan = plan
        self._poll = poll
        self._bound_units: dict[int, str] = {}  # runner's pipe -> unit name
        # For each unit that must stop before this one, this maps its runner's pipe to its name.
        self._awaited_stops: dict[int, str] = {}
        self._dependencies = Dependencies({})
        # The required units that the last `notify_bound` has stopped.
        self._stopped_sidekicks: set[str] = set()

    def read_relations(self) -> None:
        """Reread the relations of all units."""
        self._dependencies = Dependencies(unit_directory.relations(self._own_unit.directory))

    def awaits_starts(self) -> bool:
        """True if a unit ordered before this one is starting, or stopping as after a failure.

        A required unit also counts while it waits to retry a failed start.
        """
        return any(map(self._comes_first, self._dependencies.predecessors[self._plan.name]))

    def _comes_first(self, name: str) -> bool:
        status = self._own_unit.sibling(name).status()
        state = status.state
        if state is State.AUTO_RESTART:
            needed = (
                *self._dependencies.required[self._plan.name],
                *self._plan.relations.requisite,
            )
            return status.start_failed and name in needed
        if state is not State.WAITING:
            return state in STARTING or state in ENDING - AT_REST
        others = self._dependencies.predecessors
        waiting = (other for other in others if self._state(other) is State.WAITING)
        return not self._dependencies.waits_for(self._plan.name, name, waiting)

    def _state(self, name: str) -> State:
        return self._own_unit.sibling(name).status().state

    def check_start_blocked(self) -> bool:
        """True if a required unit has not started; otherwise start watching the bound units."""
        earlier = self._dependencies.predecessors[self._plan.name]
        for name in self._dependencies.required[self._plan.name]:
            status = self._own_unit.sibling(name).status()
            if name in earlier and (
                status.state is State.FAILED
                or status.start_failed
                or status.result in _START_PREVENTED
            ):
                return True
        for name in self._plan.relations.requisite:
            if (
                self._own_unit.sibling(name).is_loaded()
                and ACTIVE_STATE[self._state(name)] not in _ACTIVE_STATES
            ):
                return True
        return not self.watch_bound()

    def watch_bound(self) -> bool:
        """Watch the units that this one is bound to; False if one has ended already."""
        for name in self._plan.relations.binds_to:
            other = self._own_unit.sibling(name)
            # One that has just failed may still have a runner, which is about to leave.
            at_rest = other.status().state in AT_REST
            if other.is_loaded() and (at_rest or not self._watch(other, self._bound_units)):
                return False
        return True

    def notify_bound(self, *, start_failed: bool) -> None:
        """Notify the units bound to this one that it has stopped, although it will restart."""
        own = self._plan.name
        relations = unit_directory.relations(self._own_unit.directory)
        dependencies = Dependencies(relations)
        stopped = set()
        for name in (name for name in relations if own in relations[name].binds_to):
            other = self._own_unit.sibling(name)
            with contextlib.suppress(FileNotFoundError), other.locked():
                status = other.status()
                waits = status.state is State.WAITING and own in dependencies.predecessors[name]
                if start_failed and waits:
                    # That unit has not started, and waits for the retry.
                    continue
                ends_by_itself = status.state in ENDING and not status.asked
                if other.send(BOUND_UNIT_STOPPED, own) and not ends_by_itself:
                    stopped.add(name)
        # If the binding is mutual, the other unit's stop ends this unit too.
        required = dependencies.required[own].keys() - self._plan.relations.binds_to
        self._stopped_sidekicks = stopped & required

    def stopped_sidekicks(self) -> list[UnitDirectory]:
        """Return the required units that this unit's last exit has stopped, in start order."""
        own = self._plan.name
        names = self._dependencies.started_with(own, lambda name: name in self._stopped_sidekicks)
        return [self._own_unit.sibling(name) for name in names if name != own]

    def wait_for_stops(self, names: Iterable[str]) -> None:
        """Watch the units that must stop before this one."""
        for name in names:
            self._watch(self._own_unit.sibling(name), self._awaited_stops)

    @property
    def awaits_stops(self) -> bool:
        """True while a unit that must stop before this one is still running."""
        return bool(self._awaited_stops)

    def ended(self, descriptor: int) -> str | None:
        """Return the unit whose stop this descriptor signals, if any; "" if it was awaited."""
        if descriptor not in self._bound_units and descriptor not in self._awaited_stops:
            return None
        self._poll.unregister(descriptor)
        os.close(descriptor)
        name = self._bound_units.pop(descriptor, "")
        self._awaited_stops.pop(descriptor, None)
        return name

    def close(self) -> None:
        for descriptor in (*self._bound_units, *self._awaited_stops):
            self._poll.unregister(descriptor)
            os.close(descriptor)
        self._bound_units.clear()
        self._awaited_stops.clear()

    def _watch(self, other: UnitDirectory, among: dict[int, str]) -> bool:
        """Watch for the exit of another unit's runner; False if it has none."""
        descriptor = other.open_runner_pipe()
        if descriptor is None:
            return False
        among[descriptor] = other.name
        # The event mask can be empty: the runner's exit causes POLLERR, which poll always reports.
        self._poll.register(descriptor, 0)
        return True
