"""Computes an agent's next steps from the machine's units and their desired states. Pure.

A table gives the step for each pair of local and desired state. The agent repeats this until no
steps remain, so it does not matter where a previous agent stopped or whether a step failed.

A started unit counts as launched from then on, whatever its state: systemd, not the agent, restarts
a unit that exited or failed. A start may have to wait until the unit has stopped elsewhere; see
`start_blocker`.
"""

from collections.abc import Collection, Iterable, Mapping
from enum import Enum, StrEnum
from typing import Final, NamedTuple

from kvraft.layers.fleet.backend import RunState
from kvraft.layers.fleet.model import SHORT_ID_LENGTH, DesiredState, Fleet, Unit
from kvraft.layers.fleet.unit_file import UnitFile


class LocalState(Enum):
    """The state of a unit on this machine."""

    MISSING = "not loaded"
    OUTDATED = "loaded with outdated content"
    LOADED = "loaded but not started"
    LAUNCHED = "started by an agent"


class Action(StrEnum):
    """The steps, in the order in which an agent takes them."""

    UNLOAD = "unload"
    LOAD = "load"
    STOP = "stop"
    START = "start"


class Task(NamedTuple):
    """One step for one unit; `file` is set for a load."""

    action: Action
    name: str
    reason: str
    file: UnitFile | None = None


NOT_YET_REPORTED: Final = "its state is not in the registry yet"
"""Blocks every start for a few milliseconds."""

_NEXT_ACTION: Final[Mapping[LocalState, Mapping[DesiredState, Action | None]]] = {
    LocalState.MISSING: {
        DesiredState.INACTIVE: None,
        DesiredState.LOADED: Action.LOAD,
        DesiredState.LAUNCHED: Action.LOAD,
    },
    LocalState.OUTDATED: {
        DesiredState.INACTIVE: Action.UNLOAD,
        DesiredState.LOADED: Action.UNLOAD,
        DesiredState.LAUNCHED: Action.UNLOAD,
    },
    LocalState.LOADED: {
        DesiredState.INACTIVE: Action.UNLOAD,
        DesiredState.LOADED: None,
        DesiredState.LAUNCHED: Action.START,
    },
    LocalState.LAUNCHED: {
        DesiredState.INACTIVE: Action.UNLOAD,
        DesiredState.LOADED: Action.STOP,
        DesiredState.LAUNCHED: None,
    },
}
_ACTION_ORDER: Final = {action: number for number, action in enumerate(Action)}
# Failed ones, too: they have been started.
_STARTED_STATES: Final = frozenset(("active", "activating", "reloading", "failed"))


def next_tasks(
    units: Iterable[Unit], loaded: Mapping[str, str], launched: Collection[str]
) -> list[Task]:
    """Return the next step for each unit that is not in its desired state, in execution order.

    `units` are assigned to this machine, `loaded` has the content hash of each loaded unit, and
    `launched` names the started ones. A unit whose `desired` is None is left alone.
    """
    desired = {unit.name: unit for unit in units}
    tasks = [
        Task(Action.UNLOAD, name, "no longer scheduled to this machine")
        for name in loaded
        if name not in desired
    ]
    for name, unit in desired.items():
        if unit.desired is None:
            continue
        found = _local_state(unit, loaded.get(name), name in launched)
        action = _NEXT_ACTION[found][unit.desired]
        if action is not None:
            file = unit.file if action is Action.LOAD else None
            tasks.append(
                Task(action, name, f"{found.value}, desired state is {unit.desired}", file)
            )
    return sorted(tasks, key=lambda task: (_ACTION_ORDER[task.action], task.name))


def _local_state(unit: Unit, file_hash: str | None, launched: bool) -> LocalState:
    if file_hash is None:
        return LocalState.MISSING
    if file_hash != unit.file.hash:
        return LocalState.OUTDATED
    return LocalState.LAUNCHED if launched else LocalState.LOADED


def start_blocker(fleet: Fleet, machine: str, unit: Unit, leaving: Iterable[str]) -> str:
    """Return why a loaded unit cannot start on a machine yet; "" if it can.

    `leaving` are units that are still on the machine but no longer assigned to it. A machine
    reports a unit from before its start until it has stopped. So when a unit moves, the second
    machine sees it on the first.
    """
    for other in leaving:
        if _are_in_conflict(fleet, unit, other):
            return f"{other} has not stopped yet"
    if unit.needs.is_global:
        return ""
    own = fleet.states.get((unit.name, machine))
    if own is None or own.hash != unit.file.hash:
        return NOT_YET_REPORTED
    for other in fleet.machines:
        if other != machine and (unit.name, other) in fleet.states:
            return f"it has not stopped yet on {other[:SHORT_ID_LENGTH]}"
    return ""


def _are_in_conflict(fleet: Fleet, unit: Unit, name: str) -> bool:
    """True if a unit conflicts with another one, or replaces it."""
    other = fleet.units.get(name)
    theirs = other.needs.conflicts if other is not None else ()
    return any(glob.matches(name) for glob in (*unit.needs.conflicts, *unit.needs.replaces)) or any(
        glob.matches(unit.name) for glob in theirs
    )


def previously_started(
    machine: str, units: Mapping[str, Unit], states: Mapping[str, RunState]
) -> frozenset[str]:
    """Return the units that a previous agent started.

    They run, have failed, or have exited while the registry names this machine as their starter.
    """
    return frozenset(
        name
        for name, state in states.items()
        if state.active in _STARTED_STATES or (name in units and units[name].started_by == machine)
    )
