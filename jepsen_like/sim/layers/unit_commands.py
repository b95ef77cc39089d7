"""An operator's commands for fleet units, and the registry states that they can explain.

An acknowledged command stays in effect until the next one. A command that definitely failed has
changed nothing. One with an unknown outcome may have been applied, wholly or in part, or may still
be applied for some seconds; but it never undoes what a later command wrote. At most it can recreate
a destroyed unit, without starting it. Two such commands can also start it: one restores the
content, the other the desired state. Concurrent commands may take effect in either order.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable
from itertools import permutations
from typing import Final, NamedTuple

from kvraft.client.errors import ClientError, DidNotHappen
from kvraft.layers.fleet.model import DesiredState, Unit
from kvraft.layers.fleet.registry import Registry, UnknownUnit, WriteConflict
from kvraft.layers.fleet.unit_file import UnitFile

DONE: Final = "done"
# A unit has at most this many concurrent commands, because more could explain nearly any state.
AT_ONCE: Final = 2


class UnitState(NamedTuple):
    file_hash: str
    desired: DesiredState | None


Outcomes = Callable[[UnitState | None], set[UnitState | None]]
"""Maps a unit's state to the states that a command may have left it in."""


class UnitCommands:
    """Sends commands, and tracks for each unit the states that they may have led to."""

    def __init__(self, registry: Registry) -> None:
        self._registry = registry
        self._possible: dict[str, set[UnitState | None]] = defaultdict(lambda: {None})
        self._late: dict[str, list[UnitState]] = defaultdict(list)  # unknown outcomes
        self._open: dict[str, int] = defaultdict(int)
        self._done: dict[str, list[Outcomes]] = defaultdict(list)

    def may_send(self, name: str) -> bool:
        """Whether another concurrent command for this unit could still be checked."""
        return self._open[name] + len(self._done[name]) < AT_ONCE

    async def submit(self, name: str, file: UnitFile, desired: DesiredState) -> str:
        """Submit a unit file; returns the outcome."""
        new = UnitState(file.hash, desired)

        def partly(old: UnitState | None) -> set[UnitState | None]:
            if old is not None:
                return {old, new, UnitState(file.hash, old.desired)}
            if new not in self._late[name]:
                self._late[name].append(new)
            return {None, new, new._replace(desired=DesiredState.INACTIVE)}

        return await self._command(
            name, self._registry.submit(name, file, desired), lambda _: {new}, partly
        )

    async def set_desired_state(self, name: str, desired: DesiredState) -> str:
        """Change a unit's desired state."""

        def done(old: UnitState | None) -> set[UnitState | None]:
            return {None if old is None else old._replace(desired=desired)}

        return await self._command(
            name,
            self._registry.set_desired_state(name, desired),
            done,
            lambda old: {old} | done(old),
        )

    async def destroy(self, name: str) -> str:
        return await self._command(
            name, self._registry.destroy(name), lambda _: {None}, lambda old: {old, None}
        )

    async def _command(
        self, name: str, command: Awaitable[int], done: Outcomes, unknown: Outcomes
    ) -> str:
        self._open[name] += 1
        outcomes, outcome = done, DONE
        try:
            await command
        except UnknownUnit:
            outcomes, outcome = lambda _: {None}, DONE
        except DidNotHappen:
            outcomes, outcome = lambda old: {old}, "did not happen"
        except (ClientError, WriteConflict) as error:
            outcomes, outcome = unknown, f"perhaps: {type(error).__name__}"
        self._open[name] -= 1
        self._done[name].append(outcomes)
        if not self._open[name]:
            self._possible[name] = _in_any_order(self._may_be(name), self._done.pop(name))
        return outcome

    def _may_be(self, name: str) -> set[UnitState | None]:
        known, late = self._possible[name], self._late[name]
        if None not in known:
            return known
        return (
            known
            | {one._replace(desired=DesiredState.INACTIVE) for one in late}
            | {UnitState(one.file_hash, other.desired) for one, other in permutations(late, 2)}
        )

    def problems(self, units: Iterable[Unit]) -> list[str]:
        """Units whose state in the registry no command explains."""
        there = {unit.name: UnitState(unit.file.hash, unit.desired) for unit in units}
        return [
            f"the registry has {there.get(name)} for {name}, but the commands were "
            f"{sorted(map(str, known))}"
            for name in sorted(self._possible)
            if there.get(name) not in (known := self._may_be(name))
        ]


def _in_any_order(start: set[UnitState | None], commands: list[Outcomes]) -> set[UnitState | None]:
    found: set[UnitState | None] = set()
    for each in permutations(commands):
        possible = start
        for command in each:
            possible = {new for old in possible for new in command(old)}
        found |= possible
    return found
