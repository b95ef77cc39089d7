"""Finds units that stopped only because another unit did, so that the agent can restart them.

systemd stops a unit together with the unit it is bound to, but does not restart it when that unit
runs again a moment later. That unit may be a service of the machine, such as docker, which fleet
does not control.

Must not start anything itself. Invariant: a unit that exited by itself stays stopped.
"""

import asyncio
from collections.abc import Collection, Iterable, Mapping, Set
from typing import Final

from kvraft.layers.fleet.backend import NOT_FOUND, SAMPLE_INTERVAL_S, RunState, UnitBackend
from kvraft.layers.fleet.constraints import reachable
from kvraft.layers.fleet.model import Unit
from kvraft.layers.fleet.start_job import StartJob

# Suppose that unit A is bound to unit B, and A stopped while no daemon ran. If B restarted more
# than this long after A stopped, B is not considered the cause. A typical RestartSec= is shorter.
MAX_RESTART_DELAY_S: Final = 60.0
CLOCK_ERROR_S: Final = 0.001  # tolerated difference between two clocks

_ACTIVE = "active"


class BoundUnits:
    """Tracks which units stopped with which, from each stop and from periodic state samples."""

    def __init__(self, backend: UnitBackend) -> None:
        self.stopped_by: dict[str, Set[str]] = {}
        """For each stopped unit, the units whose stop stopped it; none if it exited by itself."""
        self._backend = backend
        # This holds the time at which each bound unit was last seen to be active, or restarted.
        self._last_active_s: dict[str, float] = {}
        self._states: Mapping[str, RunState] = {}
        # These units were already stopped at the first `observe`, for a reason that is not yet
        # known. The value is None before that call.
        self._initially_stopped: set[str] | None = None

    def restartable(self) -> dict[str, Set[str]]:
        """Return the units that can restart, each with the units that it stopped with."""
        return {
            name: others
            for name, others in self.stopped_by.items()
            if others and all(self._is_active(other) for other in others)
        }

    def forget(self, name: str) -> None:
        """Stop tracking a unit that was started again, or is to be stopped itself."""
        self.stopped_by.pop(name, None)
        self._last_active_s.pop(name, None)

    def note_restart(self, unit: Unit) -> None:
        """Count a restarted unit as active, because it may be stopped before the next sample."""
        # A oneshot unit ends without having been active, and must not run again then.
        if not _is_oneshot(unit):
            self._last_active_s[unit.name] = asyncio.get_running_loop().time()

    async def before_stop(
        self, name: str, units: Mapping[str, Unit], launched: Collection[str]
    ) -> None:
        """Record which units will stop together with `name`.

        If `name` has already exited, so have they, except for oneshot units.
        """
        self.forget(name)

        def leaders_of(each: str) -> Iterable[str]:
            return units[each].bound_to() if each in units else ()

        bound = [
            unit
            for unit in units.values()
            if unit.name in launched and name in reachable(unit.name, leaders_of)
        ]
        if not bound:
            return
        states = await self._backend.states((name, *(unit.name for unit in bound)))
        self._states = {**self._states, name: states[name]._replace(active="deactivating")}
        for unit in bound:
            is_oneshot = _is_oneshot(unit)
            if not _has_stopped(states[unit.name]) or (states[name].at_rest and not is_oneshot):
                self._add_causes(unit.name, {name})

    async def observe(
        self,
        states: Mapping[str, RunState],
        units: Iterable[Unit],
        queried_s: float,
        expected: Collection[str] = (),
    ) -> None:
        """Find the units that stopped with another unit that the agent did not stop.

        `expected` are the units assigned to this machine. `queried_s` is the time just before the
        states were queried; they do not show later exits. If a unit stopped while no daemon
        ran, the other unit must have restarted soon after that.
        """
        bound = [
            (unit, others) for unit in units if unit.name in states and (others := unit.bound_to())
        ]
        host_units = frozenset().union(*(others for _, others in bound)) - states.keys()
        if host_units:
            states = {**states, **await self._backend.states(host_units)}
        self._states = states
        if self._initially_stopped is None:
            stopped = {unit.name for unit, _ in bound if states[unit.name].at_rest}
            self._initially_stopped = stopped - self.stopped_by.keys()
        found = self._initially_stopped
        for unit, others in bound:
            # Ignore unknown units as part of the machine, unless the fleet assigns them here.
            others = frozenset(
                name for name in others if states[name] != NOT_FOUND or name in expected
            )
            if states[unit.name].active == _ACTIVE:
                self._last_active_s[unit.name] = queried_s
                found.discard(unit.name)
                if not self.stopped_by.get(unit.name):
                    self.stopped_by.pop(unit.name, None)
            elif _has_stopped(states[unit.name]) and unit.name in self._last_active_s:
                causes = await self._started_since(self._last_active_s.pop(unit.name), others)
                self._add_causes(unit.name, causes)
            elif unit.name in found and all(map(self._is_active, others)):
                found.remove(unit.name)
                ended_s = await self._last_change_s(unit.name)
                late = await self._started_since(ended_s + MAX_RESTART_DELAY_S, others)
                causes = await self._started_since(ended_s - SAMPLE_INTERVAL_S, others) - late
                self._add_causes(unit.name, causes)
            elif states[unit.name].at_rest and unit.name not in found:
                self._add_causes(unit.name, set())  # it was never seen active

    def _add_causes(self, name: str, causes: Set[str]) -> None:
        self.stopped_by[name] = causes | self.stopped_by.get(name, set())

    async def _started_since(self, moment_s: float, names: Set[str]) -> set[str]:
        """Return the named units that are not active, or were started after `moment_s`."""
        return {
            name
            for name in names
            if not self._is_active(name)
            or await self._last_change_s(name) >= moment_s - CLOCK_ERROR_S
        }

    async def _last_change_s(self, name: str) -> float:
        unchanged_s = await self._backend.unchanged_for_s(name)
        return asyncio.get_running_loop().time() - unchanged_s

    def _is_active(self, name: str) -> bool:
        state = self._states.get(name)
        return state is not None and state.active == _ACTIVE


def _is_oneshot(unit: Unit) -> bool:
    return "oneshot" in unit.file.values("Service", "Type")


def _has_stopped(state: RunState) -> bool:
    """A unit that waits to start is inactive too, but will run without the agent."""
    return state.at_rest and state.start_job != StartJob.QUEUED
