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

from collections.abc import Callable, Iterable, Iterator
from inspect import getattr_static, isgeneratorfunction
from types import CoroutineType
from typing import Final, NamedTuple, Protocol
from weakref import ref

from kvraft.errors import ForeignData, KvraftError, StorageError

_BYTES_LIKE: Final = (bytes, bytearray, memoryview)
# Given a clock, `MachineSnapshots.detach` reads no further part after this time. It returns, so
# that other work can run.
_SLICE_NS: Final = 1_000_000


class Machine(Protocol):
    """A state machine that an application replicates. It must behave alike on all members.

    The methods run on the event loop, one at a time: each must be short, and none may be `async`.

    An optional method `digest()` returns bytes, a string or an integer that is equal for equal
    states. The corruption check compares it, unless it is None.
    """

    def apply(self, command: bytes, index: int) -> object:
        """Apply one command; `index` is its position in the log.

        The outcome must follow from the state and the command alone: no clock, no randomness, no
        I/O. The submitter receives the return value, or the exception, which is an outcome like any
        other; raise it before changing any state. Only `CannotApply` stops the member instead.
        """

    def snapshot(self) -> Iterable[bytes] | bytes:
        """Return the whole state, or yield it in parts.

        The event loop runs between parts, but commands wait for the last one. With the attribute
        `kvraft_snapshot_is_copy = True`, they wait only for the first. The machine then promises
        that later parts read nothing that `apply` or `restore` changes, and hold no lock.
        """

    def restore(self, parts: Iterable[bytes]) -> None:
        """Replace the whole state by one from `snapshot`; the parts may be split differently."""


class MachineWrapper:
    """The base class of a machine that passes its calls to the application's `machine`."""

    machine: Machine


def unwrap[T](machine: T) -> T | Machine:
    """Return the application's own object, for access to its attributes."""
    return machine.machine if isinstance(machine, MachineWrapper) else machine


class Applied(NamedTuple):
    """The outcome of a command: the value that `Machine.apply` returned, or its exception."""

    result: object
    error: Exception | None
    log_index: int


class CannotApply(KvraftError):
    """Raised by `apply` for a command that only a newer version of the application can apply.

    The member stops before that command, and continues with it at its next start.
    """


class MachineMissing(ForeignData):
    """The log or a snapshot holds commands, and this process has no machine to apply them."""

    def __init__(self, place: str) -> None:
        super().__init__(
            f"cannot apply {place}: it belongs to an application's state machine; start this"
            " member from that application, with its state machine"
        )


class MachineFailed(StorageError):
    """A machine has not restored a snapshot or run a command, so its state is wrong."""


class MachineNotSaved(KvraftError):
    """A machine's `snapshot` failed, or returned values that could not be passed to `restore`."""


def apply_command(machine: Machine, command: bytes, index: int) -> Applied:
    """Apply a command. Raises CannotApply, MachineFailed or MemoryError: the member must stop."""
    try:
        result = machine.apply(command, index)
    except MemoryError:
        # This error is not an outcome of the command: it occurs only on this member, and the
        # command may be half-applied.
        raise
    except CannotApply as error:
        raise CannotApply(
            f"cannot apply log entry {index}: {str(error) or 'unknown command'}; upgrade the"
            " application and start this member again with the same data"
        ) from error
    except Exception as error:
        # Any other exception is the command's outcome, which must be the same on all members.
        return Applied(None, error, index)
    _reject_coroutine(result, machine, "apply")
    return Applied(result, None, index)


def restore_state(machine: Machine, parts: list[bytes]) -> None:
    """Replace the state of a machine. Raises MachineFailed."""
    size = sum(map(len, parts))
    restore: Callable[[list[bytes]], object] = machine.restore
    try:
        result = restore(parts)
    except Exception as error:  # application code may raise anything
        raise MachineFailed(
            f"the state machine cannot restore a snapshot ({size} bytes): {error!r}; run the"
            " application version that wrote the snapshot"
        ) from error
    _reject_coroutine(result, machine, "restore")
    if type(result) is type(machine) and result is not machine:
        raise MachineFailed(
            f"{type(machine).__name__}.restore() returned a new state machine; it must replace the"
            " state of this one"
        )


