"""Malformed requests, and which error wins."""

from typing import Any

import pytest

from kvraft.core.mvcc import errors, validation
from kvraft.core.mvcc import messages as m
from kvraft.core.mvcc.errors import RpcError


def put(key: bytes, *more: Any, **flags: bool) -> m.RequestOp:
    return m.RequestOp(request_put=m.PutRequest(key, *more, **flags))


def delete(key: bytes, end: bytes = b"") -> m.RequestOp:
    return m.RequestOp(request_delete_range=m.DeleteRangeRequest(key, end))


def txn(success: Any = (), failure: Any = (), compare: Any = ()) -> m.RequestOp:
    return m.RequestOp(request_txn=m.TxnRequest(compare, success, failure))


@pytest.mark.parametrize(
    ("ops", "error"),
    [
        ([put(b"", b"v", ignore_value=True)], errors.EMPTY_KEY),
        ([delete(b"")], errors.EMPTY_KEY),
        ([txn(compare=[m.Compare()])], errors.EMPTY_KEY),
        ([txn(compare=[m.Compare(m.NOT_EQUAL, m.LEASE, b"a")])], None),
        ([txn(compare=[m.Compare(4, m.MOD, b"a")])], errors.INVALID_COMPARE),
        ([txn(compare=[m.Compare(-1, m.MOD, b"a")])], errors.INVALID_COMPARE),
        ([txn(compare=[m.Compare(m.EQUAL, 5, b"a")])], errors.INVALID_COMPARE),
        ([txn(compare=[m.Compare(m.EQUAL, -1, b"a")])], errors.INVALID_COMPARE),
        ([put(b"a", b"v", 1, ignore_value=True, ignore_lease=True)], errors.VALUE_PROVIDED),
        ([put(b"a", b"v", 1, ignore_lease=True)], errors.LEASE_PROVIDED),
        ([m.RequestOp(m.RangeRequest(b"a", sort_target=5))], errors.INVALID_SORT),
        ([put(b"a"), put(b"a"), m.RequestOp()], errors.KEY_NOT_FOUND),
        ([delete(b"a")] * 4, None),
        ([delete(b"a")] * 5, errors.TOO_MANY_OPS),
        ([txn([delete(b"a")] * 4)], errors.TOO_MANY_OPS),
        ([put(b"a"), txn((), [put(b"a")])], errors.DUPLICATE_KEY),
        ([delete(b"a", b"\0"), put(b"z")], errors.DUPLICATE_KEY),
        ([txn([put(b"b")]), txn([delete(b"a", b"c")])], errors.DUPLICATE_KEY),
        ([txn([put(b"a"), delete(b"a")])], errors.DUPLICATE_KEY),
        ([txn([put(b"a")], [delete(b"a")]), txn([put(b"b")], [put(b"b")])], None),
        ([delete(b"a", b"b"), put(b"b"), delete(b"c", b"a")], None),
    ],
)
def test_invalid_operations_are_rejected_in_either_txn_branch(
    ops: list[m.RequestOp], error: Any
) -> None:
    for request in (m.TxnRequest(success=ops), m.TxnRequest(failure=ops)):
        found = None
        try:
            validation.validate_txn(request, 4)
        except RpcError as raised:
            found = raised.code, raised.message
        assert found == error
