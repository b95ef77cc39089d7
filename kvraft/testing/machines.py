"""Checks that an application's state machine would stay equal on all members."""

import reprlib
import sys
import warnings
from collections.abc import Callable, Iterable, Iterator
from functools import cached_property
from itertools import cycle
from typing import NamedTuple

from kvraft.core.store.machine import (
    Machine,
    MachineFailed,
    MachineNotSaved,
    apply_command,
    declares_copy,
    restore_state,
    state_of,
    unwrap,
)
from kvraft.embedded.machine_context import bind_context
from kvraft.embedded.machines import create_machine
from kvraft.testing.plain_data import LOCK_TYPE, PlainData

_REPLAY_ADVICE = "apply() must be deterministic, and each machine must start with its own state"
_RESTORE_ADVICE = "snapshot() and restore() must cover the whole state"
_REPLACE_ADVICE = 'restore() must replace the whole state, and read b"".join(parts)'
_COPY_ADVICE = "with kvraft_snapshot_is_copy, all parts after the first must come from a copy"
_DIGEST_ADVICE = "add a method digest() that covers the whole state"


class _State(NamedTuple):
    parts: list[bytes]
    digest: object
    attributes: PlainData | None  # only without a digest


def check_state_machine(factory: Callable[[], Machine], commands: Iterable[bytes]) -> None:
    """Check that replaying the commands, or restoring a snapshot after any, changes no outcome.

    The check compares the results and exceptions of `apply`, and `digest()`. Without that method it
    compares snapshots, and the attributes if those differ; so an attribute that no snapshot or
    result shows counts as a cache. A stateless machine whose `apply` returns None looks like one
    whose snapshot omits its state, so give it a constant `digest()`.

    If the machine declares `kvraft_snapshot_is_copy`, the check also changes it between the parts
    of each snapshot, and warns if the commands change the state but never produce a second part.

    Args:
        factory: Creates an empty state machine, such as its class.
        commands: The commands to apply. Commands that change nothing pass, but prove nothing. The
            time grows with the square of their number.

    Raises:
        AssertionError: It names the first command that differs, or asks for a `digest()` if the
            states cannot be compared.
        TypeError: A node would reject the machine.
    """
    __tracebackhide__ = True
    run = _Run(factory, [bytes(memoryview(command)) for command in commands])
    problem = run.replay(_create(factory), 0, every_state=True)
    if problem:
        raise AssertionError(f"when the commands are replayed, {problem}; {_REPLAY_ADVICE}")
    for count in range(len(run.states)):
        if problem := run.restore(count) or run.change_between_parts(count):
            raise AssertionError(f"with a snapshot taken {run.position(count)}, {problem}")
    if run.has_seen_no_state():
        raise AssertionError(
            "cannot compare the states: no command has changed the snapshot; snapshot() must return"
            f" the whole state; if it does, pass commands that change it, or {_DIGEST_ADVICE}"
            " (a constant, if the machine is stateless)"
        )
    if run.has_untested_copy() and not _is_generated_example():
        warnings.warn(
            "cannot test kvraft_snapshot_is_copy: no snapshot had a second part; pass commands that"
            " change later parts, or make the parts smaller in this test",
            stacklevel=2,
        )


def _is_generated_example() -> bool:
    """True under Hypothesis, whose small examples say nothing about its larger ones."""
    in_test = getattr(sys.modules.get("hypothesis"), "currently_in_test_context", None)
    return in_test is not None and in_test()