def _reject_coroutine(result: object, machine: Machine, method: str) -> None:
    """Reject an `async def` that a decorator hid. `apply` may return any other coroutine."""
    if isinstance(result, CoroutineType) and (method == "restore" or result.__name__ == method):
        result.close()
        raise MachineFailed(
            f"{type(machine).__name__}.{method}() returned a coroutine, which is never awaited;"
            " make it an ordinary method"
        )


def state_of(machine: Machine) -> Iterator[bytes]:
    """Return the parts of a machine's state, which must be read before it changes."""
    return iter(SnapshotParts(machine))


def declares_copy(machine: object) -> bool:
    """True if the parts after the first come from a copy. `__getattr__` cannot promise that."""
    return getattr_static(unwrap(machine), "kvraft_snapshot_is_copy", False) is True


class SnapshotParts:
    """The parts of one `Machine.snapshot` call.

    Raises MachineNotSaved, now or with a part: only what `restore` can read may replace the log.
    """

    def __init__(self, machine: Machine) -> None:
        # While `is_live` is set, the unread parts may depend on the machine's current state.
        self.is_live = True
        self._is_copy = declares_copy(machine)
        self._method = f"{type(machine).__name__}.snapshot()"
        self._parts: list[bytes] = []
        self._problem = ""
        try:
            # Two running generators may wait for the same lock, so snapshots share one.
            self.is_shared = isgeneratorfunction(machine.snapshot) and not self._is_copy
            state = machine.snapshot()
            self._unread: Iterator[object] | None = iter(
                (state,) if isinstance(state, _BYTES_LIKE) else state
            )
        except Exception as error:  # application code may raise anything
            raise MachineNotSaved(self._failure(error)) from error

    def __iter__(self) -> Iterator[bytes]:
        position = 0
        while position < len(self._parts) or self._unread is not None:
            if position == len(self._parts):
                self.read_part()
                continue
            yield self._parts[position]
            if not self.is_shared:
                self._parts[position] = b""
            position += 1
        if self._problem:
            raise MachineNotSaved(self._problem)

    def read_part(self) -> None:
        """Read the next part into memory."""
        assert self._unread is not None
        try:
            part = next(self._unread)
            if isinstance(part, _BYTES_LIKE):
                self._parts.append(bytes(part))
                # With `kvraft_snapshot_is_copy`, only the first part reads the machine's state.
                self.is_live = not self._is_copy
                return
            self._problem = (
                f"{self._method} of the state machine returned {type(part).__name__} instead of"
                " bytes; it must return a list of bytes, such as [state]"
            )
        except StopIteration:
            pass
        except BaseException as error:
            # Save the error for the snapshot's readers, to which an interrupted generator would
            # look complete. The caller may be `detach`, which runs before a command and must not
            # fail.
            self._problem = self._failure(error)
            if not isinstance(error, Exception):
                raise
        self._unread = None
        self.is_live = False

    def _failure(self, error: BaseException) -> str:
        return f"{self._method} of the state machine failed: {error!r}"


class MachineSnapshots:
    """The open snapshots of a machine, which must be detached from it before it changes."""

    def __init__(self) -> None:
        self._live: list[ref[SnapshotParts]] = []  # weak, so abandoned snapshots are not read

    def open(self, machine: Machine) -> SnapshotParts:
        """Return the machine's current state, to be read later. Raises MachineNotSaved."""
        live = self._still_live()
        # If the last snapshot is still live, the machine has not changed since it was opened.
        if live and live[-1].is_shared:
            return live[-1]
        parts = SnapshotParts(machine)
        self._live.append(ref(parts))
        return parts

    def any_live(self) -> bool:
        """True if `detach` has parts to read."""
        return bool(self._live and self._still_live())

    def detach(self, now_ns: Callable[[], int] | None = None) -> bool:
        """Read all live parts; with a clock, work for one slice only. True if that is done."""
        if not self._live:
            return True
        ends_ns = 0 if now_ns is None else now_ns() + _SLICE_NS
        for parts in self._still_live():
            while parts.is_live:
                parts.read_part()
                if now_ns is not None and now_ns() >= ends_ns:
                    return False
        return True

    def _still_live(self) -> list[SnapshotParts]:
        live = [parts for each in self._live if (parts := each()) is not None and parts.is_live]
        self._live = list(map(ref, live))
        return live
