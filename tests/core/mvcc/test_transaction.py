"""The size of transactions and their results. `test_model` has what they read and write."""

import tracemalloc

import pytest

from kvraft.core.mvcc import errors, transaction
from kvraft.core.mvcc import messages as m
from kvraft.core.mvcc.errors import RpcError
from kvraft.core.mvcc.slices import finish
from kvraft.core.mvcc.store import MvccStore
from tests.core.mvcc.drive import apply, command, encode, keys_of, with_empty_tree

KEY_COUNT = 200
ALL = m.RangeRequest(b"k", b"l")


def put(key):
    return m.RequestOp(request_put=m.PutRequest(key, b"v"))


def nested(*ops):
    return m.RequestOp(request_txn=m.TxnRequest(success=ops))


def ranges(request, count):
    return [nested(m.RequestOp(request_range=request))] * count


def filled():
    store = MvccStore()
    command(store, txn=m.TxnRequest(success=[put(b"k%03d" % n) for n in range(KEY_COUNT)]))
    return store


@pytest.fixture
def small_limit(monkeypatch):
    monkeypatch.setattr(transaction, "MAX_TXN_RECORDS", 5 * KEY_COUNT)


@pytest.mark.usefixtures("small_limit")
@pytest.mark.parametrize(
    "request_", [ALL, ALL._replace(keys_only=True), ALL._replace(sort_order=m.DESCEND)]
)
def test_read_only_txn_stops_at_the_limit_of_records(request_):
    store = filled()
    assert (
        len(finish(store.read_only_txn(m.TxnRequest(success=ranges(request_, 5)))).responses) == 5
    )
    with pytest.raises(RpcError, match=errors.RESPONSE_TOO_LARGE[1]):
        finish(store.read_only_txn(m.TxnRequest(success=ranges(request_, 100))))
    assert store.keyspace.ranges == 5 + 6
    assert not store.keyspace.is_pinned()


def test_txn_may_always_read_the_whole_store_twice(monkeypatch):
    monkeypatch.setattr(transaction, "MAX_TXN_RECORDS", 1)
    response = finish(filled().read_only_txn(m.TxnRequest(success=ranges(ALL, 2))))
    assert transaction.record_count(response) == 2 * KEY_COUNT


@pytest.mark.usefixtures("small_limit")
def test_writes_of_a_txn_with_too_large_a_response_are_applied_on_all_members():
    delete = m.RequestOp(request_delete_range=m.DeleteRangeRequest(b"k", b"l", prev_kv=True))
    payload = encode(txn=m.TxnRequest(success=[put(b"a"), *ranges(ALL, 9), delete, put(b"z")]))
    proposer, follower = filled(), filled()
    assert apply(proposer, payload) == errors.APPLIED_RESPONSE_TOO_LARGE[1]
    assert transaction.record_count(apply(follower, payload, responds=False)) == 0
    assert follower.keyspace.ranges == 0
    assert keys_of(proposer) == [b"a", b"z"]
    assert with_empty_tree(proposer).digest() == with_empty_tree(follower).digest()


def test_keys_only_does_not_copy_the_records():
    store, request = filled(), m.TxnRequest(success=ranges(ALL._replace(keys_only=True), 20))
    tracemalloc.start()
    try:
        response = finish(store.read_only_txn(request))
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < 30 * 20 * KEY_COUNT
    kvs = response.responses[0].response_txn.responses[0].response_range.kvs
    assert kvs[:2] == [kvs[0], kvs[1]] == [m.KeyValue(key, 2, 2, 1) for key in (b"k000", b"k001")]


def test_long_command_is_decoded_in_slices():
    store, payload = MvccStore(), encode(txn=m.TxnRequest(failure=ranges(ALL, 1000)))
    slice_count = 1
    while store.apply(payload, responds=True) is None:
        slice_count += 1
    assert slice_count > 5
