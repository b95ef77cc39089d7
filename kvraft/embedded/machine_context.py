"""Runs a state machine's methods with the context variables of its node's start.

Otherwise they would see those of whichever callback runs them, such as the `decimal` settings of
one submitter, and members would compute different states.

Invariant: each call gets its own copy of the context. So a variable that one call sets cannot
become state that snapshots omit, and no context is entered twice.
"""

import decimal
from collections.abc import Callable, Iterable, Iterator
from contextvars import Context, copy_context
from functools import cache
from inspect import isgenerator, isgeneratorfunction
from typing import cast

from kvraft.core.store.machine import Machine, MachineWrapper


class BoundMachine(MachineWrapper):
    """A state machine with a context. It preserves what `core.store.machine` inspects."""

    def __init__(self, machine: Machine) -> None:
        self.machine = machine
        self._context = copy_context()
        # Programs change `decimal`'s settings in place, so a copy of the variable is not enough.
        # `isinstance` would evaluate a lazy proxy in another variable.
        has_decimal = any(issubclass(type(v), decimal.Context) for v in self._context.values())
        self._decimal = decimal.getcontext().copy() if has_decimal else None

    def _new_context(self) -> Context:
        context = self._context.copy()
        if self._decimal is not None:
            context.run(decimal.setcontext, self._decimal.copy())
        return context

    def apply(self, command: bytes, index: int) -> object:
        # The usual case saves a call, because this runs for each command.
        context = self._context.copy() if self._decimal is None else self._new_context()
        return context.run(self.machine.apply, command, index)

    def restore(self, parts: Iterable[bytes]) -> object:
        restore: Callable[[Iterable[bytes]], object] = self.machine.restore
        result = self._new_context().run(restore, parts)
        # `restore_state` rejects a new state machine, which it recognizes by its class.
        if type(result) is type(self.machine) and result is not self.machine:
            return bind_context(result)
        return result

    def digest(self) -> object:
        method = getattr(self.machine, "digest", None)
        return self._new_context().run(method) if callable(method) else None

    @property
    def snapshot(self) -> Callable[[], Iterable[bytes] | bytes]:
        """A generator function if the machine's is one, because snapshots then share a call."""
        return self._yield_parts if isgeneratorfunction(self.machine.snapshot) else self._parts

    def _yield_parts(self) -> Iterator[bytes]:
        yield from cast("Iterable[bytes]", self._parts())

    def _parts(self) -> Iterable[bytes] | bytes:
        context = self._new_context()
        state = context.run(self.machine.snapshot)
        if isinstance(state, bytes | bytearray | memoryview):
            return bytes(state)
        return _iterate_in(context, context.run(lambda: iter(state)))


def bind_context(machine: Machine) -> Machine:
    """Bind a state machine to the current values of the context variables."""
    return cast("Machine", _class_named(type(machine).__name__)(machine))


@cache
def _class_named(name: str) -> type[BoundMachine]:
    """Errors and warnings name the machine's class, which must be the application's."""
    return type(name, (BoundMachine,), {})


def _iterate_in(context: Context, parts: Iterator[bytes]) -> Iterator[bytes]:
    try:
        while True:
            yield context.run(next, parts)
    except StopIteration:
        return
    finally:
        # An abandoned generator still runs its `finally` and `with` blocks.
        if isgenerator(parts):
            context.run(parts.close)
