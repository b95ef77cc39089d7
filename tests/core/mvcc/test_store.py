"""Quota, alarms, the lease clock, and freeing a store. `test_model` covers keys and history."""

import gc
import random
from typing import Any

import pytest

from kvraft.core.mvcc import errors
from kvraft.core.mvcc import messages as m
from kvraft.core.mvcc.leases import RECONNECT_GRACE_NS
from kvraft.core.mvcc.slices import finish
from kvraft.core.mvcc.store import MAX_ALARMS, MvccStore
from kvraft.core.store.store import Store
from tests.core.mvcc.drive import apply, command, encode, keys_of, with_empty_tree

S = 10**9
NO_SPACE = errors.NO_SPACE[1]
DELETE_ALL = m.DeleteRangeRequest(b"\0", b"\0")


def filled(count: int) -> MvccStore:
    """Return a store with this many keys on lease 1, all of revision 2."""
    store = MvccStore()
    command(store, grant=m.LeaseGrantRequest(5, 1))
    puts = [m.RequestOp(None, m.PutRequest(b"%05d" % n, b"", 1)) for n in range(count)]
    command(store, txn=m.TxnRequest(success=puts))
    return store


def test_the_write_beyond_the_quota_raises_an_alarm_until_it_is_disarmed() -> None:
    store = filled(2)
    limited: Any = {"quota_bytes": store.size_bytes + 300}
    put = m.PutRequest(b"k")
    assert command(store, put=put, **limited).header.revision == 3
    assert command(store, put=put, **limited) == NO_SPACE
    assert (store.keyspace.revision, store.alarms) == (3, [(7, m.NOSPACE)])

    txn = m.TxnRequest(success=[m.RequestOp(request_delete_range=DELETE_ALL)])
    not_taken = [m.RequestOp(request_txn=m.TxnRequest(failure=[m.RequestOp(None, put)]))]
    assert command(store, txn=txn._replace(failure=not_taken)) == NO_SPACE
    assert command(store, grant=m.LeaseGrantRequest(5, 2)) == NO_SPACE
    assert command(store, keep_alive=m.LeaseRef(1), **limited).ttl == 5
    assert command(store, txn=txn, **limited).header.revision == 4
    command(store, compaction=m.CompactionRequest(4), **limited)

    restored = Store.restore(with_empty_tree(store).snapshot().chunks(10)).v3
    for each in (store, restored):
        assert command(each, put=put, **limited) == NO_SPACE
        disarm = m.AlarmRequest(m.ALARM_DEACTIVATE, 7, m.NOSPACE)
        assert [len(command(each, alarm=disarm).alarms) for _ in range(2)] == [1, 0]
        assert command(each, put=put, **limited).header.revision == 5


def test_alarms_are_unique_and_limited() -> None:
    store = MvccStore()
    for member in [0, *range(MAX_ALARMS)]:
        request = m.AlarmRequest(m.ALARM_ACTIVATE, member, m.NOSPACE)
        assert command(store, alarm=request).alarms == [(member, m.NOSPACE)]
    assert "too many alarms" in command(store, alarm=request._replace(member_id=999))


@pytest.mark.parametrize(
    ("failing", "error"),
    [
        (m.RequestOp(None, m.PutRequest(b"b", lease=9)), errors.LEASE_NOT_FOUND),
        (m.RequestOp(None, m.PutRequest(b"b", lease=9, ignore_value=True)), errors.KEY_NOT_FOUND),
        (m.RequestOp(m.RangeRequest(b"b", revision=2)), errors.FUTURE_REVISION),
    ],
)
def test_a_failing_transaction_changes_nothing(failing: m.RequestOp, error: Any) -> None:
    store = MvccStore()
    txn = m.TxnRequest(success=[m.RequestOp(None, m.PutRequest(b"a")), failing])
    assert command(store, txn=txn) == error[1]
    assert (store.keyspace.record_count, store.size_bytes) == (0, MvccStore().size_bytes)


def test_leases_are_listed_with_their_keys_and_remaining_time() -> None:
    store = filled(2500)
    store.leases.advance(S)
    for lease_id in range(2, 700):
        command(store, grant=m.LeaseGrantRequest(9, lease_id))
    assert finish(store.list_leases()).leases == [(n,) for n in range(1, 700)]
    for request, expected in [
        ((1, True), (3, 5, keys_of(store))),
        ((1, False), (3, 5, [])),
        ((2, True), (7, 9, [])),
        ((999, True), (-1, 0, ())),
    ]:
        steps = store.time_to_live(m.LeaseTimeToLiveRequest(*request), 2 * S + 1)
        assert finish(steps)[2:] == expected
    assert command(store, keep_alive=m.LeaseRef(999)).ttl == 0


def test_lease_expires_in_time_however_often_the_leader_changes(seed: int) -> None:
    """It gets its TTL after a renewal, and again after the first leader change since then."""
    rng, ttl_ns, step_ns = random.Random(seed), 5 * S, S // 2
    for _ in range(100):
        store, log_ns, election_share = filled(1), S, rng.choice([0, 0.1, 0.9])
        store.leases.advance(log_ns)
        led_ns, elected_ns = 0, None  # time with a leader since the renewal
        while store.leases.by_id:
            assert led_ns < (ttl_ns if elected_ns is None else 2 * ttl_ns + RECONNECT_GRACE_NS)
            if rng.random() < election_share:
                log_ns += rng.randrange(100 * S)
                store.leases.leader_changed()
                store.leases.advance(log_ns)
                elected_ns = led_ns if elected_ns is None else elected_ns
            led_ns, log_ns = led_ns + step_ns, log_ns + step_ns
            expiries = store.expiry_commands(log_ns)
            store.leases.advance(log_ns)
            if rng.random() < 0.05:  # overtakes the expiry
                command(store, keep_alive=m.LeaseRef(1))
                led_ns, elected_ns = 0, None
            for payload in 2 * expiries:
                apply(store, payload)
        assert led_ns >= ttl_ns + (0 if elected_ns is None else elected_ns + RECONNECT_GRACE_NS)
        assert (keys_of(store), store.keyspace.revision) == ([], 3)


def test_store_replaced_during_a_command_is_freed_without_garbage_collection() -> None:
    def count_stores() -> int:
        return sum(type(each) is MvccStore for each in gc.get_objects())

    old, new = filled(500), MvccStore()
    assert old.apply(encode(delete_range=DELETE_ALL), responds=True) is None
    gc.disable()
    try:
        before = count_stores()
        new.take_over(old)
        del old
        assert count_stores() == before - 1
    finally:
        gc.enable()