class _Run:
    """The outcomes and states of a first run, with which later runs are compared."""

    def __init__(self, factory: Callable[[], Machine], commands: list[bytes]) -> None:
        self._factory = factory
        self._commands = commands
        machine = _create(factory)
        self._declares_copy = declares_copy(machine)
        code = getattr(unwrap(machine).snapshot, "__code__", None)
        # A snapshot() that reads no attribute and no variable returns a constant.
        self._is_stub = code is not None and not (code.co_names or code.co_freevars)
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
        parts = self.states[count].parts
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

    def change_between_parts(self, count: int) -> str:
        """Test a declared copy: no change after its first part may alter the snapshot."""
        if not self._declares_copy:
            return ""
        # Wrap around, so that there are commands to apply even if the snapshot is taken after the
        # last command.
        later = self._commands[count:] + self._commands[:count]
        schedules: dict[str, Iterator[list[bytes] | None]] = {
            "a command after each part": ([command] for command in cycle(later)),
            "one command after the first part": iter([later[:1]]),
            "all commands after the first part": iter([later]),
            "a restore() after the first part": iter([None]),
        }
        for name, changes in schedules.items():
            try:
                parts = self._read_while_changing(count, changes)
                if b"".join(parts) == b"".join(self.states[count].parts):
                    continue
                problem = self._state_difference(self._restored(parts), count)
            except (MachineFailed, MachineNotSaved) as error:
                problem = str(error).partition("; ")[0]
            if problem:
                return f"and {name}, {problem}; {_COPY_ADVICE}"
        return ""

    def _read_while_changing(
        self, count: int, changes: Iterator[list[bytes] | None]
    ) -> list[bytes]:
        """After each part, apply the next list of commands; None restores the empty state."""
        machine, parts, index = _create(self._factory), [], count
        for each, command in enumerate(self._commands[:count], 1):
            apply_command(machine, command, each)
        for part in state_of(machine):
            parts.append(part)
            attributes = getattr(unwrap(machine), "__dict__", {}).values()
            if any(isinstance(each, LOCK_TYPE) and each.locked() for each in attributes):
                raise MachineNotSaved("snapshot() holds a lock, for which apply() may wait forever")
            if (commands := next(changes, [])) is None:
                _restore(machine, self.states[0].parts)
            for command in commands or ():
                index += 1
                apply_command(machine, command, index)
        return parts

    def has_seen_no_state(self) -> bool:
        """True if the commands had an effect that no digest or snapshot shows, or may have had."""
        attributes = self.states[-1].attributes
        if attributes is None or not self._commands or self._snapshot_changes:
            return False
        # Only attributes that the check can read show that the commands have changed nothing.
        has_no_data = attributes.value is None and all(each == [] for each in attributes.of_class)
        is_hidden = self._is_stub or has_no_data or bool(attributes.unreadable)
        return self._attributes_change or (is_hidden and all(o is None for o in self._outcomes))

    def has_untested_copy(self) -> bool:
        """True if a copy is declared for parts that only a larger state would have."""
        if not self._declares_copy or not self._snapshot_changes:
            return False
        if any(len(state.parts) > 1 for state in self.states):
            return False
        return not isinstance(_create(self._factory).snapshot(), bytes | bytearray)

    def _restored(self, parts: list[bytes]) -> Machine:
        machine = _create(self._factory)
        _restore(machine, parts)
        return machine

    def _state_difference(self, machine: Machine, count: int) -> str:
        state, expected = _state(machine), self.states[count]
        found, wanted, position = state.attributes, expected.attributes, self.position(count)
        if found is None or wanted is None:
            if state.digest == expected.digest:
                return ""
            return f"the digest {position} is {_contrast(state.digest, expected.digest)}"
        # Attributes may hold caches, and equal states may be encoded differently.
        if (
            b"".join(state.parts) == b"".join(expected.parts)
            and found.databases == wanted.databases
        ):
            return ""
        if found.value != wanted.value:
            contrast = _contrast(found.value, wanted.value)
            return f"the state {position} is {contrast} (if these are equal, {_DIGEST_ADVICE})"
        if found.unreadable:
            cause = f"cannot compare objects of type {', '.join(sorted(found.unreadable))}"
        elif found.of_class != wanted.of_class or self._has_outside_state:
            cause = "cannot compare state outside the machine's attributes"
        else:
            return ""
        return (
            f"the snapshot {position} is {_contrast(state.parts, expected.parts)}, and the check"
            f" {cause} (if the states are equal, {_DIGEST_ADVICE})"
        )

    @cached_property
    def _snapshot_changes(self) -> bool:
        return len({b"".join(state.parts) for state in self.states}) > 1

    @cached_property
    def _attributes_change(self) -> bool:
        copies = [(each.value, each.of_class) for *_, each in self.states if each is not None]
        return any(each != copies[0] for each in copies)

    @cached_property
    def _has_outside_state(self) -> bool:
        """True if the snapshot reads state that is no attribute, such as a global or a file."""
        if not self._attributes_change:
            return self._snapshot_changes
        # Twice, because a timestamp in the snapshot, as in gzip's, may have advanced.
        return self._is_state_shared() and self._is_state_shared()

    def _is_state_shared(self) -> bool:
        idle, other = _create(self._factory), _create(self._factory)
        try:
            before, again = list(state_of(idle)), list(state_of(idle))
            for index, command in enumerate(self._commands, 1):
                apply_command(other, command, index)
            return before == again != list(state_of(idle))
        except MachineNotSaved:
            # Assume that one machine has closed or deleted state that the two machines share.
            return True

    def _name(self, count: int) -> str:
        return f"commands[{count - 1}] ({reprlib.repr(self._commands[count - 1])})"


def _create(factory: Callable[[], Machine]) -> Machine:
    """Create a machine whose calls each get their own copy of the context, as in a node."""
    return bind_context(create_machine(factory))


def _outcome(machine: Machine, command: bytes, index: int) -> object:
    result, error, _ = apply_command(machine, command, index)
    if error is None:
        return PlainData(result).value
    return type(error).__name__, PlainData(error.args).value


def _state(machine: Machine) -> _State:
    method = getattr(machine, "digest", None)
    digest = PlainData(method()).value if callable(method) else None
    attributes = PlainData(unwrap(machine), with_class=True) if digest is None else None
    return _State(list(state_of(machine)), digest, attributes)


def _restore(machine: Machine, parts: list[bytes]) -> None:
    """Pass the parts as a member does, which stores no empty ones."""
    restore_state(machine, [part for part in parts if part] or [b""])


def _contrast(found: object, expected: object) -> str:
    return f"{reprlib.repr(found)} instead of {reprlib.repr(expected)}"
