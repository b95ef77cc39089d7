"""The next steps of an agent, given what its machine has and what the registry wants of it.

A table has the step for each state and each wish. After the steps the agent asks again, until there
are none. So it does not matter where the agent was when it ended, or whether a step failed.

A unit that was started counts as launched from then on, whatever became of it: systemd, not the
agent, starts a unit again that has ended or failed. A start may have to wait until a unit has ended
elsewhere, see `start_blocker`. Pure.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from enum import Enum, StrEnum
from typing import Final, NamedTuple

from kvraft.layers.fleet.backend import RunState
from kvraft.layers.fleet.model import SHORT_ID, DesiredState, Fleet, Unit
from kvraft.layers.fleet.unit_file import UnitFile


class LocalState(Enum):
    """The state of a unit on this machine."""

    MISSING = "not there"
    OTHER = "there with other content"
    LOADED = "there, and not started"
    LAUNCHED = "started by an agent"


class Action(StrEnum):
    """The steps, in the order in which an agent takes them."""

    UNLOAD = "unload"
    LOAD = "load"
    STOP = "stop"
    START = "start"


class Task(NamedTuple):
    """One step with one unit; `file` is there for what is to be loaded."""

    action: Action
    name: str
    reason: str
    file: UnitFile | None = None


UNSEEN: Final = "the registry does not show yet that it is here"
"""Each unit waits for this, for some milliseconds."""

_NEXT: Final[Mapping[LocalState, Mapping[DesiredState, Action | None]]] = {
    LocalState.MISSING: {
        DesiredState.INACTIVE: None,
        DesiredState.LOADED: Action.LOAD,
        DesiredState.LAUNCHED: Action.LOAD,
    },
    LocalState.OTHER: {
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
_ORDER: Final = {action: number for number, action in enumerate(Action)}
# Failed ones, too: they have been started.
_STARTED: Final = frozenset(("active", "activating", "reloading", "failed"))


def steps(
    units: Iterable[Unit], loaded: Mapping[str, str], launched: Collection[str]
) -> list[Task]:
    """The next step for each unit that is not yet as it should be, in the order to take them.

    `units` are those that belong on this machine, `loaded` names what is there with the hash of its
    content, `launched` which of these have been started. A unit whose `desired` is None stays as it
    is.
    """
    desired = {unit.name: unit for unit in units}
    tasks = [
        Task(Action.UNLOAD, name, "it does not belong here any more")
        for name in loaded
        if name not in desired
    ]
    for name, unit in desired.items():
        if unit.desired is None:
            continue
        found = _local_state(unit, loaded.get(name), name in launched)
        action = _NEXT[found][unit.desired]
        if action is not None:
            file = unit.file if action is Action.LOAD else None
            tasks.append(Task(action, name, f"{found.value}, wanted {unit.desired}", file))
    return sorted(tasks, key=lambda task: (_ORDER[task.action], task.name))


def _local_state(unit: Unit, file_hash: str | None, launched: bool) -> LocalState:
    if file_hash is None:
        return LocalState.MISSING
    if file_hash != unit.file.hash:
        return LocalState.OTHER
    return LocalState.LAUNCHED if launched else LocalState.LOADED


def start_blocker(fleet: Fleet, machine: str, unit: Unit, leaving: Iterable[str]) -> str:
    """The reason why a loaded unit cannot start on a machine yet; "" if it can.

    `leaving` are units that are still on the machine, and do not belong there any more. A machine
    tells the registry of a unit before it starts it, and until it has ended. So of two machines
    that get a unit one after the other, the second one sees the first.
    """
    for other in leaving:
        if _are_in_conflict(fleet, unit, other):
            return f"{other} has not ended yet"
    if unit.needs.is_global:
        return ""
    own = fleet.states.get((unit.name, machine))
    if own is None or own.hash != unit.file.hash:
        return UNSEEN
    for other in fleet.machines:
        if other != machine and (unit.name, other) in fleet.states:
            return f"it has not ended yet on {other[:SHORT_ID]}"
    return ""


def _are_in_conflict(fleet: Fleet, unit: Unit, name: str) -> bool:
    """Whether a unit conflicts with another one, or takes its place."""
    other = fleet.units.get(name)
    theirs = other.needs.conflicts if other is not None else ()
    return any(glob.matches(name) for glob in (*unit.needs.conflicts, *unit.needs.replaces)) or any(
        glob.matches(unit.name) for glob in theirs
    )


def previously_started(
    machine: str, units: Mapping[str, Unit], states: Mapping[str, RunState]
) -> frozenset[str]:
    """The units that an earlier agent has started.

    They run, have failed, or have ended and the registry says that this machine started them.
    """
    return frozenset(
        name
        for name, state in states.items()
        if state.active in _STARTED or (name in units and units[name].started_by == machine)
    )
