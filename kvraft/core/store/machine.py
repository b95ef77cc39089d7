"""State machines of applications that embed a member; their commands share the log with the keys.

Every member of the cluster applies the same commands in the same order, so equal machines stay
equal, and an acknowledged command is on a majority of the disks like any write to a key. A
replicated counter:

    class Counter:
        def __init__(self) -> None:
            self.total = 0

        def apply(self, command: bytes, index: int) -> int:
            self.total += int(command)
            return self.total

        def snapshot(self) -> list[bytes]:
            return [str(self.total).encode()]

        def restore(self, parts: Iterable[bytes]) -> None:
            self.total = int(b"".join(parts))

Paper: Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm", sections 5.3 and
7.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import NamedTuple, Protocol

from kvraft.errors import ForeignData, KvraftError, StorageError


class Machine(Protocol):
    """A state machine that an application replicates. All members must run the same code for it.

    The methods run on the event loop, one at a time: each must be short.
    """

    def apply(self, command: bytes, index: int) -> object:
        """Apply one command; `index` is its position in the log.

        The outcome must follow from the state and the command alone: no clock, no randomness, no
        I/O. The submitter receives the return value, or the exception, which is an outcome like any
        other; raise it before changing any state.
        """

    def snapshot(self) -> Iterable[bytes]:
        """Return the whole current state. The parts may be read later, between other calls."""

    def restore(self, parts: Iterable[bytes]) -> None:
        """Replace the whole state by one from `snapshot`; the parts may be split differently."""


class Applied(NamedTuple):
    """The outcome of a command: the value that `Machine.apply` returned, or its exception."""

    result: object
    error: Exception | None
    log_index: int


class MachineMissing(ForeignData):
    """The log or a snapshot holds commands, and this process has no machine to apply them."""

    def __init__(self, place: str) -> None:
        super().__init__(
            f"cannot apply {place}: it belongs to an application's state machine; start this"
            " member from that application, with its state machine"
        )


class MachineFailed(StorageError):
    """A machine could not restore a snapshot, and must not continue from another state."""


class MachineNotSaved(KvraftError):
    """A machine's `snapshot` failed, or returned values that could not be passed to `restore`."""


def state_of(machine: Machine) -> Iterator[bytes]:
    """Return the current state of a machine; its parts may be read later.

    Raises MachineNotSaved, now or with a part: only what `restore` can read may replace the log.
    """
    method = f"{type(machine).__name__}.snapshot()"
    try:
        parts = iter(machine.snapshot())
    except Exception as error:  # application code may raise anything
        raise MachineNotSaved(f"{method} of the state machine failed: {error!r}") from error
    return _validate_parts(parts, method)


def _validate_parts(parts: Iterator[bytes], method: str) -> Iterator[bytes]:
    while True:
        try:
            part = next(parts, None)
        except Exception as error:  # as above
            raise MachineNotSaved(f"{method} of the state machine failed: {error!r}") from error
        if part is None:
            return
        if not isinstance(part, bytes | bytearray | memoryview):
            raise MachineNotSaved(
                f"{method} of the state machine returned {type(part).__name__} instead of bytes;"
                " it must return a list of bytes, such as [state]"
            )
        yield bytes(part)
