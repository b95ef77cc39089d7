"""An operator's commands for fleet units, and the registry states that they can explain.

A command that definitely failed has changed nothing. One with an unknown outcome may have been
applied, wholly or in part, or may be applied at any later time. It never overwrites what a later
command has changed, but it can recreate a destroyed unit. Otherwise an acknowledged command stays
in effect until the next one. Concurrent commands may take effect in any order.
"""

from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable
from itertools import permutations
from typing import Final, NamedTuple

from kvraft.client.errors import ClientError, OutcomeUnknown
from kvraft.layers.fleet.model import DesiredState, Unit
from kvraft.layers.fleet.registry import Registry, UnknownUnit, WriteConflict
from kvraft.layers.fleet.unit_file import UnitFile

DONE: Final = "done"
DESTROYED: Final = ""


class UnitState(NamedTuple):
    file_hash: str
    desired: DesiredState | None
    late_hashes: frozenset[str] = frozenset()
    """The contents that requests in flight may still write; `DESTROYED` for a deletion."""
    late_desired: frozenset[DesiredState] = frozenset()
    """The desired states that requests in flight may still write."""

    def changed(self, file_hash: str, desired: DesiredState) -> UnitState:
        """The state after a command. Only a write makes earlier requests for its key fail."""
        if file_hash != self.file_hash:
            return UnitState(file_hash, desired)
        if desired != self.desired:
            return UnitState(file_hash, desired, self.late_hashes)
        return self

    def with_late_writes(self) -> set[UnitState | None]:
        return {
            None if file_hash == DESTROYED else self._replace(file_hash=file_hash, desired=desired)
            for file_hash in (self.file_hash, *self.late_hashes)
            for desired in (self.desired, *self.late_desired)
        }


type Outcomes = Callable[[UnitState | None], set[UnitState | None]]
"""Maps a unit's state to the states that a command may have left it in."""


class Completed(NamedTuple):
    """One of a unit's overlapping commands, which are listed in the order of their completion."""

    outcomes: Outcomes
    predecessors: int
    """This many commands of the list had completed when this one began."""


class UnitCommands:
    """Sends commands, and tracks for each unit the states that they may have led to."""

    def __init__(self, registry: Registry) -> None:
        self._registry = registry
        self._possible: dict[str, set[UnitState | None]] = defaultdict(lambda: {None})
        self._late: dict[str, list[UnitState]] = defaultdict(list)  # unknown outcomes
        self._open: dict[str, int] = defaultdict(int)
        self._done: dict[str, list[Completed]] = defaultdict(list)

    async def submit(self, name: str, file: UnitFile, desired: DesiredState) -> str:
        """Submit a unit file; returns the outcome."""
        new = UnitState(file.hash, desired)

        def done(old: UnitState | None) -> set[UnitState | None]:
            return {new if old is None else old.changed(file.hash, desired)}

        def partly(old: UnitState | None) -> set[UnitState | None]:
            if old is not None:
                return {
                    old._replace(late_hashes=old.late_hashes | {file.hash}),
                    UnitState(file.hash, old.desired, late_desired=old.late_desired | {desired}),
                }
            if new not in self._late[name]:
                self._late[name].append(new)
            inactive = UnitState(file.hash, DesiredState.INACTIVE)
            return {None, inactive._replace(late_desired=frozenset({desired}))}

        return await self._command(name, self._registry.submit(name, file, desired), done, partly)

    async def set_desired_state(self, name: str, desired: DesiredState) -> str:
        """Change a unit's desired state."""

        def done(old: UnitState | None) -> set[UnitState | None]:
            return {None if old is None else old.changed(old.file_hash, desired)}

        return await self._command(
            name,
            self._registry.set_desired_state(name, desired),
            done,
            lambda old: {old and old._replace(late_desired=old.late_desired | {desired})},
        )

    async def destroy(self, name: str) -> str:
        return await self._command(
            name,
            self._registry.destroy(name),
            lambda _: {None},
            lambda old: {old and old._replace(late_hashes=old.late_hashes | {DESTROYED})},
        )

    async def _command(
        self, name: str, command: Awaitable[int], done: Outcomes, unknown: Outcomes
    ) -> str:
        self._open[name] += 1
        predecessors = len(self._done[name])
        outcomes, outcome = done, DONE
        try:
            await command
        except UnknownUnit:
            outcomes, outcome = lambda _: {None}, DONE
        except OutcomeUnknown:
            outcomes, outcome = unknown, "unknown"
        except (ClientError, WriteConflict) as error:
            outcomes, outcome = lambda old: {old}, f"failed: {type(error).__name__}"
        self._open[name] -= 1
        self._done[name].append(Completed(outcomes, predecessors))
        if not self._open[name]:
            self._possible[name] = _linearize(self._may_be(name), self._done.pop(name))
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
        there = {unit.name: (unit.file.hash, unit.desired) for unit in units}
        return [
            f"the registry has {there.get(name)} for {name}, but the commands were "
            f"{sorted(map(str, known))}"
            for name in sorted(self._possible)
            if there.get(name) not in (known := {one and one[:2] for one in self._may_be(name)})
        ]


def _with_late_writes(states: set[UnitState | None]) -> set[UnitState | None]:
    return states.union(*(one.with_late_writes() for one in states if one is not None))


def _linearize(start: set[UnitState | None], commands: list[Completed]) -> set[UnitState | None]:
    """The states after all commands, in any order that respects real time."""
    # Orders of the same commands share one entry, because their number grows factorially.
    states: dict[frozenset[int], set[UnitState | None]] = {frozenset(): start}
    for _ in commands:
        previous, states = states, defaultdict(set)
        for applied, possible in previous.items():
            for number, (outcomes, predecessors) in enumerate(commands):
                if number not in applied and applied.issuperset(range(predecessors)):
                    after = {new for old in possible for new in outcomes(old)}
                    states[applied | {number}] |= _with_late_writes(after)
    (found,) = states.values()
    return found
