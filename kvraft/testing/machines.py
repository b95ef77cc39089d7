"""Checks that an application's state machine would stay equal on all members."""

from __future__ import annotations

import reprlib
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Set
from contextlib import suppress
from copy import deepcopy
from types import FunctionType, ModuleType
from typing import NamedTuple

from kvraft.core.store.machine import Machine, MachineFailed, apply_command, restore_state, state_of
from kvraft.embedded.machines import create_machine

_REPLAY_ADVICE = "apply() must be deterministic, and each machine must start with its own state"
_RESTORE_ADVICE = "snapshot() and restore() must cover the whole state"
_REPLACE_ADVICE = 'restore() must replace the whole state, and read b"".join(parts)'


class _State(NamedTuple):
    parts: list[bytes]
    value: object  # the digest, or else the attributes
    has_digest: bool

    def differs_from(self, other: _State) -> bool:
        # Equal states may be encoded differently, and attributes may hold caches.
        return self.value != other.value and (self.has_digest or self.parts != other.parts)


def check_state_machine(factory: Callable[[], Machine], commands: Iterable[bytes]) -> None:
    """Check that replaying the commands, or restoring a snapshot after any, changes no outcome.

    `factory` creates an empty state machine, such as its class. The check compares the results and
    exceptions of `apply`, and `digest()`; without that method, the attributes of machines whose
    snapshots differ. Its time grows with the square of the number of commands.

    Raises AssertionError, which names the first command that differs; TypeError for a machine that
    a node would reject.
    """
    __tracebackhide__ = True
    run = _Run(factory, [bytes(memoryview(command)) for command in commands])
    problem = run.replay(create_machine(factory), 0, every_state=True)
    if problem:
        raise AssertionError(f"when the commands are replayed, {problem}; {_REPLAY_ADVICE}")
    for count in range(len(run.states)):
        if problem := run.restore(count):
            raise AssertionError(f"with a snapshot taken {run.position(count)}, {problem}")


class _Run:
    """The outcomes and states of a first run, with which later runs are compared."""

    def __init__(self, factory: Callable[[], Machine], commands: list[bytes]) -> None:
        self._factory = factory
        self._commands = commands
        machine = create_machine(factory)
        self.states = [_state(machine)]  # by the number of applied commands
        self._outcomes = []
        for index, command in enumerate(commands, 1):
            self._outcomes.append(_outcome(machine, command, index))
            self.states.append(_state(machine))

    def position(self, count: int) -> str:
        return f"after {self._name(count)}" if count else "before the first command"

    def replay(self, machine: Machine, start: int, *, every_state: bool) -> str:
        """Apply the commands after the first `start`; returns the first difference, if any."""
        last = len(self._commands)
        for count in range(start, last + 1):
            if count > start:
                outcome = _outcome(machine, self._commands[count - 1], count)
                if outcome != (expected := self._outcomes[count - 1]):
                    return f"{self._name(count)} gives {_contrast(outcome, expected)}"
            is_compared = every_state or count in (start, last)
            if is_compared and (problem := self._state_difference(machine, count)):
                return problem
        return ""

    def restore(self, count: int) -> str:
        """Restore the snapshot after `count` commands as a new member, then as a used one does."""
        parts = [part for part in self.states[count].parts if part] or [b""]
        advice = _RESTORE_ADVICE
        try:
            machine = self._restored(parts)
            if problem := self.replay(machine, count, every_state=False):
                problem = self.replay(self._restored(parts), count, every_state=True) or problem
            else:
                advice = _REPLACE_ADVICE
                whole = b"".join(parts)
                middle = len(whole) // 2
                restore_state(machine, [whole[:middle], whole[middle:]] if middle else [whole])
                problem = self._state_difference(machine, count)
        except MachineFailed as error:
            raise AssertionError(
                f"a snapshot taken {self.position(count)} cannot be restored:"
                f" {error.__cause__ or error!r}; {advice}"
            ) from error
        return problem and f"{problem}; {advice}"

    def _restored(self, parts: list[bytes]) -> Machine:
        machine = create_machine(self._factory)
        restore_state(machine, list(parts))
        return machine

    def _state_difference(self, machine: Machine, count: int) -> str:
        state, expected = _state(machine), self.states[count]
        if not state.differs_from(expected):
            return ""
        subject = "digest" if state.has_digest else "state"
        return f"the {subject} {self.position(count)} is {_contrast(state.value, expected.value)}"

    def _name(self, count: int) -> str:
        return f"commands[{count - 1}] ({reprlib.repr(self._commands[count - 1])})"


def _outcome(machine: Machine, command: bytes, index: int) -> object:
    result, error, _ = apply_command(machine, command, index)
    return _comparable(result) if error is None else (type(error).__name__, _comparable(error.args))


def _state(machine: Machine) -> _State:
    digest = getattr(machine, "digest", lambda: None)()
    value = _comparable(machine) if digest is None else digest
    return _State(list(state_of(machine)), value, digest is not None)


def _comparable(value: object, parents: tuple[int, ...] = ()) -> object:
    """Copy a value into plain data; an object that is compared by identity becomes a dictionary."""
    if id(value) in parents or isinstance(value, type | FunctionType | ModuleType):
        return ...
    parents += (id(value),)
    if isinstance(value, Mapping):
        return {key: _comparable(item, parents) for key, item in value.items()}
    if isinstance(value, list | tuple | deque):
        return [_comparable(item, parents) for item in value]
    if isinstance(value, Set):
        return set(value)
    if value is None or isinstance(value, int | str | bytes):
        return value
    if value != value:
        return "NaN"
    with suppress(TypeError):  # an opaque object, such as a lock or a connection
        if hasattr(value, "__dict__") or type(value).__eq__ is object.__eq__:
            return _comparable(object.__getstate__(value), parents)  # includes `__slots__`
        return deepcopy(value)
    return ...


def _contrast(found: object, expected: object) -> str:
    return f"{reprlib.repr(found)} instead of {reprlib.repr(expected)}"
