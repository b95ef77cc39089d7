"""Rejects malformed requests with RpcError, in etcd's order, before they are proposed.

The checks need no store. `transaction` has those that do, and relies on these.
"""

from bisect import bisect_left
from collections.abc import Sequence

from kvraft.core.mvcc import errors
from kvraft.core.mvcc.errors import RpcError
from kvraft.core.mvcc.index import interval_end
from kvraft.core.mvcc.messages import (
    BY_VALUE,
    DESCEND,
    LEASE,
    NOT_EQUAL,
    DeleteRangeRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
)


def validate_range(request: RangeRequest) -> None:
    """Require a key, and a known sort order and sort target."""
    _require_key(request.key)
    if not (0 <= request.sort_order <= DESCEND and 0 <= request.sort_target <= BY_VALUE):
        raise RpcError(*errors.INVALID_SORT)


def validate_put(request: PutRequest) -> None:
    """Require a key, and no value or lease that the request also tells the store to ignore."""
    _require_key(request.key)
    if request.ignore_value and request.value:
        raise RpcError(*errors.VALUE_PROVIDED)
    if request.ignore_lease and request.lease:
        raise RpcError(*errors.LEASE_PROVIDED)


def validate_delete_range(request: DeleteRangeRequest) -> None:
    """Require a key."""
    _require_key(request.key)


def validate_txn(request: TxnRequest, max_ops: int) -> None:
    """Validate all operations at every depth, and reject a branch that changes a key twice.

    `max_ops` limits each list. For a nested transaction, the limit is reduced by the length of its
    parent's longest list.
    """
    _validate_shape(request, max_ops)
    for branch in (request.success, request.failure):
        if len(branch) > 1 or (branch and branch[0].request_txn is not None):
            _reject_duplicates(branch)


def all_operations(request: TxnRequest) -> list[RequestOp]:
    """Return the ranges, puts and deletes of both branches, at every depth."""
    found, stack = [], [request]
    while stack:
        txn = stack.pop()
        for op in [*txn.success, *txn.failure]:
            if op.request_txn is None:
                found.append(op)
            else:
                stack.append(op.request_txn)
    return found


def _require_key(key: bytes) -> None:
    if not key:
        raise RpcError(*errors.EMPTY_KEY)


def _validate_shape(request: TxnRequest, max_ops: int) -> None:
    longest = max(len(request.compare), len(request.success), len(request.failure))
    if longest > max_ops:
        raise RpcError(*errors.TOO_MANY_OPS)
    for compare in request.compare:
        _require_key(compare.key)
        if not (0 <= compare.result <= NOT_EQUAL and 0 <= compare.target <= LEASE):
            raise RpcError(*errors.INVALID_COMPARE)  # it could hold for any key
    for op in [*request.success, *request.failure]:
        if op.count(None) != len(op) - 1:  # exactly one field must be set
            raise RpcError(*errors.KEY_NOT_FOUND)  # etcd's error for an empty operation
        if op.request_range is not None:
            validate_range(op.request_range)
        elif op.request_put is not None:
            validate_put(op.request_put)
        elif op.request_delete_range is not None:
            validate_delete_range(op.request_delete_range)
        elif op.request_txn is not None:
            _validate_shape(op.request_txn, max_ops - longest)


def _reject_duplicates(ops: Sequence[RequestOp]) -> tuple[list[bytes], list[DeleteRangeRequest]]:
    """Check that no two operations of a branch can change a key twice; return its writes.

    Deletes may overlap, and the two branches of a nested transaction exclude each other.
    """
    # `put_by` maps each key to the position of the operation that puts it.
    put_by: dict[bytes, int] = {}
    deletes: list[tuple[int, DeleteRangeRequest]] = []
    for position, op in enumerate(ops):
        if op.request_put is not None:
            _claim(put_by, op.request_put.key, position)
        elif op.request_delete_range is not None:
            deletes.append((position, op.request_delete_range))
        elif op.request_txn is not None:
            for branch in (op.request_txn.success, op.request_txn.failure):
                branch_keys, branch_deletes = _reject_duplicates(branch)
                for key in branch_keys:
                    _claim(put_by, key, position)
                deletes += [(position, delete) for delete in branch_deletes]
    put_keys = sorted(put_by) if deletes else []
    owners = [put_by[key] for key in put_keys]
    for position, delete in deletes:
        end = interval_end(delete.key, delete.range_end)
        high = len(put_keys) if end is None else bisect_left(put_keys, end)
        covered = owners[bisect_left(put_keys, delete.key) : high]
        if covered.count(position) != len(covered):
            raise RpcError(*errors.DUPLICATE_KEY)
    return list(put_by), [delete for _, delete in deletes]


def _claim(put_by: dict[bytes, int], key: bytes, position: int) -> None:
    if put_by.setdefault(key, position) != position:
        raise RpcError(*errors.DUPLICATE_KEY)
