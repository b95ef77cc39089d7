"""Every answer against the agreed log: what was done, and the state that a read has named.

A write that was acknowledged is in the log exactly once with just this result; one that `failed` is
not there; one of unknown outcome is there at most once. A request may be sent again after that.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, TypeVar

from jepsen_like.base import Violation
from jepsen_like.check.history import Operation, Outcome
from jepsen_like.check.model import Change, Rejection

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Sequence

    from jepsen_like.check.committed_log import Applied, CommittedLog, Result
    from jepsen_like.check.model import Model


def check_responses(operations: Iterable[Operation], agreed: CommittedLog) -> None:
    """Every answer against what the log says was done.

    Operations with the same tag are one request that was sent more than once.
    """
    sent: dict[bytes, list[Operation]] = {}
    for operation in operations:
        if operation.request is not None:
            sent.setdefault(operation.tag, []).append(operation)
    for tag, attempts in sent.items():
        _check_attempts(attempts, list(agreed.by_tag.get(tag, [])))


def _check_attempts(attempts: list[Operation], found: list[Applied]) -> None:
    """Each answer has an entry of its own. What is left is of attempts that may have been made."""
    places = [applied.entry.index for applied in found]
    if len(found) > len(attempts):
        raise Violation(f"applied {len(found)} times, at {places}: {attempts[-1].describe()}")
    for operation in attempts:
        if operation.outcome in (Outcome.OK, Outcome.REFUSED):
            if not found:
                raise Violation(f"answered, yet in no log: {operation.describe()}")
            explained = next((one for one in found if _explains(one.result, operation)), None)
            if explained is None:
                results = ", ".join(str(one.result) for one in found)
                raise Violation(f"the model says {results}: {operation.describe()}")
            found.remove(explained)
    uncertain = sum(one.outcome in (Outcome.UNKNOWN, Outcome.PENDING) for one in attempts)
    if len(found) > uncertain:
        raise Violation(
            f"answered failed, yet applied at log index {places}: {attempts[-1].describe()}"
        )


def check_response(operation: Operation, result: Result) -> None:
    """Compare what an operation was told with what the model says it did."""
    if not _explains(result, operation):
        raise Violation(f"the model says {result}: {operation.describe()}")


def _explains(result: Result, operation: Operation) -> bool:
    if operation.outcome is Outcome.REFUSED:
        return (
            isinstance(result, Rejection)
            and result.kind == operation.error
            and result.index == operation.index
        )
    return isinstance(result, Change) and _same_change(operation, result)


def _same_change(operation: Operation, change: Change) -> bool:
    previous = change.previous
    reported = operation.previous
    if (operation.index, operation.action) != (change.index, change.action):
        return False
    if operation.node_path != change.path:
        return False
    if change.node is not None and operation.node_value != change.node.value:
        return False
    if previous is None or change.action == "create":
        return reported is None
    return reported == (previous.value, previous.modified)


def check_reads(operations: Iterable[Operation], model: Model) -> None:
    """Each read returned the state at the index in its header."""
    for operation in operations:
        if operation.request is not None:
            continue
        if operation.outcome is Outcome.REFUSED:
            if model.at(operation.node_path, operation.index) is not None:
                raise Violation(f"the key exists at that index: {operation.describe()}")
        elif operation.outcome is Outcome.OK:
            _check_read(operation, model)


def _check_read(operation: Operation, model: Model) -> None:
    path, index = operation.node_path, operation.index
    node = model.at(path, index)
    if node is None:
        raise Violation(f"no such key at that index: {operation.describe()}")
    if operation.tree is not None:
        below = model.tree(path, index)
        expected = {key: (node.value, node.modified) for key, node in below.items()}
        for key in sorted(expected.keys() | operation.tree.keys()):
            if operation.tree.get(key) != expected.get(key):
                raise Violation(
                    f"returned {key!r} as {operation.tree.get(key)}, the model has "
                    f"{expected.get(key)}: {operation.describe()}"
                )
    elif operation.listing is not None:
        names = model.listing(path, index)
        if operation.listing != names:
            raise Violation(f"listing {operation.listing}, model {names}: {operation.describe()}")
    elif (node.value, node.modified) != (operation.node_value, operation.node_modified):
        raise Violation(
            f"returned {operation.node_value!r}, modified {operation.node_modified}, "
            f"the model has {node}: {operation.describe()}"
        )


Done = TypeVar("Done")


def check_order(operations: Iterable[Operation]) -> None:
    """An operation that begins after another ended may not come before it."""
    _check_sweep(
        [
            operation
            for operation in operations
            if operation.outcome in (Outcome.OK, Outcome.REFUSED)
            and (operation.request is not None or operation.quorum)
        ]
    )


def check_local_reads(operations: Iterable[Operation]) -> None:
    """On one member, while it runs, nothing goes back: plain reads neither, though they may lag.

    `Operation.member` names one process of a member: another one after each start.
    """
    incarnations: dict[int, list[Operation]] = {}
    for operation in operations:
        if operation.outcome in (Outcome.OK, Outcome.REFUSED):
            incarnations.setdefault(operation.member, []).append(operation)
    for completed in incarnations.values():
        _check_sweep(completed)


def sweep(
    done: Sequence[Done], began_ns: Callable[[Done], int], ended_ns: Callable[[Done], int]
) -> Iterator[tuple[Done, list[Done]]]:
    """Go through time: each as it begins, with those that have ended since the last one began.

    What had ended before another began came before it, for certain.
    """
    by_end = sorted(done, key=ended_ns)
    place = 0
    for one in sorted(done, key=began_ns):
        first = place
        while ended_ns(by_end[place]) < began_ns(one):
            place += 1
        yield one, by_end[first:place]


def _check_sweep(done: list[Operation]) -> None:
    latest: Operation | None = None
    by_number = sorted(done, key=lambda operation: operation.number)
    for operation, ended in sweep(by_number, lambda o: o.invoked_ns, lambda o: o.ended_ns):
        for other in ended:
            if latest is None or other.index > latest.index:
                latest = other
        if latest is None:
            continue
        changed = operation.request is not None and operation.outcome is Outcome.OK
        if operation.index < latest.index + (1 if changed else 0):
            raise Violation(
                f"began after another had ended, yet comes before it: {operation.describe()}; "
                f"the other: {latest.describe()}"
            )
