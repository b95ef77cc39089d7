"""Replays all writes in index order on the model of the store (`model.py`).

All responses and events must match the model, and so must the members' final state. The model's
time is when the client sent the request, so a key cannot expire before its node's `expiration_ns`.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

from jepsen_like.base import Violation
from jepsen_like.check.committed_log import execute
from jepsen_like.check.coverage import EVERYTHING, ReceivedEvent, below
from jepsen_like.check.explain import Explanation, previous_of
from jepsen_like.check.history import FinalRead, Operation, Outcome
from jepsen_like.check.model import Change, Model, Node, Rejection
from jepsen_like.check.responses import check_order, check_response

NEVER_NS: Final = 1 << 62  # when an operation of unknown outcome ends


def replay(explanation: Explanation) -> Model:
    """Apply the changes in order, comparing all write responses and all events."""
    model = Model()
    refused: dict[int, list[Operation]] = defaultdict(list)
    for operation in explanation.operations:
        if operation.outcome is Outcome.REFUSED and operation.request is not None:
            refused[operation.index].append(operation)
    events = explanation.coverage.events
    for index in sorted(explanation.by_index | explanation.expiries | refused):
        # The skipped indexes are bookkeeping, or changes that no watcher saw.
        model.index = index - 1
        done = explanation.by_index.get(index)
        if done is not None:
            change = _execute(model, done)
            if index in events:
                _check_event(events[index], change)
        elif index in explanation.expiries:
            seen = explanation.expiries[index]
            _check_event(seen, model.expire(seen.key))
        model.index = index
        for operation in refused.get(index, ()):
            _execute(model, operation)
    return model


def _execute(model: Model, operation: Operation) -> Change | Rejection:
    assert operation.request is not None
    model.now_ns = operation.invoked_ns
    result = execute(model, operation.request)
    assert not isinstance(result, list), "no client sent such a request"
    if operation.outcome is not Outcome.UNKNOWN:
        check_response(operation, result)
    elif isinstance(result, Rejection):
        raise Violation(f"done, yet the model says {result}: {operation.describe()}")
    return result


def _check_event(seen: ReceivedEvent, change: Change | Rejection) -> None:
    document = seen.document
    node = document["node"]
    if isinstance(change, Rejection):
        raise Violation(f"the model rejects a change that watchers saw, {change}: {seen.text!r}")
    value = change.node.value if change.node is not None else None
    created = change.node.created if change.node is not None else node["createdIndex"]
    lasting = change.node is None or not change.node.expiration_ns
    previous = change.previous
    reported = (
        *(document["action"], seen.key, node.get("value"), node["createdIndex"]),
        "expiration" not in node,
    )
    expected = (
        *(change.action, change.path, None if value is None else value.decode(), created),
        lasting,
    )
    before = None if previous is None else (previous.value, previous.modified)
    if reported != expected or (change.action != "create" and previous_of(document) != before):
        raise Violation(f"watchers saw {seen.text!r}, the model has {change}")


def check_real_time(explanation: Explanation) -> None:
    """Index order agrees with real time; unknown writes have begun, but never ended."""
    operations = [o for o in explanation.operations if o.outcome is not Outcome.UNKNOWN]
    for index, operation in explanation.by_index.items():
        if operation.outcome is Outcome.UNKNOWN:
            twin = Operation(operation.number, operation.client, 0, operation.invoked_ns)
            twin.request, twin.outcome = operation.request, Outcome.OK
            twin.index, twin.ended_ns = index, NEVER_NS
            operations.append(twin)
    check_order(operations)


def check_final_state(
    model: Model,
    document: dict[str, Any],
    roots: Iterable[bytes],
    include: Callable[[bytes], bool] = lambda path: True,
) -> None:
    """The members' final state is the model's, in all keys that `include` accepts."""
    roots = list(roots) or [EVERYTHING]
    found = {path: node for path, node in nodes_of(document).items() if _among(roots, path)}
    expected = {
        path: node._replace(expiration_ns=0)
        for path, node in model.nodes.items()
        if _among(roots, path) and path != EVERYTHING
    }
    for path in filter(include, sorted(expected.keys() | found.keys())):
        if expected.get(path) != found.get(path):
            raise Violation(
                f"{path!r} is {found.get(path)} on the members, the model has {expected.get(path)}"
            )


def _among(roots: Iterable[bytes], path: bytes) -> bool:
    return any(below(root, path) for root in roots) and b"/_" not in path


def nodes_of(document: dict[str, Any]) -> dict[bytes, Node]:
    """All nodes of a recursive read, without their ttl; the root of the key space left out."""
    found: dict[bytes, Node] = {}
    waiting = [document["node"]]
    while waiting:
        node = waiting.pop()
        value = None if node.get("dir") else node["value"].encode()
        if "key" in node:
            created, modified = node["createdIndex"], node["modifiedIndex"]
            found[node["key"].encode()] = Node(value, created, modified, 0)
        waiting += node.get("nodes", ())
    return found


def check_converged(finals: Sequence[FinalRead]) -> None:
    """The same index means the same state, byte for byte; and all are to reach the same index."""
    roots: dict[bytes, list[FinalRead]] = defaultdict(list)
    for final in finals:
        roots[final.root].append(final)
    for first, *others in roots.values():
        for other in others:
            _check_pair(first, other)


def _check_pair(one: FinalRead, other: FinalRead) -> None:
    names = f"members {one.member} and {other.member}"
    if one.store_index != other.store_index:
        raise Violation(
            f"{names} end at different indexes, {one.store_index} and {other.store_index}"
        )
    mine, theirs = nodes_of(one.document), nodes_of(other.document)
    for path in sorted(mine.keys() | theirs.keys()):
        if mine.get(path) != theirs.get(path):
            raise Violation(
                f"{names} differ at index {one.store_index} in {path!r}: {mine.get(path)} and "
                f"{theirs.get(path)}"
            )
