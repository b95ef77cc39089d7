"""Checks responses: against the committed log and the model, and against real time.

An acknowledged write is in the log exactly once, with the same result. One that `failed` is absent,
and one of unknown outcome is there at most once; it may have been sent again. Responses carry
indexes, so linearizability means that index order agrees with real time.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final

from jepsen_like.base import Violation
from jepsen_like.check.history import UNKNOWN_STALENESS, Operation, Outcome
from jepsen_like.check.model import Change, Model, Rejection
lazy from jepsen_like.check.committed_log import Applied, CommittedLog, Result

# How long an observer with a source waits for a forwarded request's index, counted from the request
# or from when it was last current. A busy event loop dates its timers early, hence 0.25 s less.
OBSERVER_TIMEOUT_NS: Final = 3_250_000_000
# An observer's wait to catch up never times out sooner, allowing for its timer's resolution.
OBSERVER_MIN_TIMEOUT_NS: Final = 499_000_000


def check_responses(operations: Iterable[Operation], agreed: CommittedLog) -> None:
    """Compare every write's response with the committed log.

    Operations with the same tag are one request that was sent more than once.
    """
    sent: dict[bytes, list[Operation]] = {}
    for operation in operations:
        if operation.request is not None:
            sent.setdefault(operation.tag, []).append(operation)
    for tag, attempts in sent.items():
        _check_attempts(attempts, list(agreed.by_tag.get(tag, [])))


def _check_attempts(attempts: list[Operation], found: list[Applied]) -> None:
    """Each response needs an entry of its own; other entries need attempts of unknown outcome."""
    places = [applied.entry.index for applied in found]
    if len(found) > len(attempts):
        raise Violation(f"applied {len(found)} times, at {places}: {attempts[-1].describe()}")
    for operation in attempts:
        if operation.outcome in (Outcome.OK, Outcome.REFUSED):
            if not found:
                raise Violation(f"acknowledged, yet in no log: {operation.describe()}")
            explained = next((one for one in found if _explains(one.result, operation)), None)
            if explained is None:
                results = ", ".join(str(one.result) for one in found)
                raise Violation(f"the model says {results}: {operation.describe()}")
            found.remove(explained)
    uncertain = sum(one.outcome in (Outcome.UNKNOWN, Outcome.PENDING) for one in attempts)
    if len(found) > uncertain:
        raise Violation(
            f"reported as failed, yet applied at log index {places}: {attempts[-1].describe()}"
        )


def check_response(operation: Operation, result: Result) -> None:
    """Compare an operation's response with the model's result."""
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
    """Within one process of a member, indexes never decrease, although local reads may lag.

    `Operation.member` identifies the process: it changes with each start. An observer may lag
    behind a response that it has held until its timeout; `check_order` covers such a response.
    """
    incarnations: dict[int, list[Operation]] = {}
    for operation in operations:
        if operation.outcome in (Outcome.OK, Outcome.REFUSED):
            incarnations.setdefault(operation.member, []).append(operation)
    for completed in incarnations.values():
        _check_sweep(completed, may_be_ahead=_may_be_ahead_of_observer)


def _may_be_ahead_of_observer(operation: Operation) -> bool:
    is_forwarded = operation.at_observer and (operation.request is not None or operation.quorum)
    timeout_ns = OBSERVER_MIN_TIMEOUT_NS
    if operation.staleness_ns != UNKNOWN_STALENESS:
        timeout_ns = max(timeout_ns, OBSERVER_TIMEOUT_NS - operation.staleness_ns)
    return is_forwarded and operation.ended_ns - operation.invoked_ns >= timeout_ns


def sweep[Done](
    done: Sequence[Done], began_ns: Callable[[Done], int], ended_ns: Callable[[Done], int]
) -> Iterator[tuple[Done, list[Done]]]:
    """Yield each item in order of start, with those that have ended since the previous start.

    An item that ended before another started certainly precedes it.
    """
    by_end = sorted(done, key=ended_ns)
    place = 0
    for one in sorted(done, key=began_ns):
        first = place
        while ended_ns(by_end[place]) < began_ns(one):
            place += 1
        yield one, by_end[first:place]


def _check_sweep(
    done: list[Operation], may_be_ahead: Callable[[Operation], bool] = lambda _: False
) -> None:
    latest: Operation | None = None
    by_number = sorted(done, key=lambda operation: operation.number)
    for operation, ended in sweep(by_number, lambda o: o.invoked_ns, lambda o: o.ended_ns):
        for other in ended:
            if (latest is None or other.index > latest.index) and not may_be_ahead(other):
                latest = other
        if latest is None:
            continue
        changed = operation.request is not None and operation.outcome is Outcome.OK
        if operation.index < latest.index + (1 if changed else 0):
            raise Violation(
                f"began after another had ended, yet comes before it: {operation.describe()}; "
                f"the other: {latest.describe()}"
            )
