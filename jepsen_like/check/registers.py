"""Finds the keys that were used as plain registers, and searches each for a linearization.

A key is not a register if it expires, is a directory, may vanish with a parent directory, or was
named by the server: then not all of its changes are operations on it. Conditions on indexes are
translated into what they imply about values.
"""

from collections import defaultdict
from collections.abc import Iterable
from typing import Final

from jepsen_like.base import Violation
from jepsen_like.check.history import Operation, Outcome
from jepsen_like.check.linearizability import (
    BUDGET_STEPS,
    KEEP,
    Call,
    Keep,
    Precondition,
    SearchResult,
    search,
)
from jepsen_like.check.result import Verdict
from kvraft.core.store.request import Op, Request

REGISTER_ERRORS: Final = frozenset({"KEY_NOT_FOUND", "COMPARE_FAILED", "KEY_EXISTS"})
# A register has five workers, and one client for the final read.
CLIENTS_MAX: Final = 6
# A register with more calls is not searched, because the search can take exponential time.
CALLS_MAX: Final = 250
# `check_registers` leaves a register with more unknown outcomes to the index-based checkers.
UNKNOWN_MAX: Final = 40
REMOVING: Final = (Op.DELETE, Op.COMPARE_AND_DELETE)


def search_registers(
    operations: Iterable[Operation],
    *,
    local: bool = False,
    budget_steps: int = BUDGET_STEPS,
    clients_max: int = CLIENTS_MAX,
    calls_max: int = CALLS_MAX,
    unknown_max: int = CALLS_MAX,
) -> dict[bytes, SearchResult]:
    """Search each register of the history; with `local`, as if local reads were linearizable.

    Registers with too many clients or calls for a search are left to the index-based checkers.
    """
    done = list(operations)
    found = registers_of(done, local=local)
    clients: dict[bytes, set[int]] = defaultdict(set)
    for operation in done:
        request = operation.request
        path = request.path if request is not None else operation.node_path
        clients[path].add(operation.client)
    return {
        path: search(calls, budget_steps)
        for path, calls in found.items()
        if len(clients[path]) <= clients_max
        and len(calls) <= calls_max
        and sum(call.ended_ns is None for call in calls) <= unknown_max
    }


def check_registers(operations: Iterable[Operation]) -> None:
    """Raise Violation unless every register of the history is linearizable."""
    for path, result in search_registers(operations, unknown_max=UNKNOWN_MAX).items():
        if result.verdict is not Verdict.PASSED:
            raise Violation(f"{path.decode()} is not linearizable: {result.explanation}")


def registers_of(
    operations: Iterable[Operation], *, local: bool = False
) -> dict[bytes, list[Call]]:
    by_path: dict[bytes, list[Operation]] = defaultdict(list)
    unfit: set[bytes] = set()
    others: set[bytes] = set()
    for operation in operations:
        request = operation.request
        path = request.path if request is not None else operation.node_path
        by_path[path].append(operation)
        if not _is_plain(operation):
            unfit.add(path)
        if request is not None and _reaches_below(request):
            others.add(path)
    return {
        path: [call for o in done if (call := _call(o, local=local)) is not None]
        for path, done in by_path.items()
        if path not in unfit and not any(above in others for above in _parents(path))
    }


def _reaches_below(request: Request) -> bool:
    """Whether it may make or remove keys below its path."""
    in_order = request.op == Op.CREATE_IN_ORDER
    return request.recursive or request.ttl_seconds is not None or in_order


def _parents(path: bytes) -> list[bytes]:
    parts = path.split(b"/")
    return [b"/".join(parts[:count]) for count in range(2, len(parts))]


def _is_plain(operation: Operation) -> bool:
    request = operation.request
    if operation.outcome is Outcome.REFUSED and operation.error not in REGISTER_ERRORS:
        return False
    if request is None:
        directory = operation.outcome is Outcome.OK and operation.node_value is None
        return not directory and operation.listing is None and operation.tree is None
    special = request.directory or request.recursive or request.refresh
    return not special and request.ttl_seconds is None and request.op != Op.CREATE_IN_ORDER


def _call(operation: Operation, *, local: bool) -> Call | None:
    """Convert an operation to a call; None if it is irrelevant to the search."""
    outcome, request = operation.outcome, operation.request
    if outcome in (Outcome.FAILED, Outcome.PENDING):
        return None
    if request is None and (outcome is Outcome.UNKNOWN or not (operation.quorum or local)):
        return None
    leaves: bytes | None | Keep = KEEP
    if outcome is Outcome.REFUSED or request is None:
        needs, value = _of_response(operation)
    elif outcome is Outcome.OK:
        needs = Precondition.EQUAL
        value = None if operation.previous is None else operation.previous[0]
        leaves = None if request.op in REMOVING else operation.node_value
    else:
        needs, value = _of_condition(request)
        leaves = None if request.op in REMOVING else request.value
    ended_ns = None if outcome is Outcome.UNKNOWN else operation.ended_ns
    return Call(_text(operation), operation.invoked_ns, ended_ns, needs, value, leaves)


def _of_response(operation: Operation) -> tuple[Precondition, bytes | None]:
    """The state that a read or a rejection implies."""
    if operation.outcome is Outcome.OK:
        return Precondition.EQUAL, operation.node_value
    if operation.error == "KEY_NOT_FOUND":
        return Precondition.EQUAL, None
    request = operation.request
    compared = operation.error == "COMPARE_FAILED" and request is not None
    if compared and request is not None and request.prev_value and not request.prev_index:
        return Precondition.OTHER, request.prev_value
    return Precondition.OTHER, None


def _of_condition(request: Request) -> tuple[Precondition, bytes | None]:
    """The state that a request requires in order to succeed."""
    if request.op == Op.SET:
        return Precondition.ANYTHING, None
    if request.op == Op.CREATE:
        return Precondition.EQUAL, None
    if request.prev_value:
        return Precondition.EQUAL, request.prev_value
    return Precondition.OTHER, None


def _text(operation: Operation) -> str:
    request, outcome = operation.request, operation.outcome
    reported = operation.error if outcome is Outcome.REFUSED else outcome.value
    if request is None:
        what = "quorum read" if operation.quorum else "read"
        reported = repr(operation.node_value) if outcome is Outcome.OK else reported
    else:
        what = Op(request.op).name.lower()
        if request.op not in REMOVING:
            what += f" {request.value!r}"
        if request.prev_value:
            what += f" if {request.prev_value!r}"
        if request.prev_index:
            what += f" if version {request.prev_index}"
    start, end = operation.invoked_ns / 1e6, operation.ended_ns / 1e6
    until = f"{end:.1f}" if outcome is not Outcome.UNKNOWN else "..."
    return f"[{start:.1f} .. {until} ms] client {operation.client}: {what}: {reported}"
